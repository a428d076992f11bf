"""Runs TPC-DS with Spark on O3 and on HDFS, and checks the answers against DuckDB's.

Both systems run on the same test hosts, which have limited links, and take turns with each query.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import duckdb  # type: ignore[import-not-found, unused-ignore]
import duckdb_extensions  # type: ignore[import-not-found, import-untyped, unused-ignore]
from pyspark.sql import SparkSession  # type: ignore[import-not-found, unused-ignore]

from .. import network
from ..answers import difference
from ..catalog import TPCDS
from ..errors import BenchmarkError
from ..machine import scratch
from ..processes import cpu_seconds
from ..recorder import Recorder
from ..results import Sample
from ..rounds import turn_order
from ..systems.cluster import Cluster
from ..testbed import Testbed
from .hadoop import ROOT

SYSTEMS, HOSTS = ("hdfs", "o3"), 3
WARM_UP_QUERIES, WARM_UP_ROWS = 3, 200_000


@dataclass(frozen=True)
class Query:
    """A query and its expected rows."""

    number: int
    text: str
    answer: list[Any]


def _generate(directory: Path, scale: float, numbers: Sequence[int]) -> list[Query]:
    """Writes one Parquet file per table, and answers the queries."""
    settings = {"extension_directory": str(directory / "extensions"), "autoinstall_known_extensions": "false"}
    with duckdb.connect(config={**settings, "temp_directory": str(directory / "spill")}) as database:
        duckdb_extensions.import_extension("tpcds", con=database)
        database.execute("load tpcds")
        database.execute("set default_null_order = 'nulls_first_on_asc_last_on_desc'")  # This is Spark's order.
        database.execute(f"call dsdgen(sf = {scale})")
        for (name,) in database.execute("select table_name from duckdb_tables()").fetchall():
            database.table(name).write_parquet(str(directory / f"{name}.parquet"))
        texts = dict(database.execute("select query_nr, query from tpcds_queries()").fetchall())
        return [Query(n, texts[n].strip().rstrip(";"), database.execute(texts[n]).fetchall()) for n in numbers]


def _start_spark(stack: ExitStack, directory: Path) -> Any:
    os.environ.update(SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable)
    settings = {
        "spark.master": "local[2]",
        "spark.driver.memory": "4g",
        "spark.driver.extraJavaOptions": "-XX:+UseParallelGC",  # On few cores, G1 takes time from the queries.
        "spark.driver.host": "127.0.0.1",
        "spark.local.dir": str(directory / "spark"),
        "spark.sql.warehouse.dir": str(directory / "warehouse"),
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.log.level": "ERROR",
        "spark.sql.shuffle.partitions": "4",
        "spark.sql.ansi.doubleQuotedIdentifiers": "true",
    }
    spark = SparkSession.builder.config(map=dict(settings)).getOrCreate()
    stack.callback(spark.stop)  # The JVM itself exits with this process.
    return spark


@dataclass
class _Meter:
    """Adds up the time, the servers' CPU time and the network bytes of several actions."""

    cluster: Cluster
    switch: network.Switch
    times: list[float] = field(default_factory=list)
    cpu_seconds: float = 0
    network_bytes: int = 0

    def run[T](self, action: Callable[[], T]) -> T:
        traffic = self.switch.traffic()
        start, cpu = time.monotonic(), cpu_seconds(self.cluster.pids)
        result = action()
        self.times.append(time.monotonic() - start)
        self.cpu_seconds += cpu_seconds(self.cluster.pids) - cpu
        self.network_bytes += self.switch.traffic().since(traffic)[0]
        return result

    def sample(self) -> Sample:
        return Sample(sum(self.times), server_cpu_seconds=self.cpu_seconds, network_bytes=self.network_bytes)


def _open(spark: Any, locations: dict[str, str]) -> Any:
    """Returns a new session that has a view of each table."""
    session = spark.newSession()
    for name, location in locations.items():
        session.read.parquet(location).createOrReplaceTempView(name)
    return session


def _load(spark: Any, files: dict[str, str], meters: dict[str, _Meter], recorder: Recorder) -> dict[str, Any]:
    """Copies the tables to the systems. Returns a session for each system that succeeded."""
    locations = {s: {name: f"{m.cluster.hdfs_uri}{ROOT}/{name}" for name in files} for s, m in meters.items()}
    # Neither system should pay for compiling the Parquet writer.
    spark.read.parquet(files["store_sales"]).limit(WARM_UP_ROWS).write.parquet(f"{files['store_sales']}.copy")
    for number, (name, file) in enumerate(files.items(), 1):
        rows = spark.read.parquet(file).coalesce(2)
        for system in turn_order(sorted(meters), number):
            meter = meters.pop(system)
            with recorder.expecting([system], TPCDS):
                meter.run(partial(rows.write.parquet, locations[system][name]))
                meters[system] = meter
    sessions = {}
    for system, meter in meters.items():
        recorder.add(system, [("tpcds-load", meter.sample())])
        with recorder.expecting([system], TPCDS):
            sessions[system] = _open(spark, locations[system])
    return sessions


def _collect(session: Any, query: Query) -> Any:
    return session.sql(query.text).collect()


def _check(query: Query, rows: Sequence[Any], local: Any, recorder: Recorder) -> None:
    """Fails unless the rows are DuckDB's answer or, if the engines disagree, Spark's answer from the local files."""
    if not difference(query.answer, rows):
        return
    if problem := difference(_collect(local, query), rows):
        raise BenchmarkError(f"query {query.number} has a wrong answer: {problem}"[:300])
    note = f"Spark and DuckDB disagree on query {query.number}, so Spark's answer from local files is the reference."
    if note not in recorder.results.notes:
        recorder.results.notes.append(note)


def run(testbed: Testbed, recorder: Recorder, numbers: Sequence[int], mbit: int) -> None:
    """Records the load and the total of the queries for each system. A system's first error ends its turns."""
    with ExitStack() as stack:
        directory = testbed.directory / "tpcds"
        directory.mkdir()
        print("generating the tables and the expected answers", file=sys.stderr)
        queries = _generate(directory, testbed.scale, numbers)
        files = {path.stem: f"file://{path}" for path in sorted(directory.glob("*.parquet"))}
        switch, clusters = stack.enter_context(network.switch(directory, HOSTS, mbit)), {}
        recorder.results.link_mbit = mbit
        recorder.results.notes.append(f"The links of {HOSTS} storage hosts carried at most {mbit} Mbit/s each way.")
        for system in SYSTEMS:
            with recorder.expecting([system], TPCDS):
                data = stack.enter_context(scratch(directory, system))
                clusters[system] = testbed.start_on_hosts(stack, data, system, switch)
        spark = _start_spark(stack, directory)
        meters = {system: _Meter(cluster, switch) for system, cluster in clusters.items()}
        sessions, local = _load(spark, files, meters, recorder), _open(spark, files)
        meters = {system: _Meter(clusters[system], switch) for system in sessions}
        for query in queries[:WARM_UP_QUERIES]:
            _collect(local, query)
        for turn, query in enumerate(queries, 1):
            for system in turn_order(sorted(meters), turn):
                meter = meters.pop(system)
                with recorder.expecting([system], TPCDS):
                    _check(query, meter.run(partial(_collect, sessions[system], query)), local, recorder)
                    meters[system] = meter
            totals = ", ".join(f"{system} {sum(meter.times):.1f} s" for system, meter in sorted(meters.items()))
            print(f"  after query {query.number}: {totals}", file=sys.stderr)
        for system, meter in meters.items():
            recorder.add(system, [("tpcds-queries", meter.sample())])
        if set(meters) == set(SYSTEMS):
            wins = sum(own < other for own, other in zip(meters["o3"].times, meters["hdfs"].times, strict=True))
            recorder.results.notes.append(f"O3 was faster in {wins} of the queries.")
