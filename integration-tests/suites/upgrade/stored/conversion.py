"""A bucket whose conversion from three replicas to erasure coding is half done."""

from harness.wait import wait_for

from .responses import Responses, assert_same, objects, select
from .server import USER, StoredServer

BUCKET, ADDRESS = "converted", "/s3v/converted"
SIZES = {"small": 20_000, "large": 2_200_000, "encrypted": 600}


def put_all(server: StoredServer, prefix: str) -> None:
    for name, size in SIZES.items():
        options = {"ServerSideEncryption": "AES256"} if name == "encrypted" else {}
        server.put(BUCKET, f"{prefix}/{name}", size, **options)


def progress(server: StoredServer) -> Responses:
    def counted() -> Responses | None:
        """`left` is a lower bound during a count, such as the one after an upgrade from release 0.2.0."""
        conversion = server.json(f"sh bucket info {ADDRESS}")["conversion"]
        return None if conversion["counting"] else select(conversion, "state", "done", "left", "skipped")

    found = wait_for("the objects are counted", counted)
    keys = server.json(f"sh key list {ADDRESS}")
    return found | {"keys": {key["name"]: key["replicationConfig"]["replicationType"] for key in keys}}


def fill(server: StoredServer) -> None:
    """Converts half of the objects. A snapshot holds back the others, however fast the machine is."""
    server.run(f"sh bucket create {ADDRESS} --user {USER} -l OBJECT_STORE -r THREE --inline never")
    put_all(server, "queued")
    server.run(f"sh snapshot create {ADDRESS} obstacle")
    put_all(server, "done")
    server.run(f"sh bucket convert {ADDRESS} -r xor-2-1-1024k --yes")
    wait_for("half of the objects are converted", lambda: progress(server)["done"]["objects"], expected=len(SIZES))


def queue_the_rest(server: StoredServer) -> None:
    """Releases the other half. The server must run without gateways."""
    server.run(f"sh snapshot delete {ADDRESS} obstacle")
    wait_for("no object is skipped", lambda: progress(server)["skipped"]["objects"], expected=0)
    assert progress(server)["state"] == "RUNNING"


def describe(server: StoredServer) -> Responses:
    return {"objects": objects(server, BUCKET)}


def resume(server: StoredServer) -> None:
    before = describe(server)
    wait_for("the conversion has finished", lambda: progress(server)["state"], expected="DONE")
    finished = progress(server)
    assert finished["done"]["objects"] == 2 * len(SIZES) and set(finished["keys"].values()) == {"EC"}, finished
    assert_same(describe(server), before)
