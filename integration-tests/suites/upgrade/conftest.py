"""The released programs from which the tests upgrade."""

import os
from pathlib import Path

import pytest

from harness.package import artifact
from harness.tools import build, tool


def build_release(commit: str) -> Path:
    return Path(build(Path(__file__).with_name("build-release.sh"), commit))


@pytest.fixture(scope="session", autouse=True)
def ip_installed() -> None:
    """The stored servers need `ip`, also without root."""
    tool("ip", "iproute2")


@pytest.fixture(scope="session")
def first_release(privileges) -> Path:
    """The directory with bin/ozone of release 0.1.0."""
    return Path(os.environ.get("OZONE_FIRST_RELEASE") or build_release("d36e603"))


@pytest.fixture(scope="session")
def previous_package(dist) -> Path:
    """The Debian package of release 0.1.1. `dist` installs the tools that build it."""
    return Path(os.environ.get("OZONE_PREVIOUS_PACKAGE") or artifact(build_release("c9a61cb1"), "*.deb"))
