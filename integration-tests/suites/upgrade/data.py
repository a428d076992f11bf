"""The data that the tests write and check in each state of an upgrade."""

import json
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from copy import deepcopy
from random import Random

import hdfs_native
import pyarrow
import pytest
from botocore.exceptions import ClientError
from pyiceberg.catalog.rest import RestCatalog

from harness import SEED
from harness.load import Gateways
from harness.objects import Objects
from harness.package import MANAGERS, PackagedHost
from harness.wait import wait_for
from suites.s3_import.histories import observe
from suites.site_replication import models

# A small object, a partial stripe, and more than one stripe.
CODED_SIZES = [30_000, 1_500_000, 2_500_000]
CONVERSIONS = {"xor-2-1-1024k": ("EC", 3), "TWO": ("RATIS", 2), "THREE": ("RATIS", 3)}
TABLE = "sales.orders"


def use_table(address: str, keys, row: int | None = None) -> list[int]:
    """Appends a row to the Iceberg table if one is given, and returns all rows."""
    endpoint = f"http://{address}:9878"
    # Without HTTPS, the catalog accepts only signatures.
    options = {"rest.sigv4-enabled": "true", "rest.signing-region": "us-east-1", "client.region": "us-east-1"}
    options |= {"client.access-key-id": keys["AWS_ACCESS_KEY_ID"], "s3.endpoint": endpoint}
    options |= {"client.secret-access-key": keys["AWS_SECRET_ACCESS_KEY"]}
    catalog = RestCatalog("o3", uri=f"{endpoint}/_iceberg", warehouse="lake", **options)
    rows = pyarrow.table({"number": [row]})
    if row == 1:
        catalog.create_namespace("sales")
        catalog.create_table(TABLE, rows.schema)
    if row:
        catalog.load_table(TABLE).append(rows)
    return sorted(catalog.load_table(TABLE).scan().to_arrow()["number"].to_pylist())


class Data:
    """Objects, files, accounts and a table, which all hosts' gateways write and read.

    Each write stores its number with the features that have no model.
    """

    def __init__(self, hosts: list[PackagedHost], keys, cleanup) -> None:
        self.hosts, self.s3, self.random = hosts, {host: host.s3(keys) for host in hosts}, Random(SEED)
        self.keys, self.number, self.suspended = keys, 0, {}
        # The threads of PyArrow would stay in the network of the first test that uses them.
        self._pyarrow = cleanup.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
        first = hosts[0]
        self.s3[first].create_bucket(Bucket=models.BUCKET)
        self.s3[first].put_bucket_versioning(Bucket=models.BUCKET, VersioningConfiguration={"Status": "Enabled"})
        self.versions, self.tree = models.Objects(self.random), models.Tree(self.random, {})
        first.run(f"iceberg create lake --user alice --endpoint http://{first.address}:9878")
        first.run("admin config set s3.storage_classes.STANDARD_IA RATIS/TWO")
        first.run("sh bucket create /s3v/coded --user alice --layout OBJECT_STORE --replication xor-2-1-1024k")
        first.run("sh bucket create /s3v/converted --user alice --layout OBJECT_STORE --replication THREE")
        first.run("sh bucket create /s3v/files --user alice --layout FSO --replication TWO")
        gateways = Gateways(list(self.s3.values()))
        self.coded, self.converted, self.files = (Objects(gateways, it) for it in ("coded", "converted", "files"))
        self.files.put("restored")
        self.in_snapshot = dict(self.files.stored)
        first.run("sh snapshot create /s3v/files old")

    def write_and_check(self) -> None:
        for host in self.hosts:
            self.number += 1
            admin = host if host.name in MANAGERS else self.hosts[0]
            self.write_objects(host)
            self.write_settings(host, admin)
            self.change_stored_objects(host, admin)
        self.check()

    def write_objects(self, host: PackagedHost) -> None:
        hdfs, endpoint = hdfs_native.Client(f"hdfs://{host.address}:8020"), f"http://{host.address}:9878"
        for _ in range(4):
            self.tree.write(hdfs)
        for _ in range(2):
            self.versions.write(self.s3[host])
        self.coded.put(f"key{self.random.randrange(8)}", self.random.choice(CODED_SIZES))
        self._pyarrow.submit(use_table, host.address, self.keys, self.number).result()
        source = {name.replace("AWS", "SOURCE"): value for name, value in self.keys.items()}
        host.run(f"s3 import {endpoint}/{models.BUCKET} imported --endpoint {endpoint}", **self.keys, **source)
        if self.number == 1:
            # The changelog's step for a bucket that the import of 0.3.0 has created.
            grant = {"Effect": "Allow", "Principal": {"AWS": "alice"}, "Resource": "arn:aws:s3:::imported/*"}
            grant["Action"] = ["s3:ReplicateObject", "s3:ReplicateDelete"]
            self.s3[host].put_bucket_policy(Bucket="imported", Policy=json.dumps({"Statement": [grant]}))

    def write_settings(self, host: PackagedHost, admin: PackagedHost) -> None:
        number = self.number
        admin.run(f"admin config set om.multipart_upload_ttl {number}d")
        admin.run(f"sh snapshot schedule set /s3v/files --weekly {number}")
        self.suspended[number] = admin.access_key(f"user{number}")
        admin.run(f"s3 accesskey create -u user{number} --expires-in 1d")
        admin.run(f"s3 user suspend user{number}")
        self.s3[host].put_bucket_lifecycle_configuration(Bucket="coded", LifecycleConfiguration=self.lifecycle())

    def change_stored_objects(self, host: PackagedHost, admin: PackagedHost) -> None:
        """Converts, rewrites and restores objects."""

        def replicas(path: str) -> int:
            return admin.json(f"sh key info /s3v/{path}")["replicationConfig"]["requiredNodes"]

        key = f"key{self.number % 3}"
        self.converted.put(key, self.random.choice(CODED_SIZES))
        replication = self.random.choice(list(CONVERSIONS))
        admin.run(f"sh bucket convert /s3v/converted --replication {replication} --copy-retained --wait --yes")
        found = [key["replicationConfig"] for key in admin.json("sh key list /s3v/converted")]
        assert {(it["replicationType"], it["requiredNodes"]) for it in found} == {CONVERSIONS[replication]}

        assert replicas(f"coded/{self.coded.put('infrequent', StorageClass='STANDARD_IA')}") == 2
        assert replicas(path := f"files/{self.files.put(key)}") == 2
        hdfs_native.Client(f"hdfs://{host.address}:8020").set_replication(f"/.reserved/volumes/s3v/{path}", 3)
        wait_for("setReplication takes effect", lambda: replicas(path), expected=3)

        self.files.put("restored")
        admin.run("sh snapshot restore /s3v/files/restored --from old --yes")
        self.files.stored |= self.in_snapshot

    def lifecycle(self):
        transition = {"Days": 30 + self.number, "StorageClass": "STANDARD_IA"}
        rule = {"ID": "cool", "Status": "Enabled", "Filter": {"Prefix": "key"}, "Transitions": [transition]}
        return {"Rules": [rule]}

    def check(self) -> None:
        self.coded.check()
        for objects in (self.converted, self.files):
            objects.check()
            objects.check_listing()
        assert observe(self.s3[self.hosts[0]], "imported") == observe(self.s3[self.hosts[-1]], models.BUCKET)
        settings = {it["name"]: it["value"] for it in self.hosts[0].json("admin config list")["settings"]}
        assert settings["om.multipart_upload_ttl"] == f'"{self.number}d"', settings
        for host, s3 in self.s3.items():
            self.versions.check(s3)
            assert models.read_tree(hdfs_native.Client(f"hdfs://{host.address}:8020")) == self.tree.entries, host.name
            assert s3.get_bucket_lifecycle_configuration(Bucket="coded")["Rules"] == self.lifecycle()["Rules"]
            assert self._pyarrow.submit(use_table, host.address, self.keys).result() == list(self.suspended)
            for keys in (self.suspended[1], self.suspended[self.number]):
                with pytest.raises(ClientError, match="suspended"):
                    host.s3(keys).list_buckets()

    def save(self):
        """Returns a copy of the models, to which `revert` goes back."""
        stored = [it.stored for it in (self.coded, self.converted, self.files)]
        return deepcopy((self.versions, self.tree, self.number, self.suspended, stored))

    def revert(self, saved) -> None:
        self.versions, self.tree, self.number, self.suspended, stored = deepcopy(saved)
        self.coded.stored, self.converted.stored, self.files.stored = stored
