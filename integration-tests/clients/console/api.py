"""A client of the admin API, and the data that the examples in its OpenAPI document name."""

import base64
import http.client
import json
import os
import ssl
import subprocess
import urllib.parse
from dataclasses import dataclass
from typing import Any

ENDPOINT = os.environ["OZONE_CONSOLE_ENDPOINT"]
URL = urllib.parse.urlsplit(ENDPOINT)
ADMIN = (os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
BUCKET = "/volumes/s3v/buckets/photos"
CONTENT = b"the content of a private object"
POLICY = json.dumps({"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}})

Headers = dict[str, str]


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def connect(source: str = "127.0.0.1") -> http.client.HTTPConnection:
    """Connects from the loopback address `source`."""
    options = {"timeout": 60, "source_address": (source, 0)}
    if URL.scheme == "http":
        return http.client.HTTPConnection(URL.netloc, **options)
    context = ssl.create_default_context(cafile=os.environ["CONSOLE_CA_FILE"])
    return http.client.HTTPSConnection(URL.netloc, context=context, **options)


def fetch(method: str, path: str, headers: Headers, body: Any = None, source: str = "127.0.0.1") -> Response:
    """Sends a request. A body that is not bytes is sent as JSON."""
    if body is not None and not isinstance(body, bytes):
        body, headers = json.dumps(body).encode(), {"Content-Type": "application/json", **headers}
    connection = connect(source)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())
    finally:
        connection.close()


def call(method: str, path: str, headers: Headers, body: Any = None, *, expect: int, **options: str) -> Response:
    """Calls an operation of the API and checks the status."""
    response = fetch(method, f"/api/v1{path}", headers, body, **options)
    assert response.status == expect, (method, path, response.status, response.body)
    return response


def basic(access_key: str, secret_key: str, token: str = "") -> Headers:
    headers = {"Authorization": "Basic " + base64.b64encode(f"{access_key}:{secret_key}".encode()).decode()}
    return {**headers, "x-amz-security-token": token} if token else headers


def log_in(access_key: str, secret_key: str, token: str = "") -> Headers:
    """Starts a browser session and returns the headers of its requests."""
    body = {"accessKey": access_key, "secretKey": secret_key, "sessionToken": token}
    response = call("POST", "/session", {}, body, expect=200)
    cookie, csrf_token = response.headers["Set-Cookie"].split(";")[0], response.json()["csrfToken"]
    for secret in (cookie.split("=")[1], csrf_token, secret_key):
        print("secret:", secret)
    return {"Cookie": cookie, "x-csrf-token": csrf_token}


def ozone(*arguments: str) -> str:
    """Runs a command as the admin."""
    done = subprocess.run([os.environ["OZONE_PROGRAM"], *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, (arguments, done.stderr)
    return done.stdout


def create_user(name: str) -> tuple[str, str]:
    secret = json.loads(ozone("s3", "getsecret", "--user", name, "--json"))
    return secret["accessKey"], secret["secretKey"]


def create_examples() -> dict[str, str]:
    """Creates what the document's examples name, all owned by `bob`. Returns the values that cannot be chosen."""
    admin, bob = basic(*ADMIN), basic(*create_user("bob"))

    def create(method: str, path: str, headers: Headers, body: Any = None) -> Response:
        response = fetch(method, f"/api/v1{path}", headers, body)
        assert response.status < 300, (method, path, response.body)
        return response

    ozone("admin", "safemode", "wait")
    create("POST", "/volumes/s3v/buckets", bob, {"name": "photos"})
    create("PUT", f"{BUCKET}/object/upload?key=2026/beach.jpg", bob, CONTENT)
    create("PUT", f"{BUCKET}/object/upload?key=2026/large.bin", bob, CONTENT * 10_000)
    create("POST", f"{BUCKET}/snapshots", bob, {"name": "before-cleanup"})
    create("PUT", f"{BUCKET}/snapshot-schedule", bob, {"tiers": [{"intervalSeconds": 3600, "keep": 24}]})
    restore = create("POST", f"{BUCKET}/restores", bob, {"snapshot": "before-cleanup"}).json()
    create("POST", "/policies", admin, {"name": "reports-read", "document": POLICY})
    create("PUT", "/group/members?group=analysts&user=bob", admin)
    create("POST", "/tenants", admin, {"name": "acme"})
    create("POST", "/tenants/acme/users", admin, {"user": "bob"})
    upload = create("POST", f"{BUCKET}/uploads", bob, {"key": "2026/film.mp4"}).json()
    node = create("GET", "/nodes", admin).json()["items"][0]
    return {"uploadId": upload["uploadId"], "node": node["id"], "restore": restore["id"]}
