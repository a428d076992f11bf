"""Steers the requests of schemathesis to things that exist, and away from what would end the test."""

import itertools
import os
from typing import Any

import schemathesis
from api import ADMIN, basic

EXISTING = {
    "volume": "s3v",
    "bucket": "photos",
    "tenant": "acme",
    "key": "2026/beach.jpg",
    "uploadId": os.environ["FUZZ_UPLOAD"],
    "restore": os.environ["FUZZ_RESTORE"],
    "snapshot": "before-cleanup",
    "user": "bob",
    "group": "analysts",
    "policy": "reports-read",
}
# Other operations need these, so they are never deleted.
KEPT = {"/volumes/{volume}", "/volumes/{volume}/buckets/{bucket}", "/tenants/{tenant}"}
turns = itertools.count()


@schemathesis.hook
def before_call(_context: Any, case: schemathesis.Case, _options: Any) -> None:
    # The API itself refuses to revoke the key of the request, or to delete its user.
    case.headers.update(basic(*ADMIN))
    path, turn = case.operation.path, next(turns) % 4
    # A datanode that left service would make later uploads fail.
    if path == "/nodes/{id}/state" and isinstance(case.body, dict) and "state" in case.body:
        case.body["state"] = "IN_SERVICE"
    if turn == 0 or case.method == "DELETE" and path in KEPT:
        return
    # Three of four requests have an existing path, and one of them also existing names in its query and body.
    for values in [case.path_parameters, *([case.query, case.body] if turn == 1 else [])]:
        if isinstance(values, dict):
            values.update({name: EXISTING[name] for name in values if name in EXISTING})
    if "uploadId" in case.query and turn == 1:
        case.query["key"] = "2026/film.mp4"
    if path.startswith("/nodes/"):
        case.path_parameters["id"] = os.environ["FUZZ_NODE"]
