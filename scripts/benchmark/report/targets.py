"""The performance targets, and their evaluation against the results of one run."""

from dataclasses import dataclass

from ..catalog import FILESYSTEM, MIB, S3_PEERS, S3_SMALL, SECURE
from ..results import Figure, Metric, Missing, Results, cpu, memory, rate, ratio, seconds

METRICS: dict[str, Metric] = {
    "rate": rate,
    "CPU": cpu,
    "time": seconds,
    "MiB": lambda sample: memory(sample) / MIB,
}


@dataclass(frozen=True)
class Target:
    """A bound on the metric of `system`, divided by that of the best of `references` if there are any.

    The bound is a minimum for a rate, and a maximum for the other metrics.
    """

    workload: str
    metric: str
    references: tuple[str, ...]
    bound: float
    system: str = "o3"
    is_paired: bool = False
    """Whether `system` runs at the same time as its only reference."""

    @property
    def is_minimum(self) -> bool:
        """Whether higher values are better."""
        return self.metric == "rate"


@dataclass(frozen=True)
class Outcome:
    """The measured value of a target, and the system that it was compared with."""

    target: Target
    value: Figure
    reference: str | None

    @property
    def verdict(self) -> str:
        """`met`, `missed`, or the reason why there is no value."""
        if isinstance(self.value, Missing):
            return self.value.value
        is_met = self.value >= self.target.bound if self.target.is_minimum else self.value <= self.target.bound
        return "met" if is_met else "missed"


TARGETS = [
    *(Target(workload, "CPU", ("baseline",), 0.65) for workload in S3_SMALL),
    *(Target(workload, "rate", S3_PEERS, 2) for workload in S3_SMALL),
    Target("s3-put-large", "rate", ("minio",), 1.25),
    Target("s3-put-large", "CPU", ("minio",), 1),
    Target("s3-get-large", "CPU", ("baseline-remote",), 0.75, "o3-remote"),
    Target("fs-create", "rate", ("baseline",), 2),
    Target("fs-create", "CPU", ("baseline",), 0.5),
    *(Target(workload, metric, ("hdfs",), 1) for workload in FILESYSTEM[1:] for metric in ("rate", "CPU")),
    *(Target(workload, "time", ("hdfs",), 0.8) for workload in ("dfsio-write", "dfsio-read")),
    *(Target(workload, "CPU", ("hdfs",), 0.6) for workload in ("dfsio-write", "dfsio-read")),
    *(Target(workload, "time", ("o3",), 1.1, "o3-remote") for workload in ("dfsio-write", "dfsio-read", "terasort")),
    Target("idle", "MiB", (), 64),
    *(
        Target(workload, "CPU", ("o3-tcp",), bound, "o3-secure", is_paired=True)
        for workload, bound in zip(SECURE, (1.15, 1.15, 1.15, 1.3, 1.5), strict=True)
    ),
]
TPCDS_TARGETS = [Target("tpcds-queries", "time", ("hdfs",), 0.965), Target("tpcds-queries", "CPU", ("hdfs",), 0.5)]
KEYS_TARGETS = [Target("om-stat", "rate", ("baseline",), 3)]


def evaluate(target: Target, results: Results) -> Outcome:
    """Computes a target's value from the medians. A reference that failed is left out, and never counts as slow."""
    metric = METRICS[target.metric]
    if target.is_paired:
        (reference,) = target.references
        return Outcome(target, results.paired_ratio(target.workload, target.system, reference, metric), reference)
    own = results.median(target.workload, target.system, metric)
    if not target.references:
        return Outcome(target, own, None)
    figures = {system: results.median(target.workload, system, metric) for system in target.references}
    measured = {system: figure for system, figure in figures.items() if not isinstance(figure, Missing)}
    if not measured:
        reason = Missing.FAILED if Missing.FAILED in figures.values() else Missing.NOT_MEASURED
        return Outcome(target, ratio(own, reason), None)
    best = (max if target.is_minimum else min)(measured, key=measured.__getitem__)
    return Outcome(target, ratio(own, measured[best]), best)
