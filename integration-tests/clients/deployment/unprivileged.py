"""Runs `ozone` without root's privileges, which would hide permission errors."""

import os
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

NOBODY = "65534"
_DIRECTORY = tempfile.TemporaryDirectory(prefix="ozone-deployment-")
BASE = Path(_DIRECTORY.name)
WORK = BASE / "work"
WORK.mkdir()
GIVE = ["find", str(WORK), "-ignore_readdir_race", "-user", "root", "-exec", "chown", "-fh", f"{NOBODY}:{NOBODY}"]
GIVE += ["{}", "+"]


def give_files() -> None:
    """Makes the files that the test wrote in WORK belong to the user that `ozone` runs as."""
    if os.geteuid() == 0:
        subprocess.run(GIVE, check=True)


def install(program: Path) -> Path:
    """Returns the command for `program`. For root, it is a script that takes the files in WORK and runs as nobody."""
    if os.geteuid() != 0:
        return program
    for source, name in ((program, "bin/ozone"), (program.parent / "../lib/librocksdb.so", "lib/librocksdb.so")):
        (BASE / name).parent.mkdir()
        # RocksDB is a shared library unless it was built from source.
        if source.exists():
            shutil.copyfile(source, BASE / name)
    script = BASE / "ozone"
    setpriv = ["setpriv", "--reuid", NOBODY, "--regid", NOBODY, "--clear-groups", str(BASE / "bin/ozone")]
    script.write_text(f'#!/bin/sh\n{shlex.join(GIVE)}\ncd / && HOME=/nonexistent exec {shlex.join(setpriv)} "$@"\n')
    for path in (BASE, *BASE.rglob("*")):
        path.chmod(0o755)
    return script
