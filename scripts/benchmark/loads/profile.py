"""Divides the CPU time of S3 requests among source files with `perf`, to show costs that are smaller than noise."""

import json
import re
from collections import Counter
from functools import partial
from pathlib import Path

from ..errors import BenchmarkError
from ..processes import run as run_command
from ..results import Sample
from .s3 import parse_report
from .turn import TIMEOUT_SECONDS, Samples, Turn

FILES_SHOWN = 25
# These subjects get each sample that has one of their frames, because they run on behalf of other code.
SUBJECTS = {
    "metrics": re.compile(r"(\b|_)metrics(\b|_)|\bquanta\b|telemetry\W+(src/)?traffic|\bactivity\b"),
    "audit": re.compile(r"(\b|_)audit(\b|_)"),
    "tracing": re.compile(r"telemetry\W+(src/)?trace\b|\btraces\b|opentelemetry"),
}
# A source file of O3, or one of its modules if the program has no line tables.
OWN_CODE = re.compile(r" (?!.*/(?:registry|rustc|rustlib)/).*?([\w-]+/src/.*\.rs)$|^<?(ozone\w*::\w+).* $", re.M)


def owner(stack: str) -> str:
    """Returns the subject or the innermost own code of a stack, which has a line `FUNCTION FILE` for each frame."""
    subject = next((name for name, pattern in SUBJECTS.items() if pattern.search(stack)), None)
    own = OWN_CODE.search(stack)
    return subject or (f"`{own[1] or own[2]}`" if own else "runtime and libraries")


def _tool(*command: str | Path, stdin: str = "") -> str:
    return run_command(command, {"DEBUGINFOD_URLS": ""}, stdin, TIMEOUT_SECONDS)  # Nothing is downloaded.


def _record(turn: Turn, load: str, recording: Path) -> Sample:
    perf = ["perf", "record", "--quiet", "--no-buildid-cache", "--event=cpu-clock", "--freq=997", "--call-graph=dwarf"]
    perf += [f"--pid={','.join(map(str, turn.cluster.pids))}", f"--output={recording}", "--"]
    freon = [str(turn.program), "freon", "s3kg", "--json", "--errors-max=1", *load.split()]
    return parse_report(run_command([*perf, *freon], turn.cluster.variables, timeout=TIMEOUT_SECONDS))


def _stacks(program: Path, recording: Path) -> list[str]:
    code = re.search(r"LOAD +(\w+) (\w+) .* R E ", _tool("readelf", "--program-headers", "--wide", program))
    if not code:
        raise BenchmarkError(f"{program} has no code segment")
    shift = int(code[2], 16) - int(code[1], 16)  # perf prints offsets in the file.
    samples = _tool("perf", "script", f"--input={recording}", "--no-inline", "--fields=ip,dso").strip().split("\n\n")
    frame = re.compile(rf"([0-9a-f]+) \({re.escape(str(program))}\)")
    stacks = [[hex(int(offset, 16) + shift) for offset in frame.findall(sample)] for sample in samples]
    addresses = "".join({f"{address}\n" for stack in stacks for address in stack})
    symbols = _tool("llvm-symbolizer", f"--obj={program}", "--inlines", "--output-style=JSON", stdin=addresses)
    frames = {
        entry["Address"]: "".join(f"{one['FunctionName']} {one['FileName']}\n" for one in entry["Symbol"])
        for entry in map(json.loads, symbols.splitlines())
    }
    if not any(map(OWN_CODE.search, frames.values())):
        raise BenchmarkError(f"no sample is in O3's code; build {program} with the profile `profiling`")
    return ["".join(frames[address] for address in stack) for stack in stacks]


def run(turn: Turn) -> Samples:
    """Profiles all servers during PUTs and GETs of 4 KiB."""
    turn.start()
    keys, recording = turn.count(5000, 100), turn.directory / "perf.data"
    turn.freon(f"s3kg -s4KiB -t16 -n{keys}")
    for request in ("put", "get"):
        load = f"-m{request} -s4KiB -t16 -k{keys} {turn.duration(20)}"
        total = turn.measure(partial(_record, turn, load, recording))
        yield request.upper(), total
        owners = Counter(map(owner, _stacks(turn.program, recording)))
        for name in dict.fromkeys([*SUBJECTS, *dict(owners.most_common(FILES_SHOWN))]):
            used = total.server_cpu_seconds * owners[name] / owners.total()
            yield f"{request.upper()} in {name}", Sample(total.seconds, total.operations, server_cpu_seconds=used)
