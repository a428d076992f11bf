"""Installs and runs the third-party programs that tests need."""

import functools
import os
import subprocess
from pathlib import Path

import pytest

from . import ROOT
from .program import attempt, run


def install(name: str, script: str) -> str:
    """Runs a shell command in the repository's root, with the functions of scripts/install.sh. Returns its stdout.

    If the command fails, the calling test is skipped, or fails if CI=true.
    """
    result = _install_once(script)
    if result.returncode != 0:
        reason = f"failed to install {name}: {''.join(result.stderr.strip().splitlines()[-1:])}"
        if os.environ.get("CI") == "true":
            pytest.fail(f"{reason}\n{result.stderr}", pytrace=False)
        pytest.skip(reason)
    return result.stdout.strip()


@functools.cache
def _install_once(script: str) -> subprocess.CompletedProcess[str]:
    return attempt(["bash", "-c", f". scripts/install.sh && {script}"], timeout=1800, cwd=ROOT, base=os.environ)


def tool(name: str, package: str | None = None) -> Path:
    """Returns the path of a command of a Debian package, or without `package` of a program of scripts/program.sh."""
    if not package:
        return Path(install(name, f"scripts/program.sh {name}"))
    # Tests run side by side, and apt-get fails instead of waiting for another instance.
    lock = "exec 9<scripts/install.sh && flock 9"
    return Path(install(name, f"{lock} && require {name} {package} && command -v {name}"))


def self_signed_certificate(stem: Path, *addresses: str, days: int = 90) -> None:
    """Writes STEM.pem and STEM.key, for IP addresses."""
    names = ",".join(f"IP:{address}" for address in addresses)
    request = f"req -x509 -newkey rsa:2048 -nodes -days {days} -subj /CN=test -addext subjectAltName={names}"
    run(["openssl", *request.split(), "-keyout", f"{stem}.key", "-out", f"{stem}.pem"])
