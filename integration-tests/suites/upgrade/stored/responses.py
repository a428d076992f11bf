"""Collects the responses of a server, and compares them with those of a release."""

import hashlib
import json
from typing import Any

from clients.release_fixture import assert_contains, without_transport

from .server import StoredServer

Responses = dict[str, Any]


def assert_same(actual: Responses, recorded: Responses) -> None:
    """Compares two sets of responses. A later build may add fields."""
    actual, recorded = json.loads(json.dumps([actual, recorded], default=str))
    assert_contains(actual, recorded, "responses")


def select(response: Responses, *fields: str) -> Responses:
    return {name: response[name] for name in fields}


def get(server: StoredServer, bucket: str, key: str, **options: str | int) -> Responses:
    """Returns the response to GetObject, with the SHA-256 of its body."""
    response = server.client.get_object(Bucket=bucket, Key=key, **options)
    return without_transport(response) | {"sha256": hashlib.sha256(response["Body"].read()).hexdigest()}


def objects(server: StoredServer, bucket: str, prefix: str = "") -> list[Responses]:
    listed = server.client.list_objects_v2(Bucket=bucket, Prefix=prefix)["Contents"]
    return [select(it, "Key") | get(server, bucket, it["Key"]) for it in listed]


def versions(server: StoredServer, bucket: str) -> list[Responses]:
    """Returns all versions, and then all delete markers."""
    listed, fields = server.client.list_object_versions(Bucket=bucket), ("Key", "VersionId", "IsLatest")
    found = [
        select(it, *fields) | get(server, bucket, it["Key"], VersionId=it["VersionId"]) for it in listed["Versions"]
    ]
    return found + [select(it, *fields) for it in listed.get("DeleteMarkers", [])]
