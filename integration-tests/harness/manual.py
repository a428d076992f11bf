"""Runs the commands of the operations manual on test machines."""

import re
from collections.abc import Container, Mapping

from . import ROOT
from .machine import Machine

PAGES = ROOT / "docs/operations"
JOIN_TOKEN = re.compile(r"o3join-[\w.-]+")


def code_block(reference: str, language: str = "sh") -> str:
    """Returns the first code block of the section that `reference` names, such as `deploy.md#Add a host`."""
    page, heading = reference.split("#")
    sections = re.split(r"^#{2,} (.*)\n", (PAGES / page).read_text(), flags=re.MULTILINE)
    assert heading in sections[1::2], f"{page} has no section `{heading}`"
    text = sections[sections.index(heading) + 1]
    blocks = re.findall(rf"^```{language}\n(.*?)^```", text, flags=re.MULTILINE | re.DOTALL)
    assert blocks, f"{reference} has no {language} block"
    return str(blocks[0])


class Operator:
    """Types the manual's commands. A line such as `# on h2 and h3` selects the hosts for the commands below it."""

    def __init__(self, hosts: Mapping[str, Machine]) -> None:
        self._hosts, self._token = hosts, ""

    def follow(self, reference: str, replace: Mapping[str, str] | None = None, statuses: Container[int] = (0,)) -> str:
        """Runs a section's first block, on h1 unless it names other hosts, and returns its output.

        `replace` adapts its examples. `statuses` are the exit statuses that its last command may have.
        """
        block, output = code_block(reference), ""
        for example, actual in (replace or {}).items():
            assert example in block, f"{reference} does not contain `{example}`"
            block = block.replace(example, actual)
        parts = re.split(r"^# on (.*)\n", block, flags=re.MULTILINE)
        for place, commands in zip(["h1", *parts[1::2]], parts[0::2], strict=True):
            for host in self._select(place) if commands.strip() else []:
                result = host.attempt(JOIN_TOKEN.sub(self._token, commands))
                printed, allowed = result.stdout, statuses if commands is parts[-1] else (0,)
                assert result.returncode in allowed, f"{reference}, {host.name}:\n{commands}{printed}{result.stderr}"
                self._token = next(iter(JOIN_TOKEN.findall(printed)), self._token)
                output += printed
        return output

    def _select(self, place: str) -> list[Machine]:
        if place.startswith("every host"):
            return list(self._hosts.values())
        names = re.findall(r"\bh\d+\b", re.split(r"[:;(]", place)[0])
        assert names, f"`# on {place}` names no host"
        return [self._hosts[name] for name in names]
