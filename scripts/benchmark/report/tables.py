"""The Markdown of each generated region."""

import statistics
import textwrap
from collections.abc import Callable, Sequence

from ..catalog import ERASURE, FILESYSTEM, JOBS, MIB, S3, S3_LARGE, SECURE, TPCDS, WORKLOADS, one_client
from ..results import Figure, Metric, Missing, Results, cpu, memory, rate, ratio, throughput
from . import links
from .cost import Prices, job_cost
from .figures import number, server_cpu, speed, system_name, systems_of, table, workload_name
from .peers import against_best_peer

Cell = Callable[[Results, str, str], tuple[Figure, str]]
HEADLINES = ("s3-put", "s3-get", "s3-put-large", "s3-get-large", "fs-create", "fs-stat", "dfsio-write", "dfsio-read")


def _wrap(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def _spread(results: Results) -> str:
    spreads = []
    for workload, system in {(record.workload, record.system) for record in results.records if record.round > 1}:
        rates = results.values(workload, system, rate)
        if not isinstance(rates, Missing) and workload != "idle":
            spreads.append((max(rates) - min(rates)) / statistics.median(rates))
    if not spreads:
        return ""
    typical, largest = statistics.median(spreads) * 100, max(spreads) * 100
    return f" The fastest and slowest rounds differ by {typical:.0f} % typically, and by {largest:.0f} % at most."


def _program(results: Results, name: str) -> str:
    if name not in results.builds:
        return f"{system_name(results, name)} {results.versions[name]}"
    # The docs name versions only. The saved results have the commits.
    words = [results.releases[name]] if name in results.releases else []
    if not (words and results.full):
        words.append(f"at commit {results.versions[name]}")
    role = " as the baseline" * (name == "baseline")
    return f"a {results.builds[name]} of O3 {' '.join(words)}{role}"


def _run(results: Results) -> str:
    programs = [_program(results, name) for name in results.versions]
    rounds = max((record.round for record in results.records), default=0)
    duration = f"{rounds} round{'s' * (rounds != 1)} in {results.seconds / 60:.1f} minutes"
    items = [f"**Machine:** {results.machine}.", f"**Programs:** {', '.join(programs)}."]
    items.append(f"**Run:** {results.date}, {duration}.{_spread(results)}")
    if not results.full:
        scale = f" It had {results.scale:g} times the default sizes and durations." * (results.scale != 1)
        items.append(f"**This is a partial run.**{scale}")
    items += results.notes
    failures: dict[tuple[str, int, str | None], list[str]] = {}
    for record in results.failures():
        failures.setdefault((record.system, record.round, record.error), []).append(record.workload)
    for (system, round_number, error), workloads in failures.items():
        place, message = f"in round {round_number}, at `{workloads[0]}`", str(error).replace("`", "'")
        items.append(f"**{system_name(results, system)} failed** {place}: `{message}`")
    return "\n".join(_wrap(f"- {item}", "  ") for item in items)


def _grid(results: Results, title: str, workloads: Sequence[str], systems: Sequence[str], cell: Cell) -> str:
    rows = [[WORKLOADS[name].label, *(number(*cell(results, name, s)) for s in systems)] for name in workloads]
    return table([title, *(system_name(results, system) for system in systems)], rows)


def _speed_and_cpu(results: Results, workloads: Sequence[str], systems: Sequence[str]) -> str:
    title = "Time" if WORKLOADS[workloads[0]].unit == "job" else "Rate"
    cells: dict[str, Cell] = {title: speed, "Server CPU": server_cpu}
    return "\n\n".join(_grid(results, name, workloads, systems, cell) for name, cell in cells.items())


def _latency(results: Results, workloads: Sequence[str], systems: Sequence[str]) -> str:
    def cell(workload: str, system: str) -> str:
        p50 = results.median(workload, system, lambda sample: sample.p50_ms)
        p99 = results.median(workload, system, lambda sample: sample.p99_ms)
        return p50.value if isinstance(p50, Missing) else f"{number(p50)}/{number(p99)}"

    variants = [(name, "one client", one_client(name)) for name in workloads if WORKLOADS[name].unit == "request"]
    variants += [(name, "under load", name) for name in workloads]
    rows = [[f"{WORKLOADS[name].label}, {load}", *(cell(key, s) for s in systems)] for name, load, key in variants]
    return table(["Latency, p50/p99 (ms)", *(system_name(results, system) for system in systems)], rows)


def _requests(results: Results, workloads: Sequence[str], part: str) -> str:
    systems = systems_of(results, part)
    return f"{_speed_and_cpu(results, workloads, systems)}\n\n{_latency(results, workloads, systems)}"


def _cost(results: Results, prices: Prices) -> str:
    systems = ("o3", "o3-ec", "hdfs")
    rows = []
    for job, steps in (("TestDFSIO write and read", JOBS[:2]), ("TeraGen and TeraSort", JOBS[2:])):
        costs = {system: job_cost(results, steps, system, prices) for system in systems}
        rows.append([f"{job}, 1,000 jobs", *(number(ratio(cost, 1 / 1000)) for cost in costs.values())])
        rows.append([f"{job} ÷ HDFS", *(number(ratio(cost, costs["hdfs"])) for cost in costs.values())])
    space = [results.median("dfsio-write", s, lambda sample: sample.disk_bytes / sample.bytes) for s in systems]
    rows.append(["Disk space per byte stored", *map(number, space)])
    sentence = f"A core costs {prices.core_hour:g} per hour, and a GiB of memory {prices.memory_gib_hour:g}."
    return f"{sentence}\n\n{table(['Cost', 'O3, replication', 'O3, erasure coding', 'HDFS'], rows)}"


def _memory(results: Results) -> str:
    systems = systems_of(results, "s3")
    idle = [number(ratio(results.median("idle", system, memory), MIB), " MiB") for system in systems]
    busy = [number(ratio(results.median("s3-get-large", system, memory), MIB), " MiB") for system in systems]
    rows = [["Idle, all roles in one process", *idle], ["After the S3 workloads, all processes", *busy]]
    return table(["Resident memory", *(system_name(results, system) for system in systems)], rows)


def _secure(results: Results) -> str:
    rows = []
    for workload in SECURE:
        cells = [number(*server_cpu(results, workload, system)) for system in ("o3-tcp", "o3-secure")]
        overhead = results.paired_ratio(workload, "o3-secure", "o3-tcp", cpu)
        rows.append([WORKLOADS[workload].label, *cells, number(overhead)])
    return table(["Server CPU", "Insecure", "Secure", "Secure ÷ insecure"], rows)


def optional_loads(results: Results) -> str:
    """Returns the table of the optional parts. A cell is empty if its load does not measure that quantity."""
    columns: dict[str, Metric] = {
        "Time (s)": lambda sample: sample.seconds,
        "Rate (1/s)": lambda sample: rate(sample) * (sample.operations > 1),
        "MiB/s": throughput,
        "CPU each (ms)": lambda sample: cpu(sample) * 1000,
        "p50 (ms)": lambda sample: sample.p50_ms,
        "p99 (ms)": lambda sample: sample.p99_ms,
        "Memory (MiB)": lambda sample: memory(sample) / MIB,
        "Disk (MiB)": lambda sample: sample.disk_bytes / MIB,
        "Disk per byte": lambda sample: sample.bytes and sample.disk_bytes / sample.bytes,
    }
    names = dict.fromkeys(record.workload for record in results.records if ": " in record.workload)
    figures = {name: [results.median(name, "o3", metric) for metric in columns.values()] for name in names}
    rows = [[name, *(number(figure) if figure else "" for figure in row)] for name, row in figures.items()]
    return table(["Work", *columns], rows)


def _lead(results: Results) -> str:
    def times(workload: str) -> str:
        return number(against_best_peer(results, workload, rate)[0], "×")

    hdfs = (
        f"**Beside HDFS,** O3 creates small files at {times('fs-create')} its speed, and stats them at "
        f"{times('fs-stat')}. TestDFSIO writes at {times('dfsio-write')} and reads at {times('dfsio-read')}, and "
        f"TeraSort runs at {times('terasort')}."
    )
    s3 = (
        f"**Over S3,** O3 writes objects of 4 KiB at {times('s3-put')} the speed of the fastest of MinIO, Garage and "
        f"SeaweedFS, and reads them at {times('s3-get')}. For 10 MiB, the [figures](#performance) are "
        f"{times('s3-put-large')} and {times('s3-get-large')}."
    )
    return f"{_wrap(hdfs)}\n\n{_wrap(s3)}"


def _headlines(results: Results) -> str:
    def cells(workload: str, metric: Metric, cell: Cell) -> list[str]:
        factor, peer = against_best_peer(results, workload, metric)
        own = number(*cell(results, workload, "o3"))
        if peer is None:
            return [own, number(factor)]
        return [own, f"{number(*cell(results, workload, peer))} ({system_name(results, peer)})"]

    rows = [[workload_name(w), *cells(w, rate, speed), *cells(w, cpu, server_cpu)] for w in HEADLINES]
    sentence = _wrap(f"These are the medians of {'one' if results.full else 'a partial'} run on {results.machine}.")
    return f"{sentence}\n\n{table(['Work', 'O3', 'Fastest peer', 'O3, server CPU', 'Peer with the least CPU'], rows)}"


def regions(results: Results, prices: Prices) -> dict[str, str]:
    """Returns the contents of each region that the results fill, by the region's name."""
    if results.command == "tpcds":
        traffic = [links.tpcds(results)] if results.link_mbit else []
        return {"tpcds": "\n\n".join([_run(results), _speed_and_cpu(results, TPCDS, ("o3", "hdfs")), *traffic])}
    if results.command == "files":
        return {"files": f"{_run(results)}\n\n{links.large_files(results)}"}
    if results.command == "links":
        return {"links": f"{_run(results)}\n\n{links.tables(results)}", "scaling": _wrap(links.caption(results))}
    if results.command == "keys":
        return {"run": _run(results), "keys": _speed_and_cpu(results, ["om-stat"], ("o3", "baseline"))}
    return {
        "run": _run(results),
        "s3": _requests(results, S3, "s3"),
        "erasure": _speed_and_cpu(results, ERASURE, systems_of(results, "erasure")),
        "remote": _speed_and_cpu(results, S3_LARGE, systems_of(results, "remote")),
        "filesystem": _requests(results, FILESYSTEM, "filesystem"),
        "jobs": _speed_and_cpu(results, JOBS, systems_of(results, "jobs")),
        "cost": _cost(results, prices),
        "memory": _memory(results),
        "secure": _secure(results),
        "lead": _lead(results),
        "headlines": _headlines(results),
    }
