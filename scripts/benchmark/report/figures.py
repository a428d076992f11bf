"""Formats figures for tables and charts."""

import math
from collections.abc import Iterable, Sequence

from ..catalog import GIB, PARTS, SYSTEMS, WORKLOADS, product
from ..results import Figure, Missing, Results, cpu, rate, seconds, throughput


def number(value: Figure, unit: str = "") -> str:
    """Formats a figure with three significant digits, or returns the reason why it is missing."""
    if isinstance(value, Missing):
        return value.value
    if value == 0:
        return f"0{unit}"
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.{max(2 - math.floor(math.log10(abs(rounded))), 0)}f}{unit}"


def speed(results: Results, workload: str, system: str) -> tuple[Figure, str]:
    """Returns the median rate of a workload, or the median time of a job, and its unit."""
    match WORKLOADS[workload].unit:
        case "request":
            return results.median(workload, system, rate), "/s"
        case "byte":
            return results.median(workload, system, throughput), " MiB/s"
        case "job":
            return results.median(workload, system, seconds), " s"


def server_cpu(results: Results, workload: str, system: str) -> tuple[Figure, str]:
    """Returns the servers' median CPU time per request, GiB or job, and its unit."""
    match WORKLOADS[workload].unit:
        case "request":
            return results.median(workload, system, lambda sample: cpu(sample) * 1e6), " µs"
        case "byte":
            per_gib = results.median(workload, system, lambda sample: sample.server_cpu_seconds * GIB / sample.bytes)
            return per_gib, " s/GiB"
        case "job":
            return results.median(workload, system, cpu), " s"


def systems_of(results: Results, part: str) -> list[str]:
    """Returns the systems that a part's tables and charts show. They include the baseline only if the run had one."""
    return [system for system in PARTS[part].systems if product(system) != "baseline" or "baseline" in results.versions]


def system_name(results: Results, system: str) -> str:
    """Returns the name of a system. The baseline is named by its version."""
    return SYSTEMS[system].replace("Baseline", results.releases.get("baseline", "Baseline"))


def workload_name(workload: str) -> str:
    """Returns the name of a workload together with its protocol."""
    protocol = {"s3": "S3 ", "fs": "`hdfs://` "}.get(workload.partition("-")[0], "")
    return protocol + WORKLOADS[workload].label


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a Markdown table."""
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)
