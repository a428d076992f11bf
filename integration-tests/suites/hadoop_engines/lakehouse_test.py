"""Delta and Hudi under Spark. Two users write one table at the same time, each from an application of their own."""

import json
import os

import pytest

from harness.hadoop import class_path, java_21
from harness.paths import CLIENTS
from harness.program import run, spawn
from harness.tools import install
from harness.wait import wait_for

pytestmark = pytest.mark.soak

USERS = ("alice", "bob")
ROUNDS = 3
SPARK = {
    "spark.ui.enabled": "false",
    "spark.driver.host": "127.0.0.1",
    "spark.sql.shuffle.partitions": 1,
    "spark.sql.warehouse.dir": "file:///nonexistent",
}
DELTA = {
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.databricks.delta.snapshotPartitions": 1,
    # Each checkpoint replaces the file `_last_checkpoint`.
    "spark.databricks.delta.properties.defaults.checkpointInterval": 3,
}
HUDI = {
    "spark.sql.extensions": "org.apache.spark.sql.hudi.HoodieSparkSessionExtension",
    "spark.serializer": "org.apache.spark.serializer.KryoSerializer",
}


def write_table(site, cleanup, table_format, properties, requirements, java):
    """Runs both writers. Returns a copy of the table, its rows, and the keys of the acknowledged contended writes."""
    spark = install("Spark", f"scripts/clients.sh spark/{requirements}")
    readers = install("the readers of Delta and Hudi", "scripts/clients.sh lakehouse/requirements.txt")
    directory, jars = site.cluster.directory, [site.jar, class_path(f"lakehouse/{table_format}")]
    site.mkdir("/tables", "alice", "700")
    acl = ",".join(f"{scope}user:{user}:rwx" for scope in ("", "default:") for user in USERS)
    site.cluster.ozone("fs", "-setfacl", "-m", acl, f"{site.bucket}/tables")

    command = [f"{spark}/spark-submit", "--master=local[1]", f"--driver-class-path={os.pathsep.join(map(str, jars))}"]
    command += [f"--conf={name}={value}" for name, value in (SPARK | properties).items()]
    command += [CLIENTS / "lakehouse/writer.py", table_format, f"{site.root}/tables/events", directory]
    variables = {"PATH": f"{spark}:{os.environ['PATH']}", "SPARK_LOCAL_IP": "127.0.0.1"} | java
    writers = {}
    for user, other in (USERS, reversed(USERS)):
        (directory / user).touch()
        writers[user] = spawn([*command, user, other], directory / f"{user}.log", site.login(user) | variables)
        cleanup.callback(writers[user].wait)
        cleanup.callback(writers[user].kill)

    def have_finished():
        for user, writer in writers.items():
            assert not writer.poll(), (directory / f"{user}.log").read_text()[-20_000:]
        return all(writer.returncode == 0 for writer in writers.values())

    wait_for("both writers have finished", have_finished, timeout=1800)
    assert site.owners("/tables") == set(USERS)
    table = site.download("/tables/events")
    rows = json.loads(run([f"{readers}/python3", CLIENTS / "lakehouse/reader.py", table_format, table]))
    acknowledged = [key for user in USERS for key in (directory / user).read_text().split()]
    return table, sorted(map(tuple, rows)), acknowledged


def test_delta_keeps_every_acknowledged_commit(site, cleanup):
    table, rows, increments = write_table(site, cleanup, "delta", DELTA, "requirements.txt", {})

    appended = [(f"{user}{number}", number) for user in USERS for number in range(ROUNDS)]
    assert rows == [*appended, ("counter", len(increments))]
    assert len(increments) == ROUNDS, "of two simultaneous updates of a row, one must win"
    commits = sorted(table.glob("_delta_log/0*.json"))
    assert [int(commit.stem) for commit in commits] == list(range(1 + len(appended) + len(increments)))
    assert json.loads((table / "_delta_log/_last_checkpoint").read_text())["version"] == 9


def test_hudi_keeps_every_acknowledged_commit(site, cleanup):
    table, rows, updated = write_table(site, cleanup, "hudi", HUDI, "4.0.txt", {"JAVA_HOME": str(java_21())})

    shared = [(key, int(key in updated)) for key in (f"{user}-shared" for user in USERS)]
    assert rows == sorted([*((user, ROUNDS - 1) for user in USERS), *shared])
    assert len(updated) == 1, "of two simultaneous updates of a file group, one must win"
    assert list(table.glob("shared/.*.log.*")), "the reader must have merged a log file"
