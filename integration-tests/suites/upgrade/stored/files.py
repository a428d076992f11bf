"""A bucket with two replicas, whose files, directories and snapshots need the OM's layout version 3."""

from clients.release_fixture import MIB, content

from harness.objects import read
from harness.wait import wait_for

from .responses import Responses, get, objects, select
from .server import USER, StoredServer

BUCKET, ADDRESS = "files", "/s3v/files"
# A file with this many blocks keeps the older ones in part rows.
BLOCKS = 34
QUERIES = {
    "cold": ["GETSTORAGEPOLICY"],
    "coded": ["GETECPOLICY"],
    "coded/file": ["GETFILESTATUS", "GETFILECHECKSUM"],
    "tree": ["GETFILESTATUS", "LISTSTATUS", "GETQUOTAUSAGE", "GETSNAPSHOTDIFF&oldsnapshotname=one&snapshotname=two"],
    "tripled": ["GETFILESTATUS"],
}


def replication(server: StoredServer, key: str) -> Responses:
    return dict(server.json(f"sh key info {ADDRESS}/{key}")["replicationConfig"])


def concat(server: StoredServer, count: int) -> bytes:
    """Adds blocks to the file `joined`, and returns their contents."""
    added = b"".join(server.put(BUCKET, f"source{number}", 100 + number) for number in range(count))
    sources = ",".join(f"/.reserved/volumes{ADDRESS}/source{number}" for number in range(count))
    server.webhdfs("POST", f"{BUCKET}/joined", f"CONCAT&sources={sources}")
    return added


def fill(server: StoredServer) -> None:
    def change(path: str, *operations: str) -> None:
        for operation in operations:
            server.webhdfs("PUT", f"{BUCKET}/{path}", operation, "root")

    server.run(f"sh bucket create {ADDRESS} --user {USER} -l FILE_SYSTEM_OPTIMIZED -r TWO --inline never")
    for key in ("joined", "tripled", "cold/file", "coded/file", "tree/moved", "tree/deleted", "tree/child/file"):
        server.put(BUCKET, key, 5000)
    concat(server, BLOCKS)
    change("cold", "SETSTORAGEPOLICY&storagepolicy=COLD")
    change("coded", "SETECPOLICY&ecpolicy=XOR-2-1-1024k")
    change("tripled", "SETREPLICATION&replication=3")
    rewritten = ("coded/file", "tripled")
    wait_for("the files are rewritten", lambda: all(replication(server, it)["requiredNodes"] == 3 for it in rewritten))

    upload = select(server.client.create_multipart_upload(Bucket=BUCKET, Key="parts"), "Bucket", "Key", "UploadId")
    parts = []
    for number, size in enumerate((5 * MIB, 1000), 1):
        stored = server.client.upload_part(**upload, PartNumber=number, Body=content(f"part {number}", size))
        parts.append({"PartNumber": number, "ETag": stored["ETag"]})
    server.client.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    change("tree", f"SETQUOTA&namespacequota=100&storagespacequota={10 << 30}", "ALLOWSNAPSHOT")
    server.run(f"sh snapshot create {ADDRESS} whole")
    change("tree", "CREATESNAPSHOT&snapshotname=one")
    change("tree/moved", f"RENAME&destination=/.reserved/volumes{ADDRESS}/tree/renamed")
    server.client.delete_object(Bucket=BUCKET, Key="tree/deleted")
    change("tree", "CREATESNAPSHOT&snapshotname=two")


def describe(server: StoredServer) -> Responses:
    found = {
        f"{query} {path}": server.webhdfs("GET", f"{BUCKET}/{path}", query)
        for path, queries in QUERIES.items()
        for query in queries
    }
    return found | {
        "objects": objects(server, BUCKET),
        "snapshot": objects(server, BUCKET, ".snapshot/whole/"),
        "second part": get(server, BUCKET, "parts", PartNumber=2),
        "range": get(server, BUCKET, "joined", Range="bytes=5500-8000"),
        "replication": {key: replication(server, key) for key in ("joined", "tripled", "coded/file")},
    }


def resume(server: StoredServer) -> None:
    before = read(server.client, BUCKET, "joined")
    added = concat(server, 2)
    assert read(server.client, BUCKET, "joined") == before + added
    assert read(server.client, BUCKET, ".snapshot/whole/joined") == before
    written = server.put(BUCKET, "new", 5000)
    assert read(server.client, BUCKET, "new") == written
    assert replication(server, "new")["replicationFactor"] == "TWO"
