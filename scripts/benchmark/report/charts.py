"""Draws the charts as SVG. They have no background, and their colors are readable on light and on dark pages."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..catalog import FILESYSTEM, JOBS, LINK_WORKLOADS, S3, STORAGE_HOSTS, WORKLOADS, product
from ..results import Figure, Missing, Results, cpu, rate
from . import links
from .figures import number, server_cpu, speed, system_name, systems_of, workload_name
from .peers import against_best_peer

# This gray has a contrast of about 4.3 with both white and GitHub's dark background.
TEXT_COLOR, PEER_COLOR, BEHIND_COLOR = "#747b85", "#9aa1ab", "#d9822b"
COLORS = {"o3": "#2f7de1", "baseline": "#8fb8ea"}
STYLE = {
    "font.size": 9,
    "font.sans-serif": ["DejaVu Sans", "Helvetica", "Arial"],
    "text.color": TEXT_COLOR,
    "xtick.color": TEXT_COLOR,
    "axes.labelcolor": TEXT_COLOR,
    "ytick.color": TEXT_COLOR,
    "axes.edgecolor": TEXT_COLOR,
    "svg.fonttype": "none",
    "svg.hashsalt": "o3",  # Without a fixed salt, each rendering has other element IDs.
}


@dataclass(frozen=True)
class Bar:
    """A bar, the name to its left, and the text to its right."""

    name: str
    value: Figure
    text: str
    color: str


@dataclass(frozen=True)
class Panel:
    """Bars on one scale that starts at zero, with an optional line at `mark`."""

    title: str
    bars: list[Bar]
    mark: float | None = None


@dataclass(frozen=True)
class Line:
    """A system's figure for each number of storage hosts. Erasure coding has a dashed line."""

    name: str
    values: dict[int, Figure]
    color: str
    is_dashed: bool


@dataclass(frozen=True)
class Plot:
    """Lines of MiB/s over the number of storage hosts. Both scales start at zero."""

    title: str
    lines: list[Line]


Chart = Sequence[Sequence[Panel | Plot]]


def _scaling_chart(results: Results) -> Chart:
    def line(workload: str, system: str) -> Line:
        values = {hosts: links.rate(results, workload, system, hosts) for hosts in STORAGE_HOSTS}
        color = COLORS.get(product(system), PEER_COLOR)
        return Line(system_name(results, system), values, color, is_dashed=system in ("o3-ec", "hdfs-ec", "minio"))

    def plot(workload: str) -> Plot:
        systems = [system for system, workloads in LINK_WORKLOADS.items() if workload in workloads]
        return Plot(workload_name(workload), [line(workload, system) for system in systems])

    rows = (("dfsio-write", "s3-write", "teragen"), ("dfsio-read", "s3-read", "terasort"))
    return [[plot(workload) for workload in row] for row in rows]


def _systems_chart(results: Results, workloads: Sequence[str], part: str) -> list[list[Panel]]:
    rows = []
    for workload in workloads:
        faster = "time (less is better)" if WORKLOADS[workload].unit == "job" else "rate (more is better)"
        row = []
        for title, cell in ((faster, speed), ("server CPU (less is better)", server_cpu)):
            bars = []
            for system in systems_of(results, part):
                value, unit = cell(results, workload, system)
                color = COLORS.get(product(system), PEER_COLOR)
                bars.append(Bar(system_name(results, system), value, number(value, unit), color))
            row.append(Panel(f"{WORKLOADS[workload].label}: {title}", bars))
        rows.append(row)
    return rows


def _summary_chart(results: Results) -> list[list[Panel]]:
    row = []
    for title, metric in (("O3's speed ÷ the best peer's", rate), ("O3's CPU efficiency ÷ the best peer's", cpu)):
        bars = []
        for workload in (*S3, *FILESYSTEM, *JOBS):
            factor, peer = against_best_peer(results, workload, metric)
            text = number(factor, f"× {system_name(results, peer)}" if peer else "")
            color = BEHIND_COLOR if isinstance(factor, Missing) or factor < 1 else COLORS["o3"]
            bars.append(Bar(workload_name(workload).replace("`", ""), factor, text, color))
        row.append(Panel(title, bars, mark=1))
    return [row]


def charts(results: Results) -> dict[str, Chart]:
    """Returns the rows of panels of each chart, by the name of its file."""
    if results.command == "links":
        return {"benchmark-scaling.svg": _scaling_chart(results)}
    if results.command != "run":
        return {}
    return {
        "benchmark-summary.svg": _summary_chart(results),
        "benchmark-s3.svg": _systems_chart(results, S3, "s3"),
        "benchmark-filesystem.svg": _systems_chart(results, FILESYSTEM, "filesystem"),
        "benchmark-jobs.svg": _systems_chart(results, JOBS, "jobs"),
    }


def _draw_panel(axes: Any, panel: Panel, with_names: bool) -> None:
    lengths = [0.0 if isinstance(bar.value, Missing) else bar.value for bar in panel.bars]
    positions = range(len(lengths))
    axes.barh(positions, lengths, color=[bar.color for bar in panel.bars], height=0.72)
    for position, length, bar in zip(positions, lengths, panel.bars, strict=True):
        end = max(length, panel.mark or 0)
        axes.annotate(bar.text, (end, position), xytext=(4, 0), textcoords="offset points", va="center")
    axes.set_yticks(positions, [bar.name if with_names else "" for bar in panel.bars])
    axes.set(xticks=[], xlim=(0, 1.45 * (max(*lengths, panel.mark or 0) or 1)), ylim=(len(lengths) - 0.5, -0.5))
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)
    axes.set_title(panel.title, loc="left", fontsize=9, fontweight="bold")
    if panel.mark:
        axes.axvline(panel.mark, color=TEXT_COLOR, linewidth=0.8, linestyle="--")


def _draw_plot(axes: Any, plot: Plot) -> None:
    for line in plot.lines:
        failed = [str(hosts) for hosts, value in line.values.items() if value is Missing.FAILED]
        label = line.name + (f" (failed with {', '.join(failed)})" if failed else "")
        values = [math.nan if isinstance(value, Missing) else value for value in line.values.values()]
        axes.plot(list(line.values), values, "o--" if line.is_dashed else "o-", color=line.color, label=label, ms=4)
    # The space above the lines is for the legend.
    axes.set(xticks=STORAGE_HOSTS, xlim=(0, STORAGE_HOSTS[-1] + 1), ylim=(0, 1.25 * axes.get_ylim()[1]))
    axes.set(xlabel="Storage hosts", ylabel="MiB/s")
    axes.spines[["top", "right"]].set_visible(False)
    axes.set_title(plot.title, loc="left", fontsize=9, fontweight="bold")
    axes.legend(loc="upper left", frameon=False, fontsize=8, handlelength=3.5)


def draw(rows: Chart, path: Path) -> None:
    """Writes a chart in the format that the file's extension names."""
    # The import is slow, and would add to the memory of a run that only needs it at the end.
    import matplotlib.figure  # type: ignore[import-not-found, unused-ignore]

    with matplotlib.rc_context(STYLE):
        height = sum(0.4 + 0.21 * len(row[0].bars) if isinstance(row[0], Panel) else 2.6 for row in rows)
        figure = matplotlib.figure.Figure(figsize=(9, height), layout="constrained")
        for row, row_axes in zip(rows, figure.subplots(len(rows), len(rows[0]), squeeze=False), strict=True):
            for column, (panel, axes) in enumerate(zip(row, row_axes, strict=True)):
                if isinstance(panel, Plot):
                    _draw_plot(axes, panel)
                else:
                    _draw_panel(axes, panel, with_names=column == 0)
        figure.savefig(path, transparent=True, metadata={"Date": None, "Creator": None})
