"""Finds the crate that `./test CRATE` names."""

import json
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Crate:
    """A member of the workspace. `directory` is relative to the repository's root."""

    package: str
    directory: Path

    @property
    def short_name(self) -> str:
        return self.package.removeprefix("ozone-")


def workspace() -> list[Crate]:
    """Returns the members of the workspace."""
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"]))
    root = metadata["workspace_root"]
    return [Crate(it["name"], Path(it["manifest_path"]).parent.relative_to(root)) for it in metadata["packages"]]


def find(name: str, crates: Sequence[Crate]) -> Crate | None:
    """Returns the crate with this directory or this package name, which may lack its prefix."""
    return next((it for it in crates if name in (it.package, it.short_name) or Path(name) == it.directory), None)
