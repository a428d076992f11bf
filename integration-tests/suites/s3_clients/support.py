"""Test data, listings and plain HTTP requests for the tests of applications."""

import hashlib
import urllib.error
import urllib.request


def keys_in(s3, bucket):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return [entry["Key"] for page in pages for entry in page.get("Contents", [])]


def content(seed, size):
    """Returns incompressible bytes that depend only on the seed."""
    return hashlib.shake_128(seed.encode()).digest(size)


def request(method, url, status, body=None, headers=None, context=None):
    """Sends a request that must be answered with the status, and returns the response's headers and body."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        response = opener.open(urllib.request.Request(url, body, headers or {}, method=method), timeout=120)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        data = response.read()
    assert response.status == status, f"{method} {url}: {response.status}, expected {status}: {data[:1000]}"
    return response.headers, data
