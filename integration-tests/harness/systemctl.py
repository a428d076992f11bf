#!/usr/bin/python3
"""Stands in for `systemctl` on a test machine, which has no systemd.

It runs a unit's commands as the unit's user and with its environment, and waits for the notification of readiness. It
applies no sandboxing and restarts nothing. The output goes to /var/log/UNIT.log.
"""

import os
import pwd
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

TIMEOUT = 180


class Service:
    def __init__(self, name: str) -> None:
        self.name = name.removesuffix(".service")
        self.pid_file = Path(f"/run/{self.name}.pid")
        lines = Path(f"/lib/systemd/system/{self.name}.service").read_text().splitlines()
        self.entries = [tuple(line.split("=", 1)) for line in lines if "=" in line and not line.startswith("#")]

    def values(self, key: str) -> list[str]:
        return [value for name, value in self.entries if name == key]

    def pid(self) -> int | None:
        pid = int(self.pid_file.read_text()) if self.pid_file.exists() else None
        return pid if pid and Path(f"/proc/{pid}").exists() else None

    def spawn(self, command: str, **variables: str) -> subprocess.Popen[bytes]:
        user = pwd.getpwnam(self.values("User")[0])
        files = [Path(path.removeprefix("-")) for path in self.values("EnvironmentFile")]
        lines = self.values("Environment") + [file.read_text() for file in files if file.exists()]
        environment = dict(word.split("=", 1) for line in lines for word in shlex.split(line, comments=True))
        environment |= {"PATH": "/usr/sbin:/usr/bin", "HOME": user.pw_dir, "USER": user.pw_name} | variables
        with open(f"/var/log/{self.name}.log", "ab") as log:
            return subprocess.Popen(
                shlex.split(command.replace("$MAINPID", str(self.pid()))),
                env=environment,
                user=user.pw_uid,
                group=user.pw_gid,
                extra_groups=[],
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def run_all(self, key: str) -> None:
        for command in self.values(key):
            if self.spawn(command).wait() != 0:
                sys.exit(f"{key} of {self.name} failed")

    def start(self) -> None:
        if self.pid():
            return
        self.run_all("ExecStartPre")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            path = f"/run/notify-{os.getpid()}"
            notifications.bind(path)
            os.chmod(path, 0o666)
            notifications.settimeout(0.1)
            process = self.spawn(self.values("ExecStart")[0], NOTIFY_SOCKET=path)
            self.pid_file.write_text(str(process.pid))
            deadline = time.monotonic() + TIMEOUT
            while process.poll() is None and time.monotonic() < deadline:
                try:
                    if b"READY=1" in notifications.recv(4096):
                        return
                except TimeoutError:
                    continue
        sys.exit(f"{self.name} failed to start")

    def stop(self) -> None:
        if pid := self.pid():
            os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + TIMEOUT
        while self.pid():
            if time.monotonic() > deadline:
                sys.exit(f"{self.name} did not stop")
            time.sleep(0.02)


def main(verb: str, *units: str) -> None:
    for service in map(Service, units):
        match verb:
            case "start" | "enable" if verb == "start" or "--now" in sys.argv:
                service.start()
            case "stop" | "disable" if verb == "stop" or "--now" in sys.argv:
                service.stop()
            case "restart":
                service.stop()
                service.start()
            case "reload":
                service.run_all("ExecReload")
            case _:
                sys.exit(f"unsupported: {shlex.join(sys.argv)}")


if __name__ == "__main__":
    main(*(word for word in sys.argv[1:] if not word.startswith("-")))
