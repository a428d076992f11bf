"""Installs and runs the third-party programs that tests need."""

import functools
import hashlib
import json
import os
import shlex
import subprocess
from pathlib import Path

import pytest

from . import ROOT, phases
from .program import attempt, output, run


def install(name: str, script: str) -> str:
    """Runs a shell command in the repository's root, with the functions of scripts/install.sh. Returns its stdout.

    If the command fails, the calling test is skipped, or fails if CI=true.
    """
    result = _run_once(script, timeout=1800)
    if result.returncode != 0:
        reason = f"failed to install {name}: {''.join(result.stderr.strip().splitlines()[-1:])}"
        if os.environ.get("CI") == "true":
            pytest.fail(f"{reason}\n{result.stderr}", pytrace=False)
        pytest.skip(reason)
    return result.stdout.strip()


def build(*command: str | Path) -> str:
    """Runs a build in the repository's root, and returns its stdout. The build may download, and must succeed."""
    return output(_run_once(shlex.join(map(str, command)), timeout=None)).strip()


@functools.cache
def _run_once(script: str, timeout: float | None) -> subprocess.CompletedProcess[str]:
    """Runs a command that may download. An isolated test gets the result from the download phase instead."""
    if phases.current() == phases.ISOLATED:
        # Running the command here would succeed with a full cache, and fail only on a fresh machine.
        if not _result_file(script).exists():
            pytest.fail(f"`{script}` did not run before the test lost its network; call it from a session fixture")
        return subprocess.CompletedProcess(script, *json.loads(_result_file(script).read_text()))
    result = attempt(["bash", "-c", f". scripts/install.sh && {script}"], timeout=timeout, cwd=ROOT, base=os.environ)
    if phases.current() == phases.DOWNLOAD:
        _result_file(script).write_text(json.dumps([result.returncode, result.stdout, result.stderr]))
    return result


def _result_file(script: str) -> Path:
    return phases.run_directory() / f"{hashlib.sha256(script.encode()).hexdigest()}.json"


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
