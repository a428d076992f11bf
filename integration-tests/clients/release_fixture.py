"""Stores a small cluster with a released build, and checks that a later build serves it completely.

    release_fixture.py make PROGRAM NAME   writes the files that integration-tests/fixtures/README.md lists
    release_fixture.py unpack NAME DATA    unpacks NAME.tar.xz into the new directory DATA and writes its test keys
    release_fixture.py check NAME DATA     compares the running cluster with NAME.json
    release_fixture.py change NAME DATA    completes the open upload, writes and deletes
    release_fixture.py recheck NAME DATA   checks the results of `change`, and that nothing else changed

All keys are throw-away test keys, derived from the labels below or generated for one fixture. They protect nothing.
"""

import base64
import datetime
import hashlib
import hmac
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

ROOT = Path(__file__).resolve().parents[2]
USER = "fixture"
MIB = 1 << 20
# The arguments of `sh bucket create`; buckets outside `s3v` are linked into it.
BUCKETS = {
    "s3v/plain": "-l OBJECT_STORE -r THREE --inline never",
    "s3v/inline": "-l OBJECT_STORE --inline always",
    "s3v/single": "-l OBJECT_STORE -r ONE --durability memory --inline never",
    "s3v/coded": "-l OBJECT_STORE -t EC -r rs-3-2-1024k --inline never",
    "s3v/versions": "-l OBJECT_STORE --inline always",
    "s3v/encrypted": "-l OBJECT_STORE --inline always",
    "projects/tree": "-l FILE_SYSTEM_OPTIMIZED --inline always --space-quota 10GB",
}
SIZES = {"empty": 0, "tiny": 600, "small": 20_000, "medium": 300_000, "large": 3 * MIB + 17}
SNAPSHOTS = {"plain": ["first", "second"], "tree": ["first"]}
LAYOUT_2_SNAPSHOTS = {"posix": ["first"]}
# The buckets that take new keys in `change`, and that lose the keys of SIZES under `data/`.
WRITABLE = ["plain", "inline", "single", "coded", "tree"]
OPEN_UPLOAD = {"Bucket": "plain", "Key": "upload/open"}
# The lifetime of certificates and of the backup's pin. A node renews its certificate after a third of it.
LIFETIME = "30000d"
CERTIFICATES = "cluster.certificates"


def test_key(label: str) -> bytes:
    return hashlib.sha256(f"throw-away test key of the release fixture: {label}".encode()).digest()


CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": test_key("SSE-C")}


def content(name: str, size: int) -> bytes:
    """Returns bytes that compress well, but differ between objects and between the 64 KiB blocks of one object."""
    blocks = (f"{name} {number}".encode()[-63:].ljust(64, b".") * 1024 for number in range(size // 65536 + 1))
    return b"".join(blocks)[:size]


def write_private(path: Path, text: str) -> None:
    path.touch(0o600)
    path.write_text(text)


def write_keys(data: Path) -> None:
    write_private(data / "kms.keys", f"fixture 1 {base64.b64encode(test_key('KMS')).decode()}\n")
    if (data / CERTIFICATES).exists():
        # The ID is the start of an HKDF-SHA256; see docs/internals/formats/backup.md.
        key = test_key("backup")
        key_id = hmac.digest(hmac.digest(b"", key, "sha256"), b"ozone-backup 1 id\x01", "sha256")[:4]
        write_private(data / "backup.key", f"o3backup-{key_id.hex()}-{key.hex()}\n")
    else:
        cluster, secret = test_key("cluster id")[:16].hex(), test_key("cluster secret").hex()
        write_private(data / "cluster.secret", f'version = 1\ncluster = "{cluster}"\nsecret = "{secret}"\n')


class Cluster:
    """The clients of a running cluster, acting as USER."""

    def __init__(self, program: str, data: Path) -> None:
        lines = (data / "cluster.env").read_text().splitlines()
        self.environment = dict(shlex.split(line)[0].split("=", 1) for line in lines if "=" in line)
        # The harness passes its own copy of the admin's certificate, because the servers' user owns the original.
        if "OZONE_CERTIFICATES" in os.environ:
            self.environment.pop("OZONE_CERTIFICATES", None)
        self.program, self.data = program, data
        exports = self.ozone(f"s3 getsecret -u {USER} -e").splitlines()
        keys = dict(shlex.split(line)[-1].split("=", 1) for line in exports)
        self.secret_digest = hashlib.sha256(keys["AWS_SECRET_ACCESS_KEY"].encode()).hexdigest()
        self.login = base64.b64encode(f"{keys['AWS_ACCESS_KEY_ID']}:{keys['AWS_SECRET_ACCESS_KEY']}".encode()).decode()
        self.s3 = boto3.client(
            "s3",
            endpoint_url=self.environment["OZONE_S3_ENDPOINT"],
            region_name="us-east-1",
            aws_access_key_id=keys["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=keys["AWS_SECRET_ACCESS_KEY"],
            config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
        )

    def ozone(self, line: str, stdin: str = "") -> str:
        environment = os.environ | self.environment | {"OZONE_USER": USER}
        command = [self.program, *line.split()]
        done = subprocess.run(command, env=environment, input=stdin, capture_output=True, text=True)
        assert done.returncode == 0, f"ozone {line}: {done.stdout}{done.stderr}"
        return done.stdout

    def json(self, line: str) -> Any:
        return json.loads(self.ozone(f"{line} --json"))

    def webhdfs(self, path: str, operation: str, root: str = "volumes") -> Any:
        endpoint = self.environment["OZONE_WEBHDFS_ENDPOINT"]
        return get_json(f"{endpoint}/webhdfs/v1/.reserved/{root}{path}?op={operation}&user.name={USER}", {})

    def admin_api(self, target: str) -> Any:
        endpoint = self.environment["OZONE_CONSOLE_ENDPOINT"]
        return get_json(f"{endpoint}/api/v1{target}", {"Authorization": f"Basic {self.login}"})

    def put(self, bucket: str, key: str, size: int, label: str = "", **arguments: Any) -> None:
        self.s3.put_object(Bucket=bucket, Key=key, Body=content(f"{bucket}/{key}{label}", size), **arguments)

    def get(self, bucket: str, key: str) -> bytes:
        return self.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def upload_part(self, upload: dict[str, str], number: int, size: int) -> None:
        self.s3.upload_part(**upload, PartNumber=number, Body=content(f"{upload['Key']} part {number}", size))

    def complete(self, upload: dict[str, str]) -> None:
        listed = self.s3.list_parts(**upload)["Parts"]
        parts = [{name: part[name] for name in ("PartNumber", "ETag")} for part in listed]
        self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    def start_upload(self, **target: str) -> dict[str, str]:
        return target | {"UploadId": self.s3.create_multipart_upload(**target)["UploadId"]}

    def bucket_info(self, bucket: str) -> dict[str, Any]:
        """Waits until the OM has surveyed the bucket's replication, and has heard from a gateway that can convert."""
        info: dict[str, Any] = {}

        def is_settled() -> bool:
            info.update(self.json(f"sh bucket info /s3v/{bucket}"))
            return "conversion" not in info or (info["conversion"]["hasWorkers"] and not info["conversion"]["counting"])

        wait_for(f"the OM has surveyed `{bucket}`", is_settled)
        return info

    def containers(self) -> list[dict[str, Any]]:
        return self.json("admin container list -a")


def get_json(url: str, headers: dict[str, str]) -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, headers=headers)) as response:
        return json.load(response)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.3)


def fill(cluster: Cluster) -> None:
    """Writes every kind of bucket and object that release 0.1.0 has."""
    s3 = cluster.s3
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    for path, arguments in BUCKETS.items():
        cluster.ozone(f"sh bucket create /{path} {arguments}")
    cluster.ozone("sh bucket link /projects/tree /s3v/tree")
    for bucket in WRITABLE:
        for name, size in SIZES.items():
            cluster.put(bucket, f"data/{name}", size, Metadata={"size": name}, ContentType="text/plain", Tagging="a=b")
    # Only a container of 1 MiB or more is packed.
    for number in range(8):
        cluster.put("coded", f"packed/{number}", 120_000 + number)

    # Close every container, so that there are closed and packed ones beside those that are opened below.
    for container in cluster.containers():
        cluster.ozone(f"admin container close {container['containerID']}")

    def kinds() -> set[str]:
        used = (one for one in cluster.containers() if one["numberOfBlocks"] and one["state"] != "DELETED")
        return {f"{one['replication'].split('/')[0]} {one['state']}" for one in used}

    wait_for("small keys are packed", lambda: "EC-PACKED CLOSED" in kinds() and "EC-SMALL CLOSED" not in kinds())
    for bucket in WRITABLE:
        for name in ("small", "large"):
            cluster.put(bucket, f"later/{name}", SIZES[name])

    for bucket, names in SNAPSHOTS.items():
        for name in names:
            for key in ("overwritten", "deleted"):
                cluster.put(bucket, f"history/{key}", 5000, name)
            cluster.ozone(f"sh snapshot create /s3v/{bucket} {name}")
            cluster.put(bucket, "history/overwritten", 700, f"after {name}")
            cluster.put(bucket, f"history/after-{name}", 700)
            s3.delete_object(Bucket=bucket, Key="history/deleted")
    cluster.ozone("sh key rename /projects/tree history renamed")

    cluster.put("versions", "key", 600, "null")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for key, size in (("key", 20_000), ("key", 700), ("gone", 5000)):
        cluster.put("versions", key, size, str(size))
    s3.delete_object(Bucket="versions", Key="gone")
    until = datetime.datetime(2099, 1, 1, tzinfo=datetime.UTC)
    cluster.put("locked", "retained", 5000, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    cluster.put("locked", "held", 5000, ObjectLockLegalHoldStatus="ON")
    for kind, arguments in {
        "s3": {"ServerSideEncryption": "AES256"},
        "kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "fixture"},
        "customer": CUSTOMER,
    }.items():
        for size in (600, 6000):
            cluster.put("encrypted", f"{kind}/{size}", size, **arguments)

    rule = {"ID": "never", "Status": "Enabled", "Filter": {"Prefix": "unused/"}, "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(Bucket="plain", LifecycleConfiguration={"Rules": [rule]})
    s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": [{"Key": "team", "Value": "storage"}]})
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::plain/unused/*"}
    s3.put_bucket_policy(Bucket="plain", Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    for bucket in ("plain", "coded"):
        upload = cluster.start_upload(Bucket=bucket, Key="upload/complete")
        cluster.upload_part(upload, 1, 5 * MIB)
        cluster.upload_part(upload, 2, 1000)
        cluster.complete(upload)
    cluster.upload_part(cluster.start_upload(**OPEN_UPLOAD), 1, 5 * MIB)


def fill_layout_2(cluster: Cluster) -> None:
    """Writes the data that needs the OM's layout version 2, or another feature of release 0.1.1."""

    def append(path: str, size: int) -> None:
        cluster.ozone(f"fs appendToFile - /projects/{path}", content(path, size).decode())

    cluster.ozone("sh volume create /projects")
    # The filesystem gateway creates its root bucket at the first request.
    cluster.webhdfs("/projects", "GETFILESTATUS")
    for bucket, arguments in {"posix": "", "secret": "--bucketkey fixture"}.items():
        cluster.ozone(f"sh bucket create /projects/{bucket} -l FILE_SYSTEM_OPTIMIZED --inline never {arguments}")
        cluster.ozone(f"sh bucket link /projects/{bucket} /s3v/{bucket}")
    for line in (
        "mkdir /projects/posix/shared",
        "chown alice:staff /projects/posix/shared",
        "chmod 1750 /projects/posix/shared",
        "setfacl -m user:bob:r-x,default:group:audit:r-- /projects/posix/shared",
        "setfattr -n user.color -v blue /projects/posix/shared",
    ):
        cluster.ozone(f"fs {line}")
    # Each append to an encrypted file adds a segment.
    for size in (200, 201):
        append("posix/shared/log", size)
        append("secret/log", size)
    # The appends after the snapshot are merged with small blocks that the snapshot still needs.
    cluster.ozone("sh snapshot create /projects/posix first")
    for size in range(202, 210):
        append("posix/shared/log", size)
    assert len(cluster.json("sh key info /projects/posix/shared/log")["ozoneKeyLocations"]) < 8, "no blocks were merged"

    cluster.ozone("sh bucket create /s3v/mixed -l OBJECT_STORE -r THREE --inline never")
    rule = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
        "BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]},
    }
    cluster.ozone("sh key put -r ONE /s3v/mixed/single -", content("single", 5000).decode())
    cluster.put("mixed", "rewritten", 20_000)
    cluster.ozone("sh key rewrite -r rs-3-2-1024k /s3v/mixed/rewritten")
    cluster.s3.put_bucket_encryption(Bucket="mixed", ServerSideEncryptionConfiguration={"Rules": [rule]})
    cluster.ozone("sh key put /s3v/mixed/encrypted -", content("encrypted", 600).decode())


def fill_certificates(cluster: Cluster) -> None:
    """Adds an admin, a revoked ID and a join token, and rotates the keys that protect stored data."""
    for name in (USER, "revoked"):
        cluster.ozone(f"admin cert issue {name} {cluster.data}/{name}-admin")
    cluster.ozone("admin cert revoke revoked --yes")
    cluster.ozone("admin token create --role datanode")
    cluster.ozone("admin key rotate object-encryption stored-secret --wait")
    cluster.put("mixed", "rotated", 600)


def back_up(cluster: Cluster, name: str) -> None:
    """Makes a backup, and then deletes a key whose blocks only the backup's pin retains."""
    cluster.put("mixed", "pinned", 600)
    write_inventory(cluster, name)
    Path(name).mkdir()
    cluster.ozone(f"admin backup create {name} --key-file {cluster.data}/backup.key --pin-for {LIFETIME}")
    cluster.s3.delete_object(Bucket="mixed", Key="pinned")


def without_transport(response: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in response.items() if name not in ("ResponseMetadata", "Body")}


def inventory(cluster: Cluster) -> dict[str, Any]:
    """Returns everything that clients can see, by a name for each request. Bodies are given by their SHA-256."""
    s3, found = cluster.s3, {"secret": cluster.secret_digest}

    def describe(bucket: str, key: str, **version: str) -> None:
        extra = CUSTOMER if key.startswith("customer/") else {}
        response = s3.get_object(Bucket=bucket, Key=key, **version, **extra)
        digest = hashlib.sha256(response["Body"].read()).hexdigest()
        name = f"object {bucket}/{key} {version.get('VersionId', '')}"
        found[name] = without_transport(response) | {"sha256": digest}

    found["buckets"] = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
    for bucket in found["buckets"]:
        found[f"usage {bucket}"] = cluster.bucket_info(bucket)
        prefixes = ["", *(f".snapshot/{name}/" for name in (SNAPSHOTS | LAYOUT_2_SNAPSHOTS).get(bucket, []))]
        for prefix in prefixes:
            keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])]
            found[f"keys {bucket}/{prefix}"] = keys
            for key in keys:
                describe(bucket, key)
    # The backup predates these buckets.
    if "plain" in found["buckets"]:
        for bucket in ("versions", "locked"):
            listing = found[f"versions {bucket}"] = without_transport(s3.list_object_versions(Bucket=bucket))
            for version in listing["Versions"]:
                describe(bucket, version["Key"], VersionId=version["VersionId"])
        for request in (s3.get_bucket_lifecycle_configuration, s3.get_bucket_tagging, s3.get_bucket_policy):
            found[request.__name__] = without_transport(request(Bucket="plain"))
        uploads = found["uploads"] = s3.list_multipart_uploads(Bucket="plain").get("Uploads", [])
        found["uploads' parts"] = [s3.list_parts(**OPEN_UPLOAD, UploadId=one["UploadId"])["Parts"] for one in uploads]
        found["snapshot diff"] = cluster.ozone("sh snapshot diff /s3v/plain first second")
        found["open files"] = "open-file" in cluster.ozone("admin om list-open-files")
    # The cluster of release 0.1.0 lacks this bucket.
    if "posix" in found["buckets"]:
        found |= inventory_of_layout_2(cluster)
    if (cluster.data / f"{USER}-admin").exists():
        found |= inventory_of_certificates(cluster)
    return json.loads(json.dumps(found, default=str))


def inventory_of_layout_2(cluster: Cluster) -> dict[str, Any]:
    found = {"encryption mixed": without_transport(cluster.s3.get_bucket_encryption(Bucket="mixed"))}
    for path in ("posix/shared", "posix/shared/log", "secret/log"):
        for operation in ("GETFILESTATUS", "GETACLSTATUS", "GETXATTRS"):
            found[f"{operation} {path}"] = cluster.webhdfs(f"/projects/{path}", operation)
    for key in ("single", "rewritten"):
        found[f"replication mixed/{key}"] = cluster.json(f"sh key info /s3v/mixed/{key}")["replicationConfig"]
    found["statistics posix"] = cluster.admin_api("/usage?volume=projects&bucket=posix")
    return found


def inventory_of_certificates(cluster: Cluster) -> dict[str, Any]:
    """Authenticates with the stored certificate of USER."""
    with tempfile.TemporaryDirectory() as directory:
        # The servers' user may own the original.
        admin = f"--certificates {shutil.copytree(cluster.data / f'{USER}-admin', Path(directory) / 'admin')}"
        found = {f"certificate {name}": cluster.json(f"admin cert info {name} {admin}") for name in (USER, "revoked")}
        return found | {"roots": cluster.ozone(f"admin cert ca {admin}")}


def write_inventory(cluster: Cluster, name: str) -> None:
    Path(f"{name}.json").write_text(json.dumps(inventory(cluster), indent=1) + "\n")


def assert_contains(actual: Any, expected: Any, path: str) -> None:
    """Compares two JSON values; `actual` may have additional fields."""
    # Once the upgrade is finalized, two older objects of this bucket are encrypted, which adds a tag to each.
    if path.endswith("usage mixed > usedBytes"):
        assert 0 <= actual - expected <= 4 * 16, f"{path}: {actual!r} instead of {expected!r}"
    elif path.endswith("usage mixed > conversion"):
        steady = {name: value for name, value in expected.items() if name not in ("done", "left", "counting")}
        assert_contains(actual, steady, f"{path} apart from the encryption")
    elif isinstance(expected, dict):
        for name, value in expected.items():
            assert name in actual, f"{path}: `{name}` is missing"
            assert_contains(actual[name], value, f"{path} > {name}")
    elif isinstance(expected, list) and len(actual) == len(expected):
        for index, (one, other) in enumerate(zip(actual, expected, strict=True)):
            assert_contains(one, other, f"{path} > {index}")
    elif path.endswith("posix/shared > FileStatus > childrenNum"):
        assert actual == 1, f"{path}: {actual!r}, where the release reported an unknown count"
    elif path == "inventory > roots" and actual != expected:
        https_root, end, stored = actual.partition("-----END CERTIFICATE-----\n")
        assert https_root and end and stored == expected, f"{path}: {actual!r} is not an HTTPS root and {expected!r}"
    else:
        assert actual == expected, f"{path}: {actual!r} instead of {expected!r}"


def make(program: str, name: str) -> None:
    """Runs in private namespaces, so that the stored paths and names are not this machine's and all ports are free."""
    for line in ("mount -t tmpfs fixture /mnt", "hostname fixture", "ip link set lo up"):
        subprocess.run(line.split(), check=True)
    data = Path("/mnt/ozone")
    data.mkdir()
    store(program, name, data)
    shutil.rmtree(data)
    create_authority(program, data / CERTIFICATES)
    store(program, f"{name}-certificates", data)


def create_authority(program: str, certificates: Path) -> None:
    """Writes an SCM's seed. The root of a bootstrap secret is valid until 2125, but any other only for ten years."""
    host = Path("/mnt/host")
    host.mkdir()
    write_private(host / "secret", test_key("bootstrap secret").hex())
    (host / "ozone.toml").write_text(f"[cluster]\nmanagers = ['127.0.0.1']\nbind = '127.0.0.1'\ndata = '{host}/data'\n")
    config = f"--config={host}/ozone.toml"
    with subprocess.Popen([program, "server", config, f"--bootstrap-secret-file={host}/secret"]) as server:
        try:
            health = [program, "health", config]
            wait_for("the host is ready", lambda: subprocess.run(health, capture_output=True).returncode == 0)
        finally:
            server.terminate()
    (certificates / "scm").mkdir(0o700, parents=True)
    shutil.copy(host / "data/certificates/scm/trust", certificates / "scm")


def store(program: str, name: str, data: Path) -> None:
    (data / "OZONE-DEV").write_text("ozone-dev 1\n")
    write_keys(data)
    settings = [f"om.admins=['{USER}']", f"scm.admins=['{USER}']", f"s3.kms=file:{data}/kms.keys", "scm.pack_after=0s"]
    if has_certificates := (data / CERTIFICATES).exists():
        settings += [f"scm.{kind}certificate_lifetime={LIFETIME}" for kind in ("", "admin_")]
        settings += ["fs.simple_auth_networks=127.0.0.0/8"]
    flags = [f"--set={setting}" for setting in settings]
    subprocess.run([program, "dev", "--detach", f"--data={data}", "--datanodes=5", *flags], check=True)
    writer = None
    try:
        cluster = Cluster(program, data)
        cluster.ozone("admin upgrade finalize --yes")
        fill_layout_2(cluster)
        if has_certificates:
            fill_certificates(cluster)
            # A backup does not compress, and that of the full cluster would exceed the repository's limit for a file.
            back_up(cluster, name.removesuffix("-certificates") + "-backup")
        fill(cluster)
        gateway = cluster.environment["OZONE_HDFS_URI"].removeprefix("hdfs://")
        writer = subprocess.Popen(
            [ROOT / "scripts/hadoop-client.sh", "Puppet", gateway],
            env=os.environ | {"HADOOP_USER_NAME": USER},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert writer.stdin and writer.stdout
        for step in ("create /open-file", "write 3000", "hsync", "write 2000", "hsync"):
            print(step, file=writer.stdin, flush=True)
            assert (response := writer.stdout.readline()).strip().isdigit(), f"{step}: {response}"
        # These deletes are still queued when the cluster is killed.
        for bucket in ("single", "coded"):
            cluster.put(bucket, "pending", 2 * MIB)
            cluster.s3.delete_object(Bucket=bucket, Key="pending")
        write_inventory(cluster, name)
    finally:
        for line in (data / "pids").read_text().splitlines():
            os.kill(int(line.split()[1]), signal.SIGKILL)
        if writer:
            writer.kill()
    wait_for("the cluster has ended", lambda: subprocess.run(["flock", "-n", data / "lock", "true"]).returncode == 0)
    archive(data, name)


def archive(data: Path, name: str, *files: str) -> None:
    """Writes NAME.tar.xz with the directories of a stopped cluster, and with the given files beside them."""
    directories = sorted(path.name for path in data.iterdir() if path.is_dir() and path.name != "log")
    # `reserve` files only hold space, and RocksDB's LOG files are diagnostics.
    options = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--exclude=reserve", "--exclude=LOG*"]
    members = ["-C", str(data), "OZONE-DEV", *files, *directories]
    subprocess.run(["tar", "-cf", f"{name}.tar.xz", "-I", "xz -9", *options, *members], check=True)


def unpack(name: str, data: Path) -> None:
    data.mkdir()
    subprocess.run(["tar", "-xf", f"{name}.tar.xz", "--no-same-owner", "-C", data], check=True)
    write_keys(data)


def change(cluster: Cluster, expected: dict[str, Any]) -> None:
    upload = OPEN_UPLOAD | {"UploadId": expected["uploads"][0]["UploadId"]}
    cluster.upload_part(upload, 2, 1000)
    cluster.complete(upload)
    cluster.ozone("admin om lease recover --path /s3v/hdfs/open-file")
    for bucket in WRITABLE:
        for name, size in SIZES.items():
            cluster.put(bucket, f"new/{name}", size)
            cluster.s3.delete_object(Bucket=bucket, Key=f"data/{name}")
    for version in expected["versions locked"]["Versions"]:
        try:
            cluster.s3.delete_object(Bucket="locked", Key=version["Key"], VersionId=version["VersionId"])
        except ClientError as error:
            assert error.response["Error"]["Code"] == "AccessDenied", error
        else:
            raise AssertionError(f"the locked version of `{version['Key']}` was deleted")


def recheck(cluster: Cluster, expected: dict[str, Any], release: str) -> None:
    parts = content("upload/open part 1", 5 * MIB) + content("upload/open part 2", 1000)
    assert cluster.get("plain", "upload/open") == parts
    actual = inventory(cluster)
    for bucket in WRITABLE:
        for name, size in SIZES.items():
            assert cluster.get(bucket, f"new/{name}") == content(f"{bucket}/new/{name}", size), f"{bucket}/new/{name}"
            assert f"data/{name}" not in actual[f"keys {bucket}/"], f"{bucket}/data/{name} was not deleted"
            del expected[f"object {bucket}/data/{name} "]
        del expected[f"keys {bucket}/"], expected[f"usage {bucket}"]
    # From release 0.2.0 on, a sync leaves the modification time to the close, which is the lease recovery here.
    if release not in ("d36e603", "c9a61cb1"):
        recovered = "object hdfs/open-file "
        assert actual[recovered]["LastModified"] > expected[recovered].pop("LastModified"), actual[recovered]
    assert_contains(actual, expected | {"uploads": [], "uploads' parts": [], "open files": False}, "inventory")


def main(verb: str, first: str, second: str) -> None:
    if verb == "make":
        # Hadoop's client is installed first, because the namespaces have no network.
        subprocess.run([ROOT / "scripts/hadoop-client.sh", "-version"], check=True)
        namespaces = ["unshare", "--user", "--map-root-user", "--mount", "--uts", "--net"]
        subprocess.run([*namespaces, sys.executable, __file__, "make-here", first, second], check=True)
    elif verb == "make-here":
        make(first, second)
    elif verb == "unpack":
        unpack(first, Path(second))
    else:
        cluster = Cluster(os.environ["OZONE_PROGRAM"], Path(second))
        expected = json.loads(Path(f"{first}.json").read_text())
        if verb == "check":
            assert_contains(inventory(cluster), expected, "inventory")
        elif verb == "change":
            change(cluster, expected)
        else:
            recheck(cluster, expected, Path(first).name)


if __name__ == "__main__":
    main(*sys.argv[1:])
