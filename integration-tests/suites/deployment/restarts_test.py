"""Restarts datanodes and stops gateways under load. The clients never retry, and no request may fail."""

import http.client
import os
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from urllib.parse import urlsplit

from hosts import STATUS_PORTS, Deployment, Host, deploy, loopback_hosts, wait_for

IS_LONG = bool(os.environ.get("OZONE_TEST_LONG"))
BODY = os.urandom(2_500_000)
# Writers avoid a failed datanode for longer than any request may take, unless they notice that it is back.
EXCLUDE = ("--set", "s3.client.exclude_for=10min")


@contextmanager
def load(request: Callable[[int], None]) -> Iterator[Callable[[], None]]:
    """Repeats `request` in two threads. Yields a function that waits for some more requests."""
    stop, durations = Event(), list[float]()

    def repeat(thread: int) -> None:
        while not stop.is_set():
            started = time.monotonic()
            request(thread)
            durations.append(time.monotonic() - started)

    with ThreadPoolExecutor() as pool:
        threads = [pool.submit(repeat, thread) for thread in range(2)]

        def progress() -> None:
            goal = len(durations) + 6
            wait_for("requests complete", lambda: len(durations) >= goal or any(thread.done() for thread in threads))

        try:
            yield progress
        finally:
            stop.set()
        for thread in threads:
            thread.result()
    if IS_LONG:
        print(f"{len(durations)} requests, the slowest in {max(durations):.1f} s", file=sys.stderr)


def restart_datanodes(cluster: Deployment, keys: dict[str, str], is_hasty: bool) -> None:
    """A hasty admin waits only for readiness. An upload of several chunks can then lose two of its replicas."""
    s3, body = cluster.s3(keys), BODY[:50_000] if is_hasty else BODY
    s3.put_object(Bucket="restarts", Key="large", Body=BODY)

    def put_and_get(thread: int) -> None:
        s3.put_object(Bucket="restarts", Key=str(thread), Body=body)
        key, expected = ("large", BODY) if thread else ("0", body)
        assert s3.get_object(Bucket="restarts", Key=key)["Body"].read() == expected

    with load(put_and_get) as progress:
        for host in cluster.hosts * (2 if IS_LONG else 1):
            progress()
            if not is_hasty:
                cluster.admin(f"admin datanode ok-to-stop --wait {host.address}:9859")
            host.processes["datanode"].terminate()
            assert host.processes["datanode"].wait() == 0
            host.start("datanode")
            cluster.wait_until_ready()
        progress()


def send(connection: http.client.HTTPConnection, path: str) -> http.client.HTTPResponse:
    connection.request("GET", path)
    response = connection.getresponse()
    response.read()
    return response


def drain(host: Host, role: str, port: int, put: str, get: str) -> None:
    """Stops a gateway during an upload to the path `put`. The path `get` does not exist."""
    upload, kept, idle = (http.client.HTTPConnection(host.address, port, timeout=60) for _ in range(3))
    status = http.client.HTTPConnection(host.address, STATUS_PORTS[role], timeout=60)
    upload.putrequest("PUT", put)
    upload.putheader("Content-Length", str(len(BODY)))
    upload.endheaders(BODY[:1_500_000])
    assert not send(kept, get).will_close and not send(idle, get).will_close
    host.processes[role].terminate()
    wait_for("the gateway is not ready", lambda: send(status, "/health/ready").status == 503)
    response = send(kept, get)
    assert response.status == 404 and response.will_close, response.status
    assert idle.sock.recv(1) == b"", "the idle connection is closed after the delay"
    assert send(status, "/health/live").status == 200
    upload.send(BODY[1_500_000:])
    assert upload.getresponse().status in (200, 201)
    assert host.processes.pop(role).wait() == 0


def restarts(root: Path) -> None:
    with deploy(loopback_hosts(root, 3), managers=1) as cluster:
        host = cluster.first
        cluster.init_shared_secret()
        cluster.found("scm")
        cluster.found("om")
        for other in cluster.hosts:
            other.start("datanode")
        host.start("s3g", *EXCLUDE, "--set", "s3.drain_delay=2s")
        host.start("httpfs", "--set", "fs.simple_auth_networks=127.0.0.0/8", "--set", "fs.drain_delay=2s")
        cluster.wait_until_ready()
        keys = cluster.access_key("ozone")
        s3 = cluster.s3(keys)
        s3.create_bucket(Bucket="restarts")
        restart_datanodes(cluster, keys, is_hasty=True)
        if IS_LONG:
            restart_datanodes(cluster, keys, is_hasty=False)

        def presign(operation: str, key: str) -> str:
            url = urlsplit(s3.generate_presigned_url(operation, {"Bucket": "restarts", "Key": key}))
            return f"{url.path}?{url.query}"

        web = "/webhdfs/v1/{}?user.name=ozone&data=true&op={}"
        with ThreadPoolExecutor() as pool:
            s3g = pool.submit(drain, host, "s3g", 9878, presign("put_object", "last"), presign("get_object", "none"))
            drain(host, "httpfs", 14000, web.format("last", "CREATE"), web.format("none", "GETFILESTATUS"))
            s3g.result()
        for key in ("/s3v/restarts/last", "/s3v/hdfs/last"):
            cluster.admin(f"sh key get --force {key}", root / "last")
            assert (root / "last").read_bytes() == BODY
