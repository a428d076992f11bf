"""Runs one test of the artifacts. scripts/packaging-tests.sh starts it in a private network namespace."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import chart
import compose
import installation
from testhost import network

TESTS = {
    "package": installation.package,
    "tarball": installation.tarball,
    "cargo-install": installation.cargo_install,
    "compose": compose.test,
    "kubernetes": chart.test,
}


def main() -> None:
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        try:
            with network(directory):
                TESTS[sys.argv[1]](directory)
        except BaseException:
            for log in sorted(directory.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n", file=sys.stderr)
            if kept := os.environ.get("OZONE_KEEP_LOGS"):
                Path(kept).mkdir(parents=True, exist_ok=True)
                for log in [*directory.glob("*.log"), *directory.glob("*.out")]:
                    shutil.copy(log, kept)
            raise


if __name__ == "__main__":
    main()
