"""Runs one fault scenario on test hosts.

Usage, as root: PYTHONPATH=../operations unshare --net --mount python3 main.py SCENARIO
OZONE_PROGRAM names the program.
"""

import os
import sys
import tempfile
from pathlib import Path

from overload import overload
from partitions import handover, partitions
from resources import descriptors, memory
from slow_disk import throttled_disk
from testbed import testbed

SCENARIOS = {run.__name__: run for run in (partitions, handover, throttled_disk, overload, descriptors, memory)}
NICE = -15


def raise_priority() -> None:
    """A scenario needs less than half a core, but needs it at once, while other tests keep all cores busy."""
    os.nice(NICE)
    # With autogroups, the scheduler shares the CPU between sessions, and a nice value counts only within one.
    autogroup = Path("/proc/self/autogroup")
    if autogroup.exists() and os.getpgrp() != os.getpid():
        os.setsid()
        autogroup.write_text(str(NICE))


if __name__ == "__main__":
    os.environ |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.devnull}
    raise_priority()
    with tempfile.TemporaryDirectory() as directory, testbed(Path(directory)) as bed:
        SCENARIOS[sys.argv[1]](bed)
    print(f"{sys.argv[1]}: passed")
