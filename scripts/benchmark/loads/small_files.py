"""The life of many small files with blocks: a lost datanode, packing, fsck, a backup and the deletion of half."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from ..machine import file_sizes
from ..processes import wait_for
from ..results import Sample
from ..systems.o3 import ERASURE_CODE, ERASURE_CODE_DATANODES, roles
from .namespace import hadoop_client
from .om import fsck
from .turn import Samples, Turn

FILES, FILE_BYTES = 10_000_000, 512
DIRECTORIES = 49
# Hadoop's client takes five times as long per file, so it writes only this share.
HADOOP_SHARE = 1 / (DIRECTORIES + 1)
SETTLE_SECONDS = 30
HALVES = ("kept", "deleted")
FLAGS = (
    f"--datanodes={ERASURE_CODE_DATANODES + 1}",
    f"--set=om.replication=EC/{ERASURE_CODE}",
    "--set=scm.dead_after=20s",
    "--set=scm.rack_dead_after=0s",
    "--set=scm.pack_after=1d",
)


def _volume_sizes(turn: Turn) -> dict[str, int]:
    """Returns the disk space of each running datanode."""
    running = (role for role in roles(turn.cluster.variables) if role.startswith("dn"))
    return {role: sum(file_sizes(turn.directory / "data" / role / "volume").values()) for role in running}


def _space(turn: Turn) -> int:
    """Returns the disk space once it no longer falls, because a replica's files outlast its container."""
    before, after = sys.maxsize, sum(_volume_sizes(turn).values())
    while after < before * 0.99:
        time.sleep(SETTLE_SECONDS * min(10 * turn.scale, 1))
        before, after = after, sum(_volume_sizes(turn).values())
    return after


def _s3(turn: Turn, flags: str, directory: str) -> Sample:
    return turn.freon(f"s3kg -bsmall -s{FILE_BYTES} -t32 -p{directory} {flags}")


def _write_over_s3(turn: Turn, count: int) -> Sample:
    """Writes both halves at once, so that their blocks alternate in each container."""

    def write(half: str) -> None:
        for directory in range(DIRECTORIES):
            _s3(turn, f"-n{count}", f"{half}/{directory}")

    began = time.monotonic()
    with ThreadPoolExecutor() as pool:
        list(pool.map(write, HALVES))
    return Sample(time.monotonic() - began, len(HALVES) * DIRECTORIES * count)


def _repair(turn: Turn) -> Samples:
    """Kills the datanode that has the most data."""
    sizes = _volume_sizes(turn)
    turn.kill(max(sizes, key=sizes.__getitem__))

    def has_repaired() -> bool:
        report = json.loads(turn.ozone("admin container report --json"))
        return not (report["copying"] or any(report["stats"][it] for it in ("UNDER_REPLICATED", "MISSING", "CLOSING")))

    wait_for("a dead datanode", lambda: json.loads(turn.ozone("admin datanode list --health=dead --json")))
    yield "repair after a lost datanode", turn.measure(lambda: turn.wait_for("the repair", has_repaired))


def _pack(turn: Turn) -> None:
    for container in turn.containers():
        if container["state"] == "OPEN":
            turn.ozone(f"admin container close {container['containerID']}")
    turn.wait_for("the packing", lambda: not any("EC-SMALL" in it["replication"] for it in turn.containers()))


def run(turn: Turn) -> Samples:
    """Measures all servers. Each of the first steps reports the datanodes' disk space after it."""
    count = turn.count(round(FILES * HADOOP_SHARE) // len(HALVES), 200)
    files = count * len(HALVES) * (DIRECTORIES + 1)
    turn.start(*FLAGS)
    turn.ozone("sh bucket create --layout=FSO /s3v/small")
    yield "write over S3", turn.measure(lambda: _write_over_s3(turn, count))
    write = turn.measure(lambda: hadoop_client(turn, "s3v/small/kept", 2 * count, "write", 2 * count))
    yield "write over hdfs://; the space of all files", replace(write, disk_bytes=_space(turn))
    yield from _repair(turn)
    turn.ozone("admin config set scm.pack_after 1s")
    turn.restart("scm")
    turn.wait_for("the SCM", lambda: turn.ozone("admin safemode wait"))
    packing = turn.measure(lambda: _pack(turn))
    yield "packing; the space after it", replace(packing, disk_bytes=_space(turn))
    yield f"fsck of {files:,} files", turn.measure(lambda: fsck(turn, files))
    turn.ozone("admin backup keygen")
    backup = turn.measure(lambda: turn.ozone("admin backup create --no-pin backups"))
    yield "backup; its size", replace(backup, disk_bytes=sum(file_sizes(turn.directory / "backups").values()))

    packed = {container["containerID"] for container in turn.containers()}

    def delete() -> None:
        turn.ozone("fs -rm -r -skipTrash /s3v/small/deleted")
        turn.wait_for("the repacking", lambda: packed.isdisjoint(it["containerID"] for it in turn.containers()))

    deletion = turn.measure(delete)
    yield "delete of half, until repacked; the space after it", replace(deletion, disk_bytes=_space(turn))
    yield "read and verify", _s3(turn, f"-mget --validate -k{count} -n{count}", f"kept/{DIRECTORIES - 1}")
    fsck(turn, files // 2)
    turn.close()
    yield "start after kill -9", turn.start()
