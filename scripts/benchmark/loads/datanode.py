"""How datanodes store, free and copy blocks."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from ..catalog import KIB
from ..machine import file_sizes
from ..processes import wait_for
from .turn import Samples, Turn, counter


def blocks(turn: Turn) -> Samples:
    """Fills one datanode with a million small blocks, restarts it, and deletes them."""
    keys = turn.count(1_000_000, 1000)

    def written() -> int:
        turn.cluster.settle()
        return counter(turn.pids("dn"), "io", "write_bytes") - counter(turn.pids("dn"), "io", "cancelled_write_bytes")

    def space(name: str) -> int:
        return sum(file_sizes(turn.directory / "data/dn1/volume" / name).values())

    turn.start("--datanodes=1", "--set=om.replication=ONE")
    for size, load in (("10MiB", f"-blarge -t4 -n{turn.count(50)}"), ("10KiB", f"-t32 -n{keys}")):
        before, put = written(), turn.freon(f"s3kg -s{size} {load}", "dn")
        yield f"PUT {size}; disk writes", replace(put, disk_bytes=written() - before)
    turn.close()
    yield "start after kill -9", turn.start()
    turn.stop()
    yield "start after a stop; the index's size", replace(turn.start(), disk_bytes=space("index"))
    goal = space("containers") - 0.95 * keys * 10 * KIB

    def delete() -> None:
        turn.freon(f"s3kg -mdelete-many -t2 -k{keys} -n{keys}")
        wait_for("the space to be freed", lambda: space("containers") <= goal, timeout=900)

    yield "delete until 95 % of the space is free", turn.measure(delete, "dn")


def repair(turn: Turn) -> Samples:
    """Moves the data of one of three datanodes to a fourth, while clients send small requests."""
    keys = turn.count(100_000, 100)
    turn.start()
    stored = turn.freon(f"s3kg -blarge -s10MiB -t4 -n{turn.count(300)}").bytes
    stored += turn.freon(f"s3kg -s10KiB -t32 -n{keys}").bytes
    leaving = json.loads(turn.ozone("admin datanode list --json"))[0]["id"]
    turn.stop()
    turn.start("--datanodes=4", "--set=datanode.copy_bandwidth=100MiB")
    load = f"s3kg -mget=80,put=20 -s10KiB -t2 -k{keys} {turn.duration(15)}"
    turn.freon(load)
    yield "GET and PUT", turn.freon(load)
    with ThreadPoolExecutor() as pool:
        foreground = pool.submit(turn.freon, load)
        copy = turn.measure(lambda: turn.ozone(f"admin datanode decommission {leaving} --wait"), "dn")
    yield "GET and PUT during the copy", foreground.result()
    yield "decommission, at up to 100 MiB/s", replace(copy, bytes=stored)
