"""Restores single tables with `ozone iceberg restore`, and queries them with PyIceberg."""

import json
import os
import pty
import shlex
import subprocess

import pyarrow
import pytest
from pyiceberg import exceptions

from harness.program import assert_failed, attempt, output, program
from harness.wait import TIMEOUT

ROWS = pyarrow.table({"id": [1, 2, 3]})


def ids(catalog, name):
    return sorted(catalog.load_table(name).scan().to_arrow()["id"].to_pylist())


def prepare(lake, namespace, **options):
    """Creates the tables `t` and `other` in a namespace, and a snapshot with the namespace's name."""
    catalog = lake.catalog()
    catalog.create_namespace(namespace, {"team": "shop"})
    catalog.create_table(f"{namespace}.t", ROWS.schema, **options).append(ROWS)
    catalog.create_table(f"{namespace}.other", ROWS.schema).append(ROWS)
    lake.cluster.ozone("sh", "snapshot", "create", "/s3v/lake", namespace)
    return catalog


def alice_variables(lake):
    variables = {name: lake.cluster.environment[name] for name in ("OZONE_OM_ADDRESS", "OZONE_CA_FILE")}
    keys = {"AWS_ACCESS_KEY_ID": lake.alice.access_key, "AWS_SECRET_ACCESS_KEY": lake.alice.secret_key}
    return variables | keys | {"HOME": str(lake.cluster.directory)}


def as_alice(lake, *arguments):
    return attempt([program(), *arguments], alice_variables(lake))


def restore(lake, table, snapshot, *options):
    return as_alice(lake, "iceberg", "restore", "lake", table, "--from", snapshot, *options)


def undo(lake, restored):
    output(as_alice(lake, *shlex.split(output(restored).splitlines()[-1])[1:]))


def test_expired_rows_return_and_other_tables_stay(lake):
    catalog = prepare(lake, "expired", properties={"write.data.path": "s3://lake/elsewhere"})
    table = catalog.load_table("expired.t")
    [first], files = table.snapshots(), [task.file.file_path for task in table.scan().plan_files()]
    table.delete("id > 1")
    table.maintenance.expire_snapshots().by_id(first.snapshot_id).commit()
    # PyIceberg leaves the files of an expired snapshot, which Spark deletes.
    for url in [first.manifest_list, *files]:
        table.io.delete(url)
    catalog.load_table("expired.other").append(ROWS)
    assert "replace  ./.ozone-catalog/expired/t.json" in output(restore(lake, "expired.t", "expired", "--dry-run"))
    assert ids(catalog, "expired.t") == [1]

    restored = restore(lake, "expired.t", "expired")
    assert (ids(catalog, "expired.t"), len(ids(catalog, "expired.other"))) == ([1, 2, 3], 6), restored
    undo(lake, restored)
    assert ids(catalog, "expired.t") == [1]


def test_a_purged_table_returns_with_its_namespace(lake):
    catalog = prepare(lake, "purged.inner")
    for name in catalog.list_tables("purged.inner"):
        catalog.purge_table(name)
    catalog.drop_namespace("purged.inner")
    catalog.drop_namespace("purged")
    result = json.loads(lake.cluster.ozone("iceberg", "restore", "lake", "purged.inner.t", "--as-of=now", "--json"))
    assert (result["state"], result["snapshot"]) == ("DONE", "purged.inner")
    assert catalog.list_tables("purged.inner") == [("purged", "inner", "t")]
    assert catalog.load_namespace_properties("purged.inner") == {"team": "shop", "location": "s3://lake/purged/inner"}

    # An admin has restored the table, and its owner can still change it and purge it.
    catalog.load_table("purged.inner.t").append(ROWS)
    assert ids(catalog, "purged.inner.t") == [1, 1, 2, 2, 3, 3]
    catalog.purge_table("purged.inner.t")
    output(restore(lake, "purged.inner.t", "purged.inner"))
    assert ids(catalog, "purged.inner.t") == [1, 2, 3]


@pytest.mark.parametrize("name", ["t", "renamed"])
def test_a_renamed_table_ends_with_one_name(lake, name):
    namespace = f"as_{name}"
    catalog = prepare(lake, namespace)
    catalog.rename_table(f"{namespace}.t", f"{namespace}.renamed").delete("id > 1")
    output(restore(lake, f"{namespace}.{name}", namespace, "--dry-run"))
    assert ids(catalog, f"{namespace}.renamed") == [1]

    restored = restore(lake, f"{namespace}.{name}", namespace)
    assert ids(catalog, f"{namespace}.{name}") == [1, 2, 3], restored
    assert {table for _, table in catalog.list_tables(namespace)} == {name, "other"}
    undo(lake, restored)
    assert {table for _, table in catalog.list_tables(namespace)} == {name, "other"}
    assert ids(catalog, f"{namespace}.{name}") == [1]


def test_another_table_loses_its_name_only_after_confirmation(lake):
    catalog = prepare(lake, "taken")
    catalog.rename_table("taken.t", "taken.aside")
    catalog.create_table("taken.t", ROWS.schema).append(ROWS.slice(2))
    assert_failed(restore(lake, "taken.t", "taken", "--yes"), "is now called taken.aside")
    catalog.purge_table("taken.aside")
    assert_failed(restore(lake, "taken.t", "taken"), "taken.t is now another table")
    assert ids(catalog, "taken.t") == [3]

    restored = restore(lake, "taken.t", "taken", "--yes")
    assert ids(catalog, "taken.t") == [1, 2, 3], restored
    undo(lake, restored)
    assert ids(catalog, "taken.t") == [3]


def confirm_after(lake, table, snapshot, change):
    """Restores a table at a terminal, and calls `change` while the command waits for the answer."""
    keyboard, terminal = pty.openpty()
    command = [program(), "iceberg", "restore", "lake", table, "--from", snapshot]
    streams = {"stdin": terminal, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with open(keyboard, "wb", 0) as keys, subprocess.Popen(command, env=alice_variables(lake), **streams) as process:
        os.close(terminal)
        question = b""
        while b"Type `yes`" not in question:
            question += (read := process.stdout.read1())
            assert read, question
        try:
            change()
        finally:
            keys.write(b"yes\n")
        return process.communicate(timeout=TIMEOUT)[0].decode(), process.returncode


def test_a_table_is_confirmed_as_a_whole(lake):
    catalog = prepare(lake, "asked")
    table = catalog.load_table("asked.t")
    files = [task.file.file_path for task in table.scan().plan_files()]
    table.delete("id > 1")
    text, code = confirm_after(lake, "asked.t", "asked", lambda: table.append(ROWS.slice(2)))
    assert code == 1 and "has changed since the dry run" in text, text
    assert ids(catalog, "asked.t") == [1, 3]

    # The restore would skip a file that is removed as an orphan during the question, so the pointer must stay.
    text, code = confirm_after(lake, "asked.t", "asked", lambda: [table.io.delete(url) for url in files])
    assert code == 1 and "nothing was restored" in text and "it was changed after the dry run" in text, text
    assert ids(catalog, "asked.t") == [1, 3]

    other = catalog.load_table("asked.other")
    text, code = confirm_after(lake, "asked.t", "asked", lambda: other.append(ROWS))
    assert (code, ids(catalog, "asked.t")) == (0, [1, 2, 3]), text


def test_a_table_is_renamed_back_only_as_confirmed(lake):
    catalog = prepare(lake, "moved")
    table = catalog.rename_table("moved.t", "moved.new")
    files = [task.file.file_path for task in table.scan().plan_files()]
    table.delete("id > 1")
    text, code = confirm_after(lake, "moved.t", "moved", lambda: [table.io.delete(url) for url in files])
    assert code == 1 and "it was changed after the dry run" in text, text
    assert (ids(catalog, "moved.new"), catalog.table_exists("moved.t")) == ([1], False)

    text, code = confirm_after(lake, "moved.t", "moved", lambda: None)
    assert (code, ids(catalog, "moved.t"), catalog.table_exists("moved.new")) == (0, [1, 2, 3], False), text


def test_a_dropped_view_returns(lake):
    catalog = prepare(lake, "views")
    query = {"type": "sql", "sql": "SELECT 1 AS id", "dialect": "spark"}
    version = {"version-id": 1, "schema-id": 0, "timestamp-ms": 1, "summary": {}, "default-namespace": ["views"]}
    schema = {"type": "struct", "schema-id": 0, "fields": [{"id": 1, "name": "id", "type": "int", "required": False}]}
    view = {"name": "v", "schema": schema, "view-version": version | {"representations": [query]}, "properties": {}}
    url = f"{lake.uri}/v1/lake/namespaces/views/views"
    catalog._session.post(url, json=view).raise_for_status()
    lake.cluster.ozone("sh", "snapshot", "create", "/s3v/lake", "with-view")
    catalog.drop_view("views.v")
    output(restore(lake, "views.v", "with-view"))
    assert catalog._session.get(f"{url}/v").json()["metadata"]["versions"][0]["representations"] == [query]


def test_bad_names_and_pointers_change_nothing(lake):
    catalog = prepare(lake, "refused")
    catalog.create_table("refused.later", ROWS.schema)
    for name, code, cause in [
        ("t", 2, "expected NAMESPACE.TABLE"),
        ("refused.typo", 3, "has no table or view refused.typo"),
        ("refused.later", 3, "has no table or view refused.later"),
    ]:
        result = restore(lake, name, "refused")
        assert_failed(result, cause)
        assert result.returncode == code
    assert_failed(restore(lake, "refused.t", "typo"), "SNAPSHOT_NOT_FOUND")
    too_early = as_alice(lake, "iceberg", "restore", "lake", "refused.t", "--as-of=2020-01-01 UTC")
    assert_failed(too_early, "as of 2020-01-01 00:00:00 +00:00 (UTC)")

    key = ".ozone-catalog/refused/t.json"
    pointer = json.load(lake.s3.get_object(Bucket="lake", Key=key)["Body"])
    lake.s3.put_object(Bucket="lake", Key=key, Body=json.dumps(pointer | {"locations": ["s3://other/t"]}))
    lake.cluster.ozone("sh", "snapshot", "create", "/s3v/lake", "outside")
    lake.s3.put_object(Bucket="lake", Key=key, Body=b"damaged")
    assert_failed(restore(lake, "refused.t", "outside"), "is not below s3://lake/")
    with pytest.raises(exceptions.BadRequestError, match="damaged"):
        catalog.load_table("refused.t")
    output(restore(lake, "refused.t", "refused"))
    assert ids(catalog, "refused.t") == [1, 2, 3]
