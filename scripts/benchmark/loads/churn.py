"""An hour of overwrites, deletes, snapshots, conversions and restarts, in which the cluster's resources must level off.

The live data has the same size after every cycle. Timers and containers are small, so that each background job runs
many times. The managers' caches are small too, because a cache that is still filling looks like a leak. So does
the memory that a datanode has freed after packing, which the allocator is therefore told to return at once.
"""

import os
import sys
import time
from collections.abc import Mapping, Sequence

from ..errors import BenchmarkError
from ..machine import file_sizes
from ..results import Sample
from ..systems import o3
from .om import fsck
from .turn import Samples, Turn, counter

SECONDS, CYCLE_SECONDS, CYCLES_MIN = 3600, 30, 3
FLAGS = (
    "--oms=3",
    f"--datanodes={o3.ERASURE_CODE_DATANODES + 1}",
    "--set=om.store_memory=16MiB",
    "--set=scm.cache=4MiB",
    "--set=om.read_token_ttl=10s",
    "--set=om.grant_ttl=1min",
    "--set=om.trash_interval=1min",
    "--set=scm.container_size=256MiB",
    "--set=scm.allocated_close_after=2min",
    "--set=scm.pack_after=30s",
)
BUCKETS = {"objects": "OBJECT_STORE -rTHREE", "coded": f"OBJECT_STORE -r{o3.ERASURE_CODE}", "files": "FSO -rTHREE"}
BUCKETS |= {"converted": "OBJECT_STORE -rTHREE"}
# Each cycle overwrites one of `PREFIXES` sets of these objects: their bucket, size and number.
OBJECTS = [("objects", 4 << 10, 1000), ("objects", 2 << 20, 5), ("coded", 32 << 10, 200), ("coded", 4 << 20, 3)]
OBJECTS += [("converted", 2 << 20, 2)]
PREFIXES, FILES, FILE_BYTES = 4, 500, 8 << 10
# The other processes run for the whole time, so that a leak shows in them.
RESTARTED = ("dn6", "om3", "dn5")
# A gauge has levelled off if its peak in the last third exceeds that of the middle third by at most this factor.
GROWTH_MAX = 1.25

Gauges = Mapping[str, float]


def _gauges(turn: Turn, live_bytes: int) -> Gauges:
    gauges: dict[str, float] = {}
    for role, pid in o3.roles(turn.cluster.variables).items():
        if role not in RESTARTED:
            gauges[f"MiB of memory, {role}"] = counter([pid], "status", "RssAnon") / 1024
            gauges[f"descriptors, {role}"] = len(os.listdir(f"/proc/{pid}/fd"))
    gauges["containers"] = len(turn.containers())
    for name, pattern in (("datanodes", "data/dn*"), ("managers", "data/[os]*m*")):
        space = sum(sum(file_sizes(directory).values()) for directory in turn.directory.glob(pattern))
        gauges[f"space per live byte, {name}"] = space / live_bytes
    return gauges


def peaks(history: Sequence[Gauges]) -> dict[str, list[float]]:
    """Returns each gauge's peak in each third of the cycles."""
    thirds = [history[part * len(history) // 3 : (part + 1) * len(history) // 3] for part in range(3)]
    return {name: [max(gauges[name] for gauges in third) for third in thirds] for name in history[0]}


def _cycle(turn: Turn, number: int) -> None:
    prefix, seed = number % PREFIXES, f"--seed={number + 1}"
    for bucket, size, objects in OBJECTS:
        load = f"s3kg -b{bucket} -p{size}/{prefix} -s{size} -t4 -n{objects} {seed}"
        turn.freon(load)
        turn.freon(f"{load} -mget -k{objects} --validate")
    turn.freon(f"dfsg -r/s3v/files/{number} -s{FILE_BYTES} -t4 -n{FILES}")
    if number >= PREFIXES:
        turn.ozone(f"fs -rm -r /s3v/files/{number - PREFIXES}")
    if prefix == 0:
        replication = o3.ERASURE_CODE if number % (2 * PREFIXES) == 0 else "THREE"
        turn.ozone(f"sh bucket convert /s3v/converted -r{replication} --yes --wait")
    elif prefix == 2:
        turn.restart(RESTARTED[number // PREFIXES % len(RESTARTED)])


def run(turn: Turn) -> Samples:
    """Prints the gauges, and fails if one still grows. A shortened run only exercises the steps."""
    turn.start(*FLAGS, variable="MIMALLOC_PURGE_DELAY=0")
    for bucket, flags in BUCKETS.items():
        turn.ozone(f"sh bucket create /s3v/{bucket} --layout {flags}")
    for bucket in ("objects", "files"):
        turn.ozone(f"sh snapshot schedule set /s3v/{bucket} --every=1min --keep=2")
    live_bytes = PREFIXES * (FILES * FILE_BYTES + sum(size * objects for _, size, objects in OBJECTS))
    history, began = [], time.monotonic()
    for number in range(turn.count(SECONDS // CYCLE_SECONDS, CYCLES_MIN)):
        _cycle(turn, number)
        history.append(_gauges(turn, live_bytes))
        time.sleep(max(began + (number + 1) * CYCLE_SECONDS * min(10 * turn.scale, 1) - time.monotonic(), 0))
    yield f"{len(history)} cycles", Sample(time.monotonic() - began)
    fsck(turn, 1)
    growing = []
    for name, (first, middle, last) in peaks(history).items():
        print(f"  {name}: {first:.1f}, {middle:.1f}, {last:.1f}", file=sys.stderr)
        growing += [name] if last > GROWTH_MAX * middle else []
    if growing and turn.scale >= 1:
        raise BenchmarkError(f"these gauges still grow: {'; '.join(growing)}")
