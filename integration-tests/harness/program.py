"""Runs commands, in particular the program under test, which $OZONE_PROGRAM names."""

import atexit
import errno
import functools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

Command = Sequence[str | Path]
Variables = Mapping[str, str]

IS_ROOT = os.geteuid() == 0
# The user and group ID of `nobody`.
NOBODY = 65534
# The user's own settings must not point a test at a real cluster or account.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "OZONE_"))} | {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}
_GIVE_FILES = f'find "$0" -ignore_readdir_race -user root -exec chown -fh {NOBODY}:{NOBODY} {{}} +'


@functools.cache
def program() -> Path:
    """Returns the path of `ozone`. For root, it is a temporary copy that every user can run."""
    source = Path(os.environ["OZONE_PROGRAM"]).resolve()
    if not IS_ROOT:
        return source
    directory = Path(tempfile.mkdtemp(prefix="ozone-program-"))
    atexit.register(shutil.rmtree, directory)
    _link_or_copy(source, directory / "bin/ozone")
    # RocksDB is a shared library unless it was built from source.
    if (library := source.parent / "../lib/librocksdb.so").exists():
        _link_or_copy(library.resolve(), directory / "lib/librocksdb.so")
    directory.chmod(0o755)
    return directory / "bin/ozone"


def _link_or_copy(source: Path, target: Path) -> None:
    target.parent.mkdir()
    target.parent.chmod(0o755)
    if source.stat().st_mode & 0o004:
        try:
            os.link(source, target)
        except OSError as error:
            # Two mounts of one device cannot share a file either.
            if error.errno != errno.EXDEV:
                raise
        else:
            return
    shutil.copyfile(source, target)
    target.chmod(0o755)


def unprivileged(directory: Path) -> list[str | Path]:
    """Returns the words that run `ozone` without root's privileges, which would hide permission errors.

    For root, the command first gives the files in `directory` to `nobody`, and then runs as that user.
    """
    if not IS_ROOT:
        return [program()]
    setpriv = f"setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups"
    return ["sh", "-c", f'{_GIVE_FILES}; cd / && HOME=/nonexistent exec {setpriv} "$@"', directory, program()]


def give_files(directory: Path) -> None:
    """Gives the files that the test wrote to the user of `unprivileged`, so that a running server can read them."""
    if IS_ROOT:
        run(["sh", "-c", _GIVE_FILES, directory])


def attempt(
    command: Command,
    variables: Variables | None = None,
    *,
    stdin: str = "",
    timeout: float | None = 300,
    cwd: Path | None = None,
    base: Variables = ENVIRONMENT,
) -> subprocess.CompletedProcess[str]:
    """Runs a command, whose environment is `base` and `variables`."""
    environment = {**base, **(variables or {})}
    try:
        return subprocess.run(
            command, env=environment, input=stdin, cwd=cwd, capture_output=True, text=True, timeout=timeout, check=False
        )
    except subprocess.TimeoutExpired as error:
        error.add_note(b"".join([error.stdout or b"", error.stderr or b""]).decode(errors="replace"))
        raise


def output(result: subprocess.CompletedProcess[str]) -> str:
    """Returns the stdout of a command that must have succeeded."""
    if result.returncode != 0:
        raise AssertionError(f"{result.args}: exit code {result.returncode}\n{result.stdout}{result.stderr}")
    return result.stdout


def run(command: Command, variables: Variables | None = None, *, timeout: float = 300, cwd: Path | None = None) -> str:
    """Runs a command that must succeed, and returns its stdout."""
    return output(attempt(command, variables, timeout=timeout, cwd=cwd))


def assert_failed(result: subprocess.CompletedProcess[str], cause: str) -> None:
    """Requires that a command has failed with a message that contains `cause`."""
    if result.returncode == 0 or cause not in result.stderr:
        raise AssertionError(f"{result.args}: expected a failure with `{cause}`\n{result.stdout}{result.stderr}")


def spawn(
    command: Command, log: Path, variables: Variables | None = None, *, base: Variables = ENVIRONMENT
) -> subprocess.Popen[bytes]:
    """Starts a command whose output is appended to `log`. The caller must end the process."""
    with log.open("ab") as file:
        environment = {**base, **(variables or {})}
        return subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
