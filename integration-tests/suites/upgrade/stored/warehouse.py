"""An Iceberg warehouse, whose table has two snapshots and two schemas."""

import pyarrow
from pyiceberg.catalog.rest import RestCatalog

from .responses import Responses, objects
from .server import SECRET, USER, StoredServer

BUCKET, NAMESPACE = "lake", ("sales", "north east")
TABLE = (*NAMESPACE, "orders")


def connect(server: StoredServer) -> RestCatalog:
    return RestCatalog("o3", uri=f"{server.endpoint}/_iceberg", warehouse=BUCKET, credential=f"{USER}:{SECRET}")


def fill(server: StoredServer) -> None:
    server.run(f"iceberg create {BUCKET} --user {USER}", OZONE_S3_ENDPOINT=server.endpoint)
    catalog, rows = connect(server), pyarrow.table({"id": [1, 2]})
    catalog.create_namespace(NAMESPACE, {"owner": USER})
    catalog.create_table((*NAMESPACE, "draft"), rows.schema).append(rows)
    table = catalog.rename_table((*NAMESPACE, "draft"), TABLE)
    table.update_schema().rename_column("id", "number").commit()
    table.append(pyarrow.table({"number": [3]}))


def describe(server: StoredServer) -> Responses:
    catalog = connect(server)
    table = catalog.load_table(TABLE)
    scans = {str(it.snapshot_id): table.scan(snapshot_id=it.snapshot_id).to_arrow() for it in table.snapshots()}
    return {
        "namespaces": catalog.list_namespaces(NAMESPACE[:1]),
        "properties": catalog.load_namespace_properties(NAMESPACE),
        "tables": catalog.list_tables(NAMESPACE),
        "metadata": table.metadata_location,
        "rows": {snapshot: rows.sort_by(rows.column_names[0]).to_pydict() for snapshot, rows in scans.items()},
        "objects": objects(server, BUCKET),
    }


def resume(server: StoredServer) -> None:
    catalog = connect(server)
    catalog.load_table(TABLE).append(pyarrow.table({"number": [4]}))
    assert sorted(catalog.load_table(TABLE).scan().to_arrow()["number"].to_pylist()) == [1, 2, 3, 4]
