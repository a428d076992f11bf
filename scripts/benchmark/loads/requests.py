"""S3 requests that the comparison with other stores leaves out."""

import time
from dataclasses import replace

from ..machine import file_sizes, growth
from .turn import Samples, Turn


def run(turn: Turn) -> Samples:
    """Measures an idle cluster, and then requests for objects of 4 KiB."""
    yield "first start", turn.start()
    turn.cluster.settle()
    yield "idle", turn.measure(lambda: time.sleep(10 * turn.scale))
    keys, duration, before = turn.count(40_000, 1000), turn.duration(4), file_sizes(turn.directory)
    put = turn.freon(f"s3kg -s4KiB -t16 -n{keys}")
    turn.cluster.settle()
    yield "PUT; disk space", replace(put, disk_bytes=growth(turn.directory, before))
    yield "LIST of 1,000 keys", turn.freon(f"s3kg -mlist -t1 {duration}")
    mix = "get=45,head=30,put=15,delete=10"
    yield mix, turn.freon(f"s3kg -m{mix} -s4KiB -t16 -k{keys} -n{keys}")
    yield "DELETE of 1,000 keys", turn.freon(f"s3kg -mdelete-many -t2 -k{keys} -n{keys // 1000}")
    turn.ozone("sh bucket create /s3v/inline --inline=always")
    yield "PUT, inline", turn.freon(f"s3kg -binline -s4KiB -t16 -n{keys}")
    yield "GET, inline", turn.freon(f"s3kg -binline -mget -s4KiB -t16 -k{keys} --validate {duration}")
