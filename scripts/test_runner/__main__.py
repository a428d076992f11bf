"""Runs the repository's checks and tests. Without a mode, runs those that every change must pass."""

import argparse
import json
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack

from . import crates
from .modes import BUILD, FULL, QUICK, SOAK, of_crate
from .results import Results
from .steps import Step

SOAK_VARIABLES = {"OZONE_TEST_LONG": "1", "OZONE_SEEDS": "10", "OZONE_FUZZ_INPUTS": "1000000"}


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./test", description=__doc__)
    modes = parser.add_subparsers(dest="mode")
    modes.add_parser("quick", help="run the unit tests, then check the format and the lints")
    soak = modes.add_parser("soak", help="run the long tests, with fresh seeds")
    soak.add_argument("part", nargs="?", choices=SOAK, metavar="PART", help=f"run only one of: {', '.join(SOAK)}")
    soak.add_argument("--list", action="store_true", help="print the parts as a JSON array, and run none")
    crate = modes.add_parser("crate", help="build and run the tests of one crate; the word `crate` is optional")
    crate.add_argument("crate", type=_crate, metavar="CRATE", help="a name or directory, such as om or libs/rpc")
    crate.add_argument("names", nargs="*", metavar="NAME", help="run only the tests whose names contain this")
    words = sys.argv[1:]
    if words and words[0] not in modes.choices and not words[0].startswith("-"):
        words.insert(0, "crate")
    return parser.parse_args(words)


def _crate(name: str) -> crates.Crate:
    members = crates.workspace()
    if crate := crates.find(name, members):
        return crate
    known = ", ".join(sorted(member.short_name for member in members))
    raise argparse.ArgumentTypeError(f"`{name}` is neither quick, soak nor one of the crates: {known}")


def _timed(name: str, run: Callable[[], Results]) -> Results:
    print(f"== {name}", flush=True)
    started = time.monotonic()
    results = run()
    print(f"== {name}: {results.counts()}, {time.monotonic() - started:.0f} s", flush=True)
    return results


def _run(steps: list[Step]) -> Results:
    total, unfinished = Results(), []
    with ExitStack() as background:
        for step in steps:
            if step.in_background:
                unfinished.append((step.name, background.enter_context(step.start())))
                continue
            total.add(results := _timed(step.name, step.run))
            if step is BUILD and results.failed:
                break
        for name, finish in unfinished:
            total.add(_timed(name, finish))
    return total


def main() -> int:
    arguments, started = _parse_arguments(), time.monotonic()
    is_soak = arguments.mode == "soak"
    if is_soak and arguments.list:
        print(json.dumps(list(SOAK)))
        return 0
    seed = os.environ.setdefault("OZONE_TEST_SEED", str(int(time.time())) if is_soak else "1")
    defaults = {"PROPTEST_RNG_SEED": seed, "OZONE_FUZZ_SEED": seed} | (SOAK_VARIABLES if is_soak else {})
    for name, value in defaults.items():
        os.environ.setdefault(name, value)
    if is_soak:
        steps = [BUILD, *(step for part in SOAK if arguments.part in (None, part) for step in SOAK[part])]
    elif arguments.mode == "crate":
        steps = of_crate(arguments.crate, arguments.names)
    else:
        steps = QUICK if arguments.mode == "quick" else FULL
    results = _run(steps)
    total = f"== total: {time.monotonic() - started:.0f} s (OZONE_TEST_SEED={seed})"
    print(*results.summary(), total, results.counts(), sep="\n")
    return 1 if results.failed else 0


if __name__ == "__main__":
    # An exit by exception ends the processes of the current step.
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda number, _: sys.exit(128 + number))
    sys.exit(main())
