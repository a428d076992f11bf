"""Checks the HTTP server: its headers, its limits, and its answers while the OM is down. It kills the OM."""

import os
import signal
import socket
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

from api import ADMIN, URL, basic, call, connect, create_user, fetch, log_in, ozone

OM_PID, STATUS_ADDRESS = int(sys.argv[1]), sys.argv[2]


def every_response_has_the_security_headers() -> None:
    for method, path, headers, status, content_type in [
        ("GET", "/", {}, 200, "text/html"),
        ("GET", "/buckets/s3v/my.bucket", {}, 200, "text/html"),
        ("GET", "/app.js", {}, 200, "text/javascript"),
        ("POST", "/", {}, 405, "application/json"),
        ("GET", "/api/v1/openapi.json", {}, 200, "application/json"),
        ("GET", "/api/v1/nodes", {}, 401, "application/json"),
        ("GET", "/api/v1/nothing", {}, 404, "application/json"),
        ("GET", "/api/v2", {}, 404, "application/json"),
        ("INVENTED", "/api/v1/nodes", {}, 405, "application/json"),
        ("INVENTED", "/api/v1/session", {}, 405, "application/json"),
        ("GET", "/", {"Host": "rebound.example"}, 421, "application/json"),
    ]:
        response = fetch(method, path, headers)
        assert (response.status, response.headers.get_content_type()) == (status, content_type), (path, response.body)
        policy = response.headers["Content-Security-Policy"]
        assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy, path
        assert response.headers["X-Content-Type-Options"] == "nosniff" and response.headers["x-request-id"], path
        assert status != 405 or "GET" in response.headers["Allow"], path
    cached = fetch("GET", "/app.js", {"If-None-Match": fetch("GET", "/app.js", {}).headers["ETag"]})
    assert (cached.status, cached.body) == (304, b"")
    metrics = urllib.request.urlopen(f"http://{STATUS_ADDRESS}/metrics").read().decode()
    assert 'op="GET /api/v1/nodes"' in metrics and not any(word in metrics for word in ("INVENTED", "my.bucket"))


def sizes_are_limited() -> None:
    json_type = {"Content-Type": "application/json"}
    for path, headers, limit in [
        ("/session", json_type, 32 << 10),
        ("/users", {**json_type, **basic(*ADMIN)}, 1 << 20),
    ]:
        call("POST", path, headers, b" " * limit, expect=400)
        call("POST", path, headers, b" " * (limit + 1), expect=413)
    call("GET", "/session", {"x-padding": "x" * 30_000}, expect=401)
    with socket.create_connection((URL.hostname, URL.port), timeout=60) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nx-padding: ".ljust(32 << 10, b"x"))
        assert connection.recv(100).startswith(b"HTTP/1.1 431")


def an_early_response_announces_the_close() -> None:
    """The body is withheld, so the connection closes. A client that is not told would send its next request on it."""
    upload = "/api/v1/volumes/s3v/buckets/missing/object/upload?key=a"
    for path, headers, status in [(upload, {}, 401), (upload, basic(*ADMIN), 404), ("/", {}, 405)]:
        with closing(connect()) as connection:
            connection.request("PUT", path, headers={**headers, "Content-Length": "4"})
            response = connection.getresponse()
            assert (response.status, response.headers["Connection"]) == (status, "close"), response.read()
    assert "Connection" not in call("POST", "/users", basic(*ADMIN), {}, expect=400).headers


def diffs_of_any_size_are_paged() -> None:
    admin = basic(*ADMIN)
    for count, limit in [(30, 7), (1100, 400)]:
        name, paths, after = f"diff-{count}", [], ""
        bucket = f"/volumes/s3v/buckets/{name}"
        call("POST", "/volumes/s3v/buckets", admin, {"name": name}, expect=201)
        call("POST", f"{bucket}/snapshots", admin, {"name": "s"}, expect=201)
        ozone("freon", "ommg", "-v", "s3v", "-b", name, "-n", str(count), "-t", "64")
        while True:
            page = call("GET", f"{bucket}/snapshots/diff?from=s&limit={limit}{after}", admin, expect=200).json()
            assert 0 < len(page["items"]) <= limit, page
            paths += [item["path"] for item in page["items"]]
            if page["next"] is None:
                break
            after = f"&after={page['next']}"
        assert len(paths) == len(set(paths)) == count and (count > 1000 or paths == sorted(paths)), paths
        call("GET", f"{bucket}/snapshots/diff?from=s&after=wrong", admin, expect=400)


def pages(method: str, path: str, body: Any = None) -> list[dict[str, Any]]:
    """Returns all pages of a list. `path` has a query."""
    found = [call(method, path, basic(*ADMIN), body, expect=200).json()]
    while found[-1]["next"] is not None:
        found.append(call(method, f"{path}&after={found[-1]['next']}", basic(*ADMIN), body, expect=200).json())
    return found


def snapshots_and_restores_are_paged() -> None:
    admin, bucket = basic(*ADMIN), "/volumes/s3v/buckets/paged"

    def values(field: str, method: str, path: str, body: Any = None) -> list[Any]:
        return [item[field] for page in pages(method, bucket + path, body) for item in page["items"]]

    def restore(request: dict[str, str]) -> Any:
        progress, deadline = call("POST", f"{bucket}/restores", admin, request, expect=202).json(), time.time() + 60
        while progress["ended"] is None:
            assert time.time() < deadline, progress
            progress = call("GET", f"{bucket}/restores/{progress['id']}", admin, expect=200).json()
        assert progress["state"] == "done", progress
        return progress

    call("POST", "/volumes/s3v/buckets", admin, {"name": "paged"}, expect=201)
    names = ["b", "ab", "c", "a", "d"]
    for name in names:
        call("POST", f"{bucket}/snapshots", admin, {"name": name}, expect=201)
        call("PUT", f"{bucket}/object/upload?key={name}", admin, b"text", expect=200)
    for freed in ("true", "false"):
        assert values("name", "GET", f"/snapshots?limit=2&withFreedBytes={freed}") == sorted(names)
        assert values("name", "GET", f"/snapshots?limit=2&withFreedBytes={freed}&order=newest") == names[::-1]
    assert values("freedBytes", "GET", "/snapshots?withFreedBytes=true&order=newest") == [0] * 5

    assert values("path", "POST", "/restores/dry-run?limit=2", {"snapshot": "b"}) == sorted(names)
    assert pages("POST", f"{bucket}/restores/dry-run?limit=2", {"snapshot": "b"})[-1]["counts"]["deleted"] == 5
    emptied = restore({"snapshot": "b"})
    undone, idle = restore({"undo": emptied["id"]}), restore({"undo": emptied["id"]})
    assert [it["done"]["total"] for it in (emptied, undone, idle)] == [5, 5, 0]
    assert values("id", "GET", "/restores?limit=2") == [it["id"] for it in (idle, undone, emptied)]
    assert call("POST", f"{bucket}/restores", admin, {"undo": idle["id"]}, expect=409).json()["code"] == "CANNOT_UNDO"
    for invalid in [{}, {"snapshot": "b", "undo": idle["id"]}, {"undo": emptied["id"], "paths": [{"path": "a"}]}]:
        call("POST", f"{bucket}/restores", admin, invalid, expect=400)
    call("POST", f"{bucket}/restores/dry-run?after=AAAA", admin, {"snapshot": "b"}, expect=400)
    call("GET", f"{bucket}/restores?after=wrong", admin, expect=400)
    assert (undone["source"]["undone"], emptied["source"]["undone"]) == (emptied["id"], None)
    for wrong in ["not base64!", "AAAA"]:
        call("POST", f"{bucket}/restores", admin, {"snapshot": "b", "confirmation": wrong}, expect=400)
    assert call("GET", f"{bucket}/objects?prefix=.snapshot/b/", admin, expect=200).json()["items"] == []
    missing = call("GET", f"{bucket}/objects?prefix=.snapshot/x/", admin, expect=404)
    assert missing.json()["code"] == "SNAPSHOT_NOT_FOUND"
    misplaced = {"snapshot": "d", "paths": [{"path": "a", "to": "/check"}]}
    assert "leading slash" in call("POST", f"{bucket}/restores", admin, misplaced, expect=400).json()["message"]


def a_bucket_is_deleted_with_its_automatic_snapshots() -> None:
    admin, bucket = basic(*ADMIN), "/volumes/s3v/buckets/scheduled"

    def origins() -> list[str]:
        return sorted(it["origin"] for it in call("GET", f"{bucket}/snapshots", admin, expect=200).json()["items"])

    call("POST", "/volumes/s3v/buckets", admin, {"name": "scheduled"}, expect=201)
    call("PUT", f"{bucket}/object/upload?key=a", admin, b"text", expect=200)
    call("PUT", f"{bucket}/snapshot-schedule", admin, {"tiers": [{"intervalSeconds": 86_400, "keep": 2}]}, expect=200)
    deadline = time.time() + 60
    while not origins():
        assert time.time() < deadline
    delete = f"{bucket}?withAutomaticSnapshots=true"
    assert "objects" in call("DELETE", delete, admin, expect=409).json()["message"]
    call("POST", f"{bucket}/objects/delete", admin, {"objects": [{"key": "a"}]}, expect=200)
    call("DELETE", bucket, admin, expect=409)
    call("POST", f"{bucket}/snapshots", admin, {"name": "named"}, expect=201)
    assert "`named`" in call("DELETE", delete, admin, expect=409).json()["message"]
    assert set(origins()) == {"manual", "schedule"}
    call("DELETE", f"{bucket}/snapshots?name=named", admin, expect=204)
    call("DELETE", delete, admin, expect=204)
    call("GET", bucket, admin, expect=404)


def failed_logins_are_limited() -> None:
    key, guesser = create_user("frank"), "127.0.0.3"

    def guess(number: int) -> int:
        if number % 2:
            return fetch("GET", "/api/v1/session", basic(key[0], str(number)), source=guesser).status
        return fetch("POST", "/api/v1/session", {}, {"accessKey": key[0], "secretKey": str(number)}, guesser).status

    with ThreadPoolExecutor(20) as pool:
        statuses = list(pool.map(guess, range(60)))
    assert set(statuses) == {401, 429} and statuses.count(401) >= 20, statuses
    call("GET", "/session", basic(*key), expect=200)


def idle_connections_make_room() -> None:
    with ExitStack() as stack:
        address = (URL.hostname, URL.port)
        idle = [stack.enter_context(socket.create_connection(address, 60, ("127.0.0.4", 0))) for _ in range(300)]
        call("GET", "/session", basic(*ADMIN), expect=200)
        assert idle[0].recv(1) == b""
    with urllib.request.urlopen(f"http://{STATUS_ADDRESS}/metrics") as response:
        assert 'ozone_rpc_connections_evicted_total{server="console"}' in response.read().decode()


def only_the_status_is_served_without_the_om() -> None:
    admin, user = log_in(*ADMIN), log_in(*create_user("grace"))
    os.kill(OM_PID, signal.SIGKILL)
    login = {"accessKey": ADMIN[0], "secretKey": ADMIN[1]}
    cases = [
        ("GET", "/status", admin, None, 200),
        ("GET", "/session", admin, None, 200),
        ("GET", "/status", user, None, 403),
        ("GET", "/status", basic(*ADMIN), None, 503),
        ("GET", "/nodes", admin, None, 503),
        ("PUT", "/balancer", admin, {"running": True}, 503),
        ("POST", "/session", {}, login, 503),
    ]
    with ThreadPoolExecutor(len(cases)) as pool:
        for response in pool.map(lambda case: call(*case[:4], expect=case[4]), cases):
            assert response.status != 503 or "the cluster is down" in response.json()["message"], response.body
    call("DELETE", "/session", admin, expect=204)
    call("GET", "/status", admin, expect=401)


# The console closes these when `console.head_timeout` and `console.body_timeout` have passed.
silent, stalled = socket.create_connection((URL.hostname, URL.port), timeout=60), connect()
stalled.request("POST", "/api/v1/session", b"{", {"Content-Type": "application/json", "Content-Length": "100"})
every_response_has_the_security_headers()
sizes_are_limited()
an_early_response_announces_the_close()
diffs_of_any_size_are_paged()
snapshots_and_restores_are_paged()
a_bucket_is_deleted_with_its_automatic_snapshots()
failed_logins_are_limited()
idle_connections_make_room()
only_the_status_is_served_without_the_om()
assert silent.recv(100) == b"" and stalled.getresponse().status == 408
