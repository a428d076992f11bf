"""Spark writes tables that PyIceberg and DuckDB read. All use the settings that `ozone iceberg create` prints."""

import importlib.resources

import duckdb
import pytest

from harness.hadoop import class_path
from harness.program import run
from harness.tools import install

pytestmark = pytest.mark.soak

STATEMENTS = """
CREATE NAMESPACE o3.shop;
CREATE TABLE o3.shop.new USING iceberg PARTITIONED BY (part) AS SELECT id, id % 3 AS part FROM range(1000);
DELETE FROM o3.shop.new WHERE id >= 100;
ALTER TABLE o3.shop.new RENAME TO shop.orders;
CALL o3.system.expire_snapshots('shop.orders', TIMESTAMP '2200-01-01');
CREATE TABLE o3.shop.v3 TBLPROPERTIES ('format-version' = 3) AS SELECT id FROM o3.shop.orders;
CREATE VIEW o3.shop.total AS SELECT sum(id) AS total FROM o3.shop.v3;
SELECT * FROM o3.shop.total;
"""


@pytest.fixture(scope="session")
def spark() -> tuple[str, str]:
    """The directory of Spark's programs, and the class path of Iceberg's runtime."""
    return install("Spark", "scripts/clients.sh spark/requirements.txt"), class_path("iceberg/spark")


def test_three_engines_share_a_table(spark, lake, directory):
    endpoint, ca_file = (lake.cluster.environment[name] for name in ("OZONE_S3_TLS_ENDPOINT", "AWS_CA_BUNDLE"))
    settings = lake.settings(f"--endpoint={endpoint}")
    programs, jars = spark
    store, properties = directory / "trusted", directory / "spark.conf"
    run(["keytool", "-importcert", "-noprompt", "-file", ca_file, "-keystore", store, "-storepass", "public"])
    properties.write_text(f"{settings['spark']}\nspark.ui.enabled false\nspark.sql.catalogImplementation in-memory")
    java = f"-XX:TieredStopAtLevel=1 -Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=public"
    options = ["--properties-file", properties, "--driver-class-path", jars, "--driver-java-options", java]
    variables = {"PYSPARK_PYTHON": f"{programs}/python3", "SPARK_LOCAL_IP": "127.0.0.1"}
    command = [f"{programs}/spark-sql", "--master", "local[2]", *options, "-e", STATEMENTS]
    assert run(command, variables, cwd=directory, timeout=600).split()[-1] == "4950"

    table = lake.catalog().load_table("shop.orders")
    assert (sorted(table.scan().to_arrow()["id"].to_pylist()), len(table.snapshots())) == ([*range(100)], 1)

    database = duckdb.connect(config={"extension_directory": str(directory), "autoinstall_known_extensions": False})
    for name in ("httpfs", "avro", "iceberg"):
        (extension,) = importlib.resources.files(f"duckdb_extension_{name}").rglob("*.duckdb_extension")
        database.execute(f"INSTALL '{extension}'; LOAD {name}")
    database.execute(f"SET ca_cert_file = '{ca_file}'; {settings['duckdb']}")
    database.execute("CREATE TABLE o3.shop.copy AS SELECT id FROM o3.shop.orders")
    for name in ("orders", "v3", "copy"):
        assert database.execute(f"SELECT sum(id) FROM o3.shop.{name}").fetchall() == [(4950,)]
