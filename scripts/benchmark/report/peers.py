"""Compares O3 with the peer that is best at a workload."""

from ..catalog import S3_PEERS
from ..results import Figure, Metric, Missing, Results, rate, ratio


def against_best_peer(results: Results, workload: str, metric: Metric) -> tuple[Figure, str | None]:
    """Returns how many times better O3 is than the best peer, and that peer. Only for `rate` is more better.

    A peer that failed is left out, and never counts as slow.
    """
    own = results.median(workload, "o3", metric)
    peers = S3_PEERS if workload.startswith("s3-") else ("hdfs",)
    figures = {system: results.median(workload, system, metric) for system in peers}
    measured = {system: figure for system, figure in figures.items() if not isinstance(figure, Missing)}
    if not measured:
        return ratio(own, Missing.FAILED if Missing.FAILED in figures.values() else Missing.NOT_MEASURED), None
    best = (max if metric is rate else min)(measured, key=measured.__getitem__)
    return ratio(own, measured[best]) if metric is rate else ratio(measured[best], own), best
