"""Tests `ozone admin fsck` and `ozone debug`: `fsck.py load|damage DATA_DIRECTORY`."""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3

OZONE = os.environ["OZONE_PROGRAM"]
DATA = Path(sys.argv[2])
PIDS = {role: int(pid) for role, pid in (entry.split("=") for entry in os.environ.pop("OZONE_PIDS").split())}
CODE = "xor-2-1-512k"
# The replication and the object size of each bucket. Small objects of an erasure-coded bucket are packed.
BUCKETS = {"replicated": ("THREE", 20_000), "sharded": (CODE, 1_200_000), "packed": (CODE, 150_000)}
S3 = boto3.client("s3", endpoint_url=os.environ["OZONE_S3_ENDPOINT"])
restarted: list[subprocess.Popen[bytes]] = []


def ozone(line: str, code: int = 0) -> str:
    done = subprocess.run([OZONE, *line.split()], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert done.returncode == code, (line, done.returncode, done.stdout, done.stderr)
    return done.stdout if code in (0, 5) else done.stderr


def report(line: str, code: int = 0) -> Any:
    return json.loads(ozone(f"{line} --json", code))


def wait_for(condition: str, attempt: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 60
    while not (result := attempt()):
        assert time.monotonic() < deadline, f"timed out until {condition}"
        time.sleep(0.1)
    return result


def succeeds(line: str) -> bool:
    return subprocess.run([OZONE, *line.split()], capture_output=True, check=False).returncode == 0


def stop(role: str, how: signal.Signals = signal.SIGTERM) -> Callable[[], None]:
    """Stops a role, and returns the function that starts it again."""
    process = Path(f"/proc/{PIDS[role]}")
    command, owner = (process / "cmdline").read_text().rstrip("\0").split("\0"), DATA.stat()
    os.kill(PIDS[role], how)

    def has_exited() -> bool:
        try:
            return (process / "stat").read_text().split()[2] == "Z" and len(list((process / "task").iterdir())) == 1
        except OSError:
            return True

    def start() -> None:
        restarted.append(subprocess.Popen(command, user=owner.st_uid, group=owner.st_gid, env={}, cwd="/"))
        PIDS[role] = restarted[-1].pid

    wait_for(f"{role} has exited", has_exited)
    return start


def body(bucket: str, key: str) -> bytes:
    return random.Random(bucket + key).randbytes(BUCKETS.get(bucket, ("", 20_000))[1])


def put(bucket: str, *keys: str) -> None:
    for key in keys:
        S3.put_object(Bucket=bucket, Key=key, Body=body(bucket, key))


def create_buckets() -> None:
    ozone("admin safemode wait")
    for bucket, (replication, _) in BUCKETS.items():
        ozone(f"sh bucket create /s3v/{bucket} --replication {replication} --inline never --layout FSO")
    put("replicated", "dir/kept")
    put("sharded", "dir/kept")
    put("packed", *(f"dir/kept{number}" for number in range(8)))


def containers(replication: str) -> list[int]:
    """Returns the containers of a replication that have blocks."""
    listed = [found for found in report("admin container list -a") if found["replication"].startswith(replication)]
    return [it["containerID"] for it in listed if it["numberOfBlocks"] and "DELET" not in it["state"]]


def pack() -> None:
    """Packs the small blocks of the first keys. A container with less data is never packed."""
    # An open container is reported at its first block, and not again for the others.
    first = min(wait_for("the small blocks are reported", lambda: containers("EC-SMALL")))
    ozone(f"admin container close {first}")
    wait_for("they are packed", lambda: first not in containers("EC-SMALL"))


def change_objects(stopped: threading.Event) -> int:
    """Overwrites, renames and deletes objects, and returns the number of rounds."""
    rounds = 0
    while not stopped.is_set():
        rounds += 1
        for bucket in BUCKETS:
            put(bucket, "dir/overwritten", f"new{rounds}/a")
            ozone(f"fs -mv /s3v/{bucket}/new{rounds} /s3v/{bucket}/dir/moved{rounds}")
            S3.delete_object(Bucket=bucket, Key=f"dir/moved{rounds - 1}/a")
        upload = {"Bucket": "replicated", "Key": "multipart"}
        upload["UploadId"] = S3.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": S3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
        S3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        ozone(f"freon hg -b log -t 1 -n 20 --inline never {'--append' if rounds > 1 else ''}")
    return rounds


def load() -> None:
    create_buckets()
    ozone("sh snapshot create /s3v/replicated before")
    stopped, checks = threading.Event(), 0
    with ThreadPoolExecutor() as pool:
        writer, packer = pool.submit(change_objects, stopped), pool.submit(pack)
        try:
            while checks < (500 if os.environ.get("OZONE_TEST_LONG") else 10) or not packer.done():
                assert report("admin fsck")["blocks"] >= 10
                checks += 1
        finally:
            stopped.set()
    packer.result()
    assert writer.result() > 0
    verified = report("debug replicas verify /s3v --checksums")
    assert verified["pass"] and verified["replicaCount"] >= 2 * verified["keyCount"] >= 20, verified
    assert "0 keys failed" in ozone("debug replicas verify /s3v/replicated/.snapshot/before")
    for volume in volumes():
        assert report(f"debug ldb --db {volume} ls")

    # A datanode that does not respond keeps the check running while its leader is killed.
    leader = next(member["address"] for member in report("admin om roles")["members"] if member["role"] == "LEADER")
    leader = next(role["role"] for role in report(f"dev status --data {DATA}") if role["address"] == leader)
    os.kill(PIDS["dn1"], signal.SIGSTOP)
    try:
        following = subprocess.Popen([OZONE, "admin", "fsck", "--json"], stdout=subprocess.PIPE)
        container = containers("RATIS/THREE")[0]
        wait_for("the check runs", lambda: not succeeds(f"admin fsck --container {container}") or following.poll())
        stop(leader, signal.SIGKILL)
    finally:
        os.kill(PIDS["dn1"], signal.SIGCONT)
    result = json.loads(following.communicate()[0])
    assert following.returncode == 0 and result["healthy"], result
    assert report("admin fsck --resume") == result


def volumes() -> list[Path]:
    found = sorted(identity.parent for identity in DATA.glob("dn*/*/VOLUME"))
    assert found
    return found


def affected(result: Any) -> list[tuple[str, str, str]]:
    return [(key["bucket"], key["key"], key["state"]) for key in result["affectedKeys"]]


def inspect_stores() -> None:
    """Reads the stores of running roles, whose rows are not flushed yet."""
    om, scm = DATA / "om", DATA / "scm"
    assert {"key", "usage"} <= set(report(f"debug ldb --db {om} ls"))
    rows = report(f"debug ldb --db {om} scan --cf key")
    files = [row for row in rows if "slices" in row["value"]]
    assert len(files) == 10 and files[0]["key"].endswith("kept") and files[0]["value"]["length"] == 20_000, rows
    first, last = (rows[index]["key"].replace(" ", r"\x20") for index in (1, 3))
    assert report(f"debug ldb --db {om} scan --cf key -s {first} -e {last}") == rows[1:4]
    assert report(f"debug ldb --db {om} scan --cf key --limit 2") == rows[:2]
    assert report(f"debug ldb --db {om} scan --cf key --count") == len(rows)
    assert "it has author, bucket" in ozone(f"debug ldb --db {om} scan --cf none", 3)
    assert "has no store" in ozone(f"debug ldb --db {DATA} ls", 1)
    for store in (om, scm):
        scans = [f"debug ldb --db {store} scan --cf {table}" for table in report(f"debug ldb --db {store} ls")]
        with ThreadPoolExecutor(4) as pool:
            text = "".join(pool.map(ozone, scans))
        assert "REDACTED" in text and '"error"' not in text, text
        assert os.environ["AWS_SECRET_ACCESS_KEY"] not in text and "PRIVATE KEY" not in text


def free_orphans() -> None:
    """Starts the OM on an older copy, whose keys lack the blocks that were written since."""
    start = stop("om")
    subprocess.run(["cp", "-a", DATA / "om", DATA / "older"], check=True)
    start()
    # The gateway would use its live grants, which the copy has too: their blocks are not orphans until they expire.
    wait_for("the OM serves", lambda: succeeds("sh bucket info /s3v/packed"))
    for bucket in BUCKETS:
        (DATA / "later").write_bytes(body(bucket, "later"))
        ozone(f"sh key put /s3v/{bucket}/later {DATA / 'later'}")
    pack()
    start = stop("om")
    shutil.rmtree(DATA / "om")
    (DATA / "older").rename(DATA / "om")
    start()
    wait_for("the OM is behind", lambda: succeeds("admin om roles") and report("admin rollback status")["omBehind"])
    assert "state is older" in ozone("admin fsck --repair --yes", 1)
    ozone("admin rollback accept om --yes")

    result = report("admin fsck --repair --dry-run", 5)
    assert (result["orphanBlocks"], result["lostBlocks"], result["freedBlocks"]) == (3, 0, 0), result
    assert "permanently delete 3 orphaned blocks" in ozone("admin fsck --repair", 2)
    assert report("admin fsck --repair --yes")["freedBlocks"] == 3
    queue = f"debug ldb --db {DATA / 'om'} scan --cf deleted --count"
    wait_for("the orphans leave the queue", lambda: report("admin fsck")["healthy"] and report(queue) == 0)
    assert report("admin fsck")["blocks"] == 10
    assert report("debug replicas verify /s3v")["keyCount"] == 10


def find_damage() -> None:
    """Stops a datanode, then corrupts one of its shards and removes the only replica of a key."""
    ozone("admin replicationmanager stop")
    ozone("sh bucket create /s3v/single --replication ONE --inline never")
    put("single", "only")
    ozone("sh snapshot create /s3v/single first")
    [single] = wait_for("the replica is reported", lambda: containers("RATIS/ONE"))
    [replica] = DATA.glob(f"dn*/*/containers/{single:010x}")
    volume, role = replica.parents[1], replica.relative_to(DATA).parts[0]
    packed_keys = report(f"admin container keys {containers('EC-PACKED')[0]}")
    assert [key["key"] for key in packed_keys] == [f"dir/kept{number}" for number in range(8)], packed_keys
    assert "does not exist" in ozone("admin fsck --container 999999", 3)

    start = stop(role)
    assert affected(report("admin fsck", 5)) == [("single", "only", "UNAVAILABLE")]
    assert not any(found["damage"] for found in report(f"debug container inspect {volume}"))
    assert report(f"debug ldb --db {volume} scan --cf block --count") > 0
    shard = report("debug replicas verify /s3v/sharded/dir/kept --all-results", 5)["keys"][0]["replicas"][0]
    segment = max((volume / f"containers/{shard['containerID']:010x}").iterdir(), key=lambda path: path.stat().st_size)
    with segment.open("r+b") as file:
        file.seek(100_000)
        file.write(b"corrupt")
    [inspected] = report(f"debug container inspect {volume} {shard['containerID']}", 5)
    assert [(block["localID"], block["state"]) for block in inspected["blocks"]] == [(shard["localID"], "CORRUPT")]
    shutil.rmtree(replica)
    start()

    wait_for("the datanode serves reads", lambda: succeeds("debug replicas verify /s3v/replicated"))
    [key] = report("debug replicas verify /s3v/sharded", 5)["keys"]
    assert [found["localID"] for found in key["replicas"]] == [shard["localID"]], key
    result = report("admin fsck", 5)
    assert affected(result) == [("single", "only", "LOST")], result
    assert result["affectedKeys"][0]["snapshots"] == [".snapshot/first/only"]
    assert "LOST         /s3v/single/only" in ozone(f"admin fsck --container {single}", 5)
    assert report("admin fsck --resume", 5)["scope"] == [single]
    assert result["scope"] == []
    prune_lost_container(single)


def prune_lost_container(container: int) -> None:
    """A container without replicas is kept as long as a key or a snapshot needs it."""
    wait_for("the container is closed", lambda: container in report("admin container prune --yes")["kept"])
    S3.delete_object(Bucket="single", Key="only")
    assert f"`ozone admin fsck`: [{container}]" in ozone("admin container prune --yes")
    ozone("sh snapshot delete /s3v/single first")
    wait_for("no key needs it", lambda: container in report("admin container prune --dry-run")["containers"])
    assert container in report("admin container prune --yes")["containers"]


def damage() -> None:
    create_buckets()
    inspect_stores()
    free_orphans()
    find_damage()


try:
    {"load": load, "damage": damage}[sys.argv[1]]()
finally:
    for child in restarted:
        child.kill()
        child.wait()
