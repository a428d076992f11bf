"""The raw results of a run, their JSON file, and their medians."""

import json
import statistics
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from enum import Enum
from pathlib import Path

from .catalog import MIB
from .errors import BenchmarkError


@dataclass(frozen=True)
class Sample:
    """The measurements of one workload on one system in one round."""

    seconds: float
    operations: int = 1
    bytes: int = 0
    server_cpu_seconds: float = 0.0
    server_memory_bytes: int = 0
    client_cpu_seconds: float = 0.0
    client_memory_bytes: int = 0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    disk_bytes: int = 0
    """The growth of the servers' disk space in TestDFSIO. In `files`, their bytes to or from the disk."""
    network_bytes: int = 0
    """The bytes that all hosts sent. Only runs on limited links measure this and the following fields."""
    busiest_link_bytes: int = 0
    """The bytes in the busiest direction of any limited link."""
    link_utilization: float = 0.0
    """The share of its capacity that the busiest link used."""
    cpu_utilization: float = 0.0
    """The share of the machine's CPU time that was in use."""


@dataclass(frozen=True)
class Record:
    """A sample, or the error that prevented it."""

    workload: str
    system: str
    round: int
    sample: Sample | None = None
    error: str | None = None


class Missing(Enum):
    """The reason why a figure does not exist. The value is the text of its table cell."""

    FAILED = "failed"
    NOT_MEASURED = "not measured"


Figure = float | Missing
Metric = Callable[[Sample], float]


def rate(sample: Sample) -> float:
    """Returns the operations per second."""
    return sample.operations / sample.seconds


def cpu(sample: Sample) -> float:
    """Returns the servers' CPU seconds per operation."""
    return sample.server_cpu_seconds / sample.operations


def seconds(sample: Sample) -> float:
    """Returns the elapsed time."""
    return sample.seconds


def memory(sample: Sample) -> float:
    """Returns the servers' resident memory in bytes."""
    return sample.server_memory_bytes


def throughput(sample: Sample) -> float:
    """Returns the MiB per second."""
    return sample.bytes / MIB / sample.seconds


def ratio(numerator: Figure, denominator: Figure) -> Figure:
    """Divides two figures. The ratio has failed if either of them has."""
    if Missing.FAILED in (numerator, denominator):
        return Missing.FAILED
    if isinstance(numerator, Missing) or isinstance(denominator, Missing) or denominator == 0:
        return Missing.NOT_MEASURED
    return numerator / denominator


@dataclass
class Results:
    """Everything that the tables and charts need."""

    command: str
    """The subcommand that measured: `run`, `links`, `files`, `tpcds` or `keys`."""
    date: str
    machine: str
    versions: dict[str, str]
    """The commit or release of each product."""
    scale: float
    builds: dict[str, str] = field(default_factory=dict)
    """How O3 and the baseline were built."""
    releases: dict[str, str] = field(default_factory=dict)
    """The version numbers that O3 and the baseline report."""
    full: bool = False
    """Whether the run had the default parts, systems and sizes, and was not interrupted."""
    seconds: float = 0.0
    link_mbit: int = 0
    """The rate of the limited links in Mbit/s, if the run had any."""
    notes: list[str] = field(default_factory=list)
    """Sentences about the run, such as the reason why a part was skipped."""
    records: list[Record] = field(default_factory=list)

    def values(self, workload: str, system: str, metric: Metric) -> list[float] | Missing:
        """Returns a metric for each round. An error in one round fails all of them, so that medians cannot hide it."""
        records = [record for record in self.records if (record.workload, record.system) == (workload, system)]
        if any(record.sample is None for record in records):
            return Missing.FAILED
        return [metric(record.sample) for record in records if record.sample] or Missing.NOT_MEASURED

    def median(self, workload: str, system: str, metric: Metric) -> Figure:
        """Returns the median of a metric over the rounds."""
        values = self.values(workload, system, metric)
        return values if isinstance(values, Missing) else statistics.median(values)

    def paired_ratio(self, workload: str, system: str, reference: str, metric: Metric) -> Figure:
        """Returns the median of the rounds' ratios, for two systems that ran at the same time."""
        own, other = self.values(workload, system, metric), self.values(workload, reference, metric)
        if isinstance(own, Missing) or isinstance(other, Missing):
            return ratio(self.median(workload, system, metric), self.median(workload, reference, metric))
        # An interrupted run may lack the last record of one system.
        ratios = [ratio(first, second) for first, second in zip(own, other, strict=False)]
        measured = [value for value in ratios if not isinstance(value, Missing)]
        return statistics.median(measured) if measured else Missing.NOT_MEASURED

    def failures(self) -> list[Record]:
        """Returns the records that have an error."""
        return [record for record in self.records if record.sample is None]

    def save(self, path: Path) -> None:
        """Replaces the file atomically. Each record takes one line."""
        fields = asdict(self)
        for record in fields["records"]:  # Without the zeros, the file is small enough for the repository.
            sample = record["sample"]
            record["sample"] = sample and {k: v for k, v in sample.items() if v or k in ("seconds", "operations")}
        records = ",\n".join(f"    {json.dumps(record)}" for record in fields.pop("records"))
        lines = "".join(f'  "{name}": {json.dumps(value)},\n' for name, value in fields.items())
        temporary = path.with_suffix(".tmp")
        temporary.write_text(f'{{\n{lines}  "records": [\n{records}\n  ]\n}}\n')
        temporary.replace(path)


def load(path: Path) -> Results:
    """Reads a file that `Results.save` wrote."""
    try:
        fields = json.loads(path.read_text())
        records = [
            Record(**record | {"sample": record["sample"] and Sample(**record["sample"])})
            for record in fields["records"]
        ]
        return Results(**fields | {"records": records})
    except (OSError, ValueError, TypeError, KeyError) as error:
        raise BenchmarkError(f"failed to read benchmark results from {path}: {error!r}") from error
