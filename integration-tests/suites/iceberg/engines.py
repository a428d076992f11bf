"""Installs the engines, and starts each with the settings that `ozone iceberg create` prints for it.

An engine reaches the gateway over HTTPS as alice. Beyond those settings, it gets only the gateway's certificate and
the options that make it run in one process.
"""

import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import requests

from harness.daemon import daemon, free_ports
from harness.hadoop import class_path, java_21, require_jdk
from harness.paths import CLIENTS
from harness.program import ENVIRONMENT, run
from harness.tools import install

SHELL = CLIENTS / "iceberg/shell.py"


class Engine:
    """A subclass installs its engine when it is created, and has the context manager `_start`."""

    @property
    def name(self):
        return type(self).__name__.lower()

    @contextmanager
    def start(self, lake, parent):
        """Yields a function that runs a statement, which must succeed, and returns its rows."""
        (directory := parent / self.name).mkdir()
        endpoint, ca_file = (lake.cluster.environment[name] for name in ("OZONE_S3_TLS_ENDPOINT", "AWS_CA_BUNDLE"))
        with self._start(lake.settings(f"--endpoint={endpoint}")[self.name], ca_file, directory) as execute:
            yield execute


def java_options(ca_file, directory):
    store = directory / "trusted"
    run(["keytool", "-importcert", "-noprompt", "-file", ca_file, "-keystore", store, "-storepass", "public"])
    trust = [f"-Djavax.net.ssl.trustStore={store}", "-Djavax.net.ssl.trustStorePassword=public"]
    return ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Djava.io.tmpdir={directory}", *trust]


@contextmanager
def shell(command, directory, variables, setup=""):
    """Runs a program that responds to each statement with a line of JSON, and gives it the statements of `setup`."""
    environment = ENVIRONMENT | {"HOME": str(directory), "TMPDIR": str(directory)} | variables
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        (directory / "engine.log").open("w") as log,
        subprocess.Popen(command, env=environment, cwd=directory, stderr=log, **pipes) as process,
    ):

        def execute(statement):
            print(statement.replace("\n", " "), file=process.stdin, flush=True)
            response = json.loads(process.stdout.readline() or '{"error": "the engine has exited"}')
            assert "error" not in response, f"{statement}: {response['error']}"
            return response["rows"]

        try:
            for statement in setup.split(";")[:-1]:
                execute(statement)
            yield execute
        finally:
            process.kill()


class Spark(Engine):
    def __init__(self):
        self.python = install("Spark", "scripts/clients.sh spark/4.0.txt") + "/python3"
        self.java_home = java_21()
        self.jars = class_path("iceberg/spark")

    def _start(self, settings, ca_file, directory):
        local = {
            "spark.master": "local[2]",
            "spark.ui.enabled": "false",
            "spark.sql.shuffle.partitions": "2",
            "spark.driver.extraClassPath": self.jars,
            "spark.driver.extraJavaOptions": " ".join(java_options(ca_file, directory)),
        }
        (directory / "spark-defaults.conf").write_text("\n".join([settings, *map(" ".join, local.items())]))
        variables = {"SPARK_CONF_DIR": str(directory), "SPARK_LOCAL_IP": "127.0.0.1", "PYSPARK_PYTHON": self.python}
        return shell([self.python, SHELL, self.name], directory, variables | {"JAVA_HOME": str(self.java_home)})


class Trino(Engine):
    def __init__(self):
        require_jdk()
        self.home = Path(install("Trino", "integration-tests/clients/iceberg/trino/install.sh"))

    @contextmanager
    def _start(self, settings, ca_file, directory):
        (port,) = free_ports(1)
        url = f"http://127.0.0.1:{port}"
        (directory / "catalog").mkdir()
        (directory / "catalog/o3.properties").write_text(settings)
        local = {
            "node.environment": "test",
            "node.internal-address": "127.0.0.1",
            "node.bind-ip": "127.0.0.1",
            "http-server.http.port": port,
            "http-server.log.enabled": "false",
            "discovery.uri": url,
            "plugin.dir": self.home / "plugin",
            "catalog.config-dir": directory / "catalog",
        }
        (config := directory / "config.properties").write_text("".join(f"{k}={v}\n" for k, v in local.items()))
        options = [*java_options(ca_file, directory), "-Xmx2g", "--add-modules=jdk.incubator.vector"]
        server = ["-cp", f"{self.home}/lib/*", f"-Dconfig={config}", "io.trino.server.TrinoServer"]
        log = directory / "engine.log"
        session = {"X-Trino-User": "alice", "X-Trino-Session": "o3.expire_snapshots_min_retention=0s"}

        def execute(statement):
            page = requests.post(f"{url}/v1/statement", statement, headers=session).json()
            rows = []
            while "nextUri" in page:
                page = requests.get(page["nextUri"]).json()
                rows += page.get("data", [])
            assert "error" not in page, f"{statement}: {json.dumps(page['error'], indent=1)}"
            return rows

        with daemon(["java", *options, *server], log, lambda: "SERVER STARTED" in log.read_text()):
            yield execute


class Flink(Engine):
    def __init__(self):
        self.jars = class_path("iceberg/flink")

    def _start(self, settings, ca_file, directory):
        command = ["java", *java_options(ca_file, directory), "-cp", self.jars, CLIENTS / "iceberg/flink/Shell.java"]
        return shell(command, directory, {}, settings)


class PyIceberg(Engine):
    def _start(self, settings, ca_file, directory):
        (directory / ".pyiceberg.yaml").write_text(settings)
        variables = {"SSL_CERT_FILE": ca_file, "REQUESTS_CA_BUNDLE": ca_file}
        return shell([sys.executable, SHELL, self.name], directory, variables)


class DuckDB(Engine):
    def _start(self, settings, ca_file, directory):
        return shell([sys.executable, SHELL, self.name], directory, {"SSL_CERT_FILE": ca_file}, settings)


class ClickHouse(Engine):
    def __init__(self):
        self.python = install("ClickHouse", "scripts/clients.sh iceberg/clickhouse/requirements.txt") + "/python3"

    def _start(self, settings, ca_file, directory):
        return shell([self.python, SHELL, self.name], directory, {"SSL_CERT_FILE": ca_file}, settings)


ENGINES = [Spark, Trino, Flink, PyIceberg, DuckDB, ClickHouse]
