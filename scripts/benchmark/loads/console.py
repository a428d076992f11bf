"""The console's page times with many keys, and its memory during large transfers."""

import base64
import json
import os
import statistics
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ..catalog import MIB
from ..errors import BenchmarkError
from ..programs import ROOT, install
from ..results import Sample
from .turn import TIMEOUT_SECONDS, Samples, Turn

BUCKETS = ("flat", "tree")
TRANSFERS = 16


def _browser(job: dict[str, object], *flags: str) -> None:
    variables = {"OZONE_CONSOLE_SPECS": "bench.ts", "OZONE_BENCH_JOB": json.dumps(job)}
    install("run the browser", [ROOT / "scripts/console.sh", "test", *flags], variables=variables)


def prepare() -> None:
    """Installs the browser and its driver."""
    _browser({}, "--list")


def _transfer(variables: dict[str, str], body: bytes, number: int) -> None:
    url = f"{variables['OZONE_CONSOLE_ENDPOINT']}/api/v1/volumes/vol1/buckets/{BUCKETS[number % 2]}/object"
    key = base64.b64encode(f"{variables['AWS_ACCESS_KEY_ID']}:{variables['AWS_SECRET_ACCESS_KEY']}".encode())
    headers = {"Authorization": f"Basic {key.decode()}", "Content-Type": "application/octet-stream"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    upload = urllib.request.Request(f"{url}/upload?key=large/{number}", body, headers, method="PUT")
    opener.open(upload, timeout=TIMEOUT_SECONDS).close()
    download = urllib.request.Request(f"{url}/download?key=large/{number}", headers=headers)
    with opener.open(download, timeout=TIMEOUT_SECONDS) as response:
        if response.read() != body:
            raise BenchmarkError(f"download {number} differs from its upload")


def run(turn: Turn) -> Samples:
    """Uses a secure cluster that has half of its keys in an object bucket and half in a filesystem bucket."""
    keys = f"-vvol1 --keys-per-directory=500 -n{turn.count(5_000_000, 500)}"
    turn.start("--secure", "--console-port=0")
    turn.ozone("sh volume create /vol1")
    turn.ozone("sh bucket create /vol1/tree --layout=FILE_SYSTEM_OPTIMIZED")
    turn.freon(f"ommg -btree -t256 {keys}")
    turn.stop()
    turn.ozone(f"freon omgen -bflat {keys}")
    turn.start()
    pages = ["/usage?volume=vol1", "/buckets?volume=vol1", "/buckets/vol1/tree/settings"]
    for bucket in BUCKETS:
        pages += [f"/usage?volume=vol1&bucket={bucket}&prefix={prefix}" for prefix in ("", "freon/00000000/")]
        pages += [f"/buckets/vol1/{bucket}?prefix={prefix}" for prefix in ("freon/", "freon/00000000/00/")]
    variables, output = turn.cluster.variables, turn.directory / "pages.json"
    job = {"endpoint": variables["OZONE_CONSOLE_ENDPOINT"], "pages": pages, "repeats": turn.count(5)}
    job |= {"accessKey": variables["AWS_ACCESS_KEY_ID"], "secretKey": variables["AWS_SECRET_ACCESS_KEY"]}
    yield "all pages", turn.measure(lambda: _browser(job | {"output": str(output)}), "console")
    for path, times in json.loads(output.read_text()).items():
        yield f"`{path}`", Sample(statistics.median(times) / 1000)
    body = os.urandom(turn.count(128) * MIB)
    with ThreadPoolExecutor(TRANSFERS) as pool:
        sample = turn.measure(lambda: list(pool.map(partial(_transfer, variables, body), range(TRANSFERS))), "console")
    yield f"{TRANSFERS} parallel uploads and downloads", sample
