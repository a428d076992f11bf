"""Builds results for the tests."""

from ..catalog import GIB, PARTS
from ..results import Record, Results, Sample


def results_of(*records: Record) -> Results:
    versions = {"o3": "1111111", "baseline": "2222222", "minio": "1.0"}
    return Results("run", "2026-01-01", "2 cores", versions, 1, full=True, seconds=600, records=list(records))


def record(workload: str, system: str, per_second: float, cpu_us: float = 100, round: int = 1) -> Record:
    """Returns a record of 1,000 operations that transfer 1 GiB."""
    return Record(workload, system, round, Sample(1000 / per_second, 1000, GIB, cpu_us / 1000, p50_ms=1, p99_ms=9))


def failure(workload: str, system: str, round: int = 1) -> Record:
    return Record(workload, system, round, error="requests failed: 503")


def complete_results() -> Results:
    """Returns results in which every system ran every workload of its parts equally fast."""
    pairs = {(workload, system) for part in PARTS.values() for workload in part.workloads for system in part.systems}
    return results_of(*(record(workload, system, 500) for workload, system in sorted(pairs)))
