"""Runs commands and servers, and reads the CPU time and memory of processes."""

import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from .errors import BenchmarkError

Command = Sequence[str | Path]
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


def environment(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Returns the environment for a child, without the user's settings and credentials for other clusters."""
    foreign = ("OZONE_", "TOKIO_", "AWS_", "HADOOP_", "MINIO_", "GARAGE_", "WEED_")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
    return inherited | {"AWS_EC2_METADATA_DISABLED": "true"} | dict(variables or {})


def last_line(text: str) -> str:
    """Returns the last line that is not blank, which usually names the cause of a failure."""
    return (text.strip() or "no output").splitlines()[-1][:300]


def run(
    command: Command,
    variables: Mapping[str, str] | None = None,
    stdin: str = "",
    timeout: float = 60,
    cwd: Path | None = None,
) -> str:
    """Runs a command and returns its output."""
    name = " ".join([Path(command[0]).name, *map(str, command[1:2])])
    try:
        done = subprocess.run(
            command, cwd=cwd, env=environment(variables), input=stdin, capture_output=True, text=True, timeout=timeout
        )
    except subprocess.TimeoutExpired as error:
        raise BenchmarkError(f"`{name}` did not finish within {timeout:.0f} s") from error
    except OSError as error:
        raise BenchmarkError(f"failed to run `{name}`: {error.strerror}") from error
    if done.returncode != 0:
        raise BenchmarkError(f"`{name}` exited with {done.returncode}: {last_line(done.stderr or done.stdout)}")
    return done.stdout


@contextlib.contextmanager
def uninterrupted() -> Iterator[None]:
    """Delays Ctrl-C until the end of the block, so that a cleanup finishes."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


def session_of(pid: int) -> int | None:
    """Returns the session of a process, or None if the process has exited."""
    try:
        state, _, _, session = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:4]
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if state in "ZX" else int(session)


class Server:
    """A background process in its own session. Leaving the `with` block kills the process and its descendants."""

    def __init__(self, command: Command, log: Path, variables: Mapping[str, str] | None = None, pipes: bool = False):
        self.log = log
        with log.open("ab") as file:
            self.process = subprocess.Popen(
                command,
                cwd=log.parent,
                env=environment(variables),
                stdin=subprocess.PIPE if pipes else subprocess.DEVNULL,
                stdout=subprocess.PIPE if pipes else file,
                stderr=file,
                start_new_session=True,
            )
        self.pid = self.process.pid

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        # The data is discarded, so a graceful stop would only cost time. The leader is reaped last, which keeps its ID
        # from being reused by an unrelated session.
        with uninterrupted():
            while members := self.pids():
                for pid in members:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                time.sleep(0.02)
            self.process.communicate()

    def pids(self) -> list[int]:
        """Returns the process and its descendants."""
        return [int(name) for name in os.listdir("/proc") if name.isdigit() and session_of(int(name)) == self.pid]

    def check(self) -> None:
        """Fails if the process has exited."""
        if session_of(self.pid) is None:
            raise BenchmarkError(f"{self.log.stem} exited: {last_line(self.log.read_text(errors='replace'))}")


def wait_for(
    goal: str, condition: Callable[[], object], servers: Iterable[Server] = (), timeout: float = 60, pause: float = 0.1
) -> None:
    """Repeats `condition` until it returns a true value without an error. Fails early if a server exits."""
    deadline, cause = time.monotonic() + timeout, ""
    while time.monotonic() < deadline:
        for server in servers:
            server.check()
        try:
            if condition():
                return
        except (BenchmarkError, OSError) as error:
            cause = f": {error}"
        time.sleep(pause)
    raise BenchmarkError(f"timed out after {timeout:.0f} s waiting for {goal}{cause}")


def in_cgroup(cgroup: Path) -> list[str]:
    """Returns the words that run a command in a cgroup."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(cgroup / "cgroup.procs")]


def free_ports(count: int) -> list[int]:
    """Returns distinct loopback ports that are free at the moment."""
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def cpu_seconds(pids: Iterable[int]) -> float:
    """Returns the user and system time of the processes, including their threads that have exited."""
    try:
        # This is the ID that clock_getcpuclockid(3) returns. The clock counts nanoseconds, but /proc only 10 ms ticks.
        return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)
    except OSError as error:
        raise BenchmarkError("a measured process has exited") from error


def resident_bytes(pids: Iterable[int]) -> int:
    """Returns the resident memory of the processes."""
    return sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids) * os.sysconf("SC_PAGE_SIZE")
