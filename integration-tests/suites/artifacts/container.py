"""Runs containers without a container engine: each is a process on a test machine, with its user and mounts."""

import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import threading
from dataclasses import dataclass, field
from pathlib import Path

from harness import ROOT
from harness.machine import MACHINE_ENVIRONMENT, Machine, children
from harness.program import attempt, spawn

# Containers take their addresses from here on, and never reuse one.
NUMBERS = itertools.count(20)
# The size of each /etc/hosts. Padding lets one write replace the file, so a reader never finds it truncated.
HOSTS_FILE_BYTES = 4096


@dataclass
class Mount:
    source: Path
    target: str
    read_only: bool = False


@dataclass
class Spec:
    name: str
    command: list[str]
    environment: dict[str, str]
    mounts: list[Mount]
    user: str
    read_only: bool
    groups: list[int] = field(default_factory=list)


class Image:
    """The result of the container file's instructions. The machine's root filesystem stands in for the base image."""

    def __init__(self, directory: Path, dist: Path) -> None:
        text = (ROOT / "packaging/container/Containerfile").read_text().replace("\\\n", " ")
        instructions = dict(re.findall(r"^([A-Z]+) (.*)$", text, re.MULTILINE))
        self.directory, self.files = directory, directory / "image"
        self.user, self.volume = instructions["USER"], instructions["VOLUME"]
        self.entrypoint, self.command = json.loads(instructions["ENTRYPOINT"]), json.loads(instructions["CMD"])
        self.health_check = json.loads(instructions["HEALTHCHECK"].partition("CMD")[2])

        self.files.mkdir()
        shared = {"/dist": dist, "/image": self.files}
        host = Machine(directory / "builder", "builder", next(NUMBERS), shared)
        try:
            # The host has no network, and the machine already has the package's dependencies.
            offline = 'apt-get() { [ "$1" = update ] || dpkg --force-unsafe-io --no-triggers --install "${@: -1}"; }'
            host.run(f"{offline}\n{instructions['RUN'].removeprefix('--mount=type=bind,target=/dist')}")
            host.run(
                "tar -c /etc/{passwd,group,ozone} /var/lib/ozone"
                " $(dpkg --listfiles ozone | grep -E '^/usr/(bin/|lib/.*\\.so$)') | tar -x -C /image"
            )
        finally:
            host.power_off()


class Container:
    """A running container with a new address. Its output is appended to NAME.log."""

    def __init__(self, image: Image, spec: Spec) -> None:
        number = next(NUMBERS)
        self.spec = spec
        self._hosts_file = image.directory / f"hosts{number}" / "hosts"
        self._hosts_file.parent.mkdir()
        self._hosts_file.touch()
        self._hosts_lock = threading.Lock()

        # A host shares only directories, so each source's parent is shared, and unmounted once the source is bound.
        mounts = [*spec.mounts, Mount(self._hosts_file, "/etc/hosts", True)]
        shared = {f"/root/{index}": mount.source.parent for index, mount in enumerate(mounts)}
        shared["/image"] = image.files
        self._host = Machine(image.directory / f"container{number}", spec.name, number, shared)
        self.address = self._host.address
        script = ["cp -a /image/etc /image/var /", "ln -s /image/usr/bin/* /usr/bin/"]
        for index, mount in enumerate(mounts):
            create = "mkdir -p" if mount.source.is_dir() else f"mkdir -p $(dirname {mount.target}); touch"
            options = "bind,ro" if mount.read_only else "bind"
            source = shlex.quote(f"/root/{index}/{mount.source.name}")
            script += [
                f"{create} {mount.target}",
                f"mount -o {options} {source} {mount.target}",
                f"umount /root/{index}",
            ]
        if spec.read_only:
            writable = {mount.target for mount in mounts}
            paths = [path for path in ("/", "/run", "/tmp", "/var/tmp") if path not in writable]
            script += [f"! mountpoint -q {path} || mount -o remount,bind,ro {path}" for path in paths]
        self._host.run("\n".join(script))
        self.set_names({})
        self.process: subprocess.Popen[bytes] | None = None
        self._log = image.directory / f"{spec.name}.log"

    def set_names(self, addresses: dict[str, str]) -> None:
        """Sets the names that resolve in the container."""
        lines = {"localhost": "127.0.0.1"} | addresses | {self.spec.name: self.address}
        text = "".join(f"{address} {name}\n" for name, address in lines.items())
        assert len(text) <= HOSTS_FILE_BYTES
        with self._hosts_lock, self._hosts_file.open("r+b", buffering=0) as file:
            file.write(text.ljust(HOSTS_FILE_BYTES, "\n").encode())

    def _words(self, command: list[str]) -> list[str]:
        user, group = self.spec.user.split(":")
        groups = ",".join(map(str, [group, *self.spec.groups]))
        identity = [
            f"--reuid={user}",
            f"--regid={group}",
            f"--groups={groups}",
            "--no-new-privs",
            "--bounding-set=-all",
        ]
        variables = {"PATH": MACHINE_ENVIRONMENT["PATH"], "HOME": "/var/lib/ozone"} | self.spec.environment
        environment = [f"{name}={value}" for name, value in variables.items()]
        return [*self._host.prefix, "setpriv", *identity, "env", "-i", *environment, *command]

    def start(self) -> None:
        self.process = spawn(self._words(self.spec.command), self._log)

    def exec(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        return attempt(self._words(command))

    def stop(self, grace_seconds: float) -> int | None:
        """Sends SIGTERM and removes the container. Returns the exit code, or None if the process had to be killed."""
        try:
            if self.process is None:
                return None
            if self.process.poll() is None:
                # The command is the child of nsenter.
                for child in children(self.process.pid):
                    os.kill(child, signal.SIGTERM)
            return self.process.wait(grace_seconds)
        except subprocess.TimeoutExpired:
            return None
        finally:
            self._host.power_off()
            if self.process:
                self.process.wait()
