"""The tables of the runs on limited links."""

from collections.abc import Iterator, Sequence

from ..catalog import LARGE_FILE_SYSTEMS, LARGE_FILES, LINK_WORKLOADS, MIB, STORAGE_HOSTS, TPCDS, on_hosts
from ..results import Figure, Metric, Missing, Results, ratio, throughput
from .figures import number, system_name, table, workload_name

# Each column's metric and unit.
COLUMNS: dict[str, tuple[Metric, str]] = {
    "Network bytes per byte": (lambda sample: sample.network_bytes / sample.bytes, ""),
    "On the busiest link": (lambda sample: sample.busiest_link_bytes / sample.bytes, ""),
    "Its utilization": (lambda sample: 100 * sample.link_utilization, " %"),
    "CPU utilization": (lambda sample: 100 * sample.cpu_utilization, " %"),
}


def rate(results: Results, workload: str, system: str, hosts: int) -> Figure:
    """Returns the MiB per second of a workload on that many storage hosts."""
    return results.median(on_hosts(workload, hosts), system, throughput)


def _rows(results: Results) -> Iterator[tuple[str, str, list[int]]]:
    """Yields each workload and system, with the numbers of hosts on which it ran."""
    for workload in LINK_WORKLOADS["o3"]:
        for system in LINK_WORKLOADS:
            sizes = [n for n in STORAGE_HOSTS if rate(results, workload, system, n) is not Missing.NOT_MEASURED]
            if sizes:
                yield workload, system, sizes


def tables(results: Results) -> str:
    """Returns the rates at each size, and the traffic and utilization at the largest size that ran."""
    rates, traffic = [], []
    for workload, system, sizes in _rows(results):
        name = f"{workload_name(workload)}: {system_name(results, system)}"
        figures = [rate(results, workload, system, hosts) for hosts in STORAGE_HOSTS]
        rates.append([name, *map(number, figures), number(ratio(figures[-1], figures[-2]))])
        key = on_hosts(workload, sizes[-1])
        cells = [number(results.median(key, system, metric), unit) for metric, unit in COLUMNS.values()]
        traffic.append([name, str(sizes[-1]), *cells])
    growth = f"{STORAGE_HOSTS[-1]} ÷ {STORAGE_HOSTS[-2]} hosts"
    header = ["Rate (MiB/s)", *(f"{hosts} hosts" for hosts in STORAGE_HOSTS), growth]
    return f"{table(header, rates)}\n\n{table(['Traffic', 'Hosts', *COLUMNS], traffic)}"


def _by_system(results: Results, title: str, workloads: Sequence[str], systems: Sequence[str], metric: Metric) -> str:
    rows = [[workload_name(w), *(number(results.median(w, system, metric)) for system in systems)] for w in workloads]
    return table([title, *(system_name(results, system) for system in systems)], rows)


def large_files(results: Results) -> str:
    """Returns the network and disk bytes for each byte that the client wanted."""
    metrics: dict[str, Metric] = {
        "Network bytes per byte": lambda sample: sample.network_bytes / sample.bytes,
        "Disk bytes per byte": lambda sample: sample.disk_bytes / sample.bytes,
    }
    return "\n\n".join(_by_system(results, name, LARGE_FILES, LARGE_FILE_SYSTEMS, it) for name, it in metrics.items())


def tpcds(results: Results) -> str:
    """Returns the bytes that all hosts sent during TPC-DS."""
    return _by_system(results, "Network (MiB)", TPCDS, ("o3", "hdfs"), lambda sample: sample.network_bytes / MIB)


def caption(results: Results) -> str:
    """Returns the sentences below the README's chart."""
    return (
        f"This is {'one' if results.full else 'a partial'} run on one machine, whose test hosts have links of "
        f"{results.link_mbit} Mbit/s. Every system survives the loss of two storage hosts. "
        "[Limited links](docs/benchmarks.md#limited-links) has the method, the network bytes and the CPU use."
    )
