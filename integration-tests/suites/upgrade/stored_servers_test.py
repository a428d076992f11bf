"""The current build serves the servers that releases have stored, and continues their work."""

import os
import sys
from pathlib import Path

import pytest

from harness import ROOT
from harness.program import attempt, run

FIXTURES = ROOT / "integration-tests/fixtures"
ISOLATE = Path(__file__).with_name("stored") / "isolate.sh"
# Releases 0.1.0 and 0.1.1 had neither `cluster.disks` nor site replication.
RELEASES = {path.parent.name for path in ROOT.glob("cli/testdata/*/commands.txt")} - {"d36e603", "c9a61cb1"}


@pytest.mark.parametrize("kind", ["disks", "sites"])
@pytest.mark.parametrize("release", sorted(RELEASES))
def test_stored_servers_keep_their_data_and_continue_their_work(release: str, kind: str) -> None:
    if (probe := attempt("unshare --user --map-root-user --net --pid --fork --mount-proc true".split())).returncode:
        pytest.skip(f"this test needs permission to create user namespaces: {probe.stderr.strip()}")
    command = [str(ISOLATE), sys.executable, "-m", "suites.upgrade.stored", "check", kind]
    run([*command, FIXTURES / f"{release}-{kind}"], {"OZONE_PROGRAM": os.environ["OZONE_PROGRAM"]}, timeout=570)
