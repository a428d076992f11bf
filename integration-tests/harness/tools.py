"""Installs the third-party programs that tests need."""

import functools
import os
import subprocess
from pathlib import Path

import pytest

from . import ROOT
from .program import attempt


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
    script = f"require {name} {package} && command -v {name}" if package else f"scripts/program.sh {name}"
    return Path(install(name, script))
