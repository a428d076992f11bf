"""What the checks of S3's semantics share (s3_behaviours.py, s3_settings.py): boto3 where it can ask, requests signed here where it cannot.

All checks of a script run; the exit code says whether all held.
"""

import base64
import concurrent.futures
import datetime
import hashlib
import hmac
import http.client
import os
import random
import re
import sys
import threading
import time
import traceback
import urllib.parse
import zlib

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

ENDPOINT = urllib.parse.urlsplit(os.environ["OZONE_S3_ENDPOINT"])
ACCESS, SECRET = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
REGION = os.environ.get("AWS_REGION", "us-east-1")
BUCKET, OTHER = "behaviours", "behaviours-other"
PART = 5 << 20
CHECKS = []


def client(**settings):
    return boto3.client(
        "s3",
        endpoint_url=os.environ["OZONE_S3_ENDPOINT"],
        region_name=REGION,
        config=Config(retries={"mode": "standard", "total_max_attempts": 1}, s3={"addressing_style": "path"}, **settings),
    )


s3 = client()


def check(function):
    CHECKS.append(function)
    return function


def same(found, expected, what=""):
    assert found == expected, f"{what}: {found!r}, expected {expected!r}"


def refused(status, code, operation, **arguments):
    try:
        getattr(s3, operation)(**arguments)
    except ClientError as error:
        told = error.response
        found = (told["ResponseMetadata"]["HTTPStatusCode"], told["Error"]["Code"])
        same(found, (status, code), f"{operation} {arguments}")
        return told
    raise AssertionError(f"{operation} {arguments} succeeded, expected {status} {code}")


def bytes_of(length, seed=1):
    return random.Random(seed).randbytes(length)


def etag(data):
    return f'"{hashlib.md5(data).hexdigest()}"'


def b64(data):
    return base64.b64encode(data).decode()


def crc32(data):
    return b64(zlib.crc32(data).to_bytes(4, "big"))


def put(key, data=b"x", **arguments):
    return s3.put_object(Bucket=BUCKET, Key=key, Body=data, **arguments)


def get(key, **arguments):
    return s3.get_object(Bucket=BUCKET, Key=key, **arguments)


def keys():
    return [found["Key"] for page in s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET) for found in page.get("Contents", [])]


def in_parallel(count, work):
    """Runs `work(client, number)` in threads; what goes wrong in one goes wrong here."""
    clients = [client() for _ in range(count)]
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        for done in [pool.submit(work, own, number) for number, own in enumerate(clients)]:
            done.result()


# ---- requests signed here


def mac(key, text):
    return hmac.new(key, text.encode(), hashlib.sha256).digest()


def signing_key(day, secret=SECRET):
    key = ("AWS4" + secret).encode()
    for piece in (day, REGION, "s3", "aws4_request"):
        key = mac(key, piece)
    return key


class Signed:
    """A request with its signature, and what signed chunks need."""

    def __init__(self, method, path, query="", headers=None, sha="UNSIGNED-PAYLOAD", access=ACCESS, secret=SECRET, at=None):
        now = at or datetime.datetime.now(datetime.timezone.utc)
        self.date, day = now.strftime("%Y%m%dT%H%M%SZ"), now.strftime("%Y%m%d")
        self.scope = f"{day}/{REGION}/s3/aws4_request"
        self.key = signing_key(day, secret)
        self.headers = {"host": ENDPOINT.netloc, "x-amz-date": self.date, "x-amz-content-sha256": sha}
        self.headers.update({name.lower(): value for name, value in (headers or {}).items()})
        names = ";".join(sorted(self.headers))
        lines = "".join(f"{name}:{' '.join(self.headers[name].split())}\n" for name in sorted(self.headers))
        canonical_query = "&".join(sorted(piece if "=" in piece else piece + "=" for piece in query.split("&") if piece))
        canonical = "\n".join([method, path, canonical_query, lines, names, sha])
        hashed = hashlib.sha256(canonical.encode()).hexdigest()
        self.signature = mac(self.key, f"AWS4-HMAC-SHA256\n{self.date}\n{self.scope}\n{hashed}").hex()
        self.headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={access}/{self.scope}, SignedHeaders={names}, Signature={self.signature}"
        )
        self.method, self.target = method, path + ("?" + query if query else "")

    def chunk(self, data, previous):
        empty = hashlib.sha256(b"").hexdigest()
        text = f"AWS4-HMAC-SHA256-PAYLOAD\n{self.date}\n{self.scope}\n{previous}\n{empty}\n{hashlib.sha256(data).hexdigest()}"
        return mac(self.key, text).hex()

    def trailer(self, lines, previous):
        text = f"AWS4-HMAC-SHA256-TRAILER\n{self.date}\n{self.scope}\n{previous}\n{hashlib.sha256(lines).hexdigest()}"
        return mac(self.key, text).hex()

    def send(self, body=b""):
        connection = http.client.HTTPConnection(ENDPOINT.hostname, ENDPOINT.port, timeout=30)
        connection.putrequest(self.method, self.target, skip_host=True, skip_accept_encoding=True)
        for name, value in self.headers.items():
            connection.putheader(name, value)
        if "content-length" not in self.headers:
            connection.putheader("content-length", str(len(body)))
        connection.endheaders()
        try:
            connection.send(body)
        except (BrokenPipeError, ConnectionResetError):
            pass  # It was refused before all of it was sent; the answer says why.
        answer = connection.getresponse()
        data = answer.read()
        connection.close()
        code = re.search(rb"<Code>([^<]+)</Code>", data)
        return answer.status, code.group(1).decode() if code else "", answer.headers, data


def raw(method, path, query="", headers=None, body=b"", **how):
    return Signed(method, path, query, headers, **how).send(body)


def race(requests):
    """Sends signed requests, each with its body, all at once; their statuses."""
    start = threading.Barrier(len(requests))

    def send(request, body):
        start.wait()
        return request.send(body)[0]

    with concurrent.futures.ThreadPoolExecutor(len(requests)) as pool:
        return list(pool.map(send, *zip(*requests)))


def expect(answer, status, code=""):
    same(answer[:2], (status, code), answer[3][:300])
    return answer


def trailing(key, data, trailer_name, trailer, framing=None, declared=None):
    """An unsigned chunked body with a trailer, as boto3 sends one over TLS."""
    headers = {
        "x-amz-decoded-content-length": str(len(data) if declared is None else declared),
        "x-amz-trailer": trailer_name,
        "content-encoding": "aws-chunked",
    }
    framed = b"%x\r\n" % len(data) + data + b"\r\n0\r\n" + trailer + b"\r\n" if framing is None else framing
    return raw("PUT", f"/{BUCKET}/{key}", headers=headers, body=framed, sha="STREAMING-UNSIGNED-PAYLOAD-TRAILER")


def signed_chunks(key, pieces, tamper=None, trailer=None, wrong_trailer_signature=False):
    sha = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" + ("-TRAILER" if trailer else "")
    headers = {"x-amz-decoded-content-length": str(sum(map(len, pieces))), "content-encoding": "aws-chunked,gzip"}
    if trailer:
        headers["x-amz-trailer"] = trailer[0]
    request = Signed("PUT", f"/{BUCKET}/{key}", headers=headers, sha=sha)
    previous, body = request.signature, b""
    for number, piece in enumerate([*pieces, b""]):
        previous = request.chunk(piece, previous)
        sent = piece if number != tamper else bytes([piece[0] ^ 1]) + piece[1:]
        body += b"%x;chunk-signature=%s\r\n" % (len(piece), previous.encode()) + sent
        if piece or not trailer:
            body += b"\r\n"
    if trailer:
        line = f"{trailer[0]}:{trailer[1]}\n".encode()
        signature = request.trailer(line, previous)
        if wrong_trailer_signature:
            signature = signature[:-1] + ("0" if signature[-1] != "0" else "1")
        body += f"{trailer[0]}:{trailer[1]}\r\nx-amz-trailer-signature:{signature}\r\n\r\n".encode()
    return request.send(body)


# ---- bodies and their proofs


def main():
    for bucket in (BUCKET, OTHER):
        if bucket not in [found["Name"] for found in s3.list_buckets()["Buckets"]]:
            s3.create_bucket(Bucket=bucket)
    chosen = [function for function in CHECKS if not sys.argv[1:] or function.__name__ in sys.argv[1:]]
    failed = 0
    for function in chosen:
        begun = time.monotonic()
        try:
            function()
            print(f"ok      {function.__name__} ({time.monotonic() - begun:.2f} s)")
        except Exception:
            failed += 1
            print(f"FAILED  {function.__name__}")
            traceback.print_exc()
    print(f"{len(chosen) - failed} of {len(chosen)} held")
    sys.exit(failed != 0)
