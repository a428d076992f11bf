"""Writes results into the marked regions of the documentation."""

import re
from pathlib import Path

from ..errors import BenchmarkError
from ..results import Results
from .charts import charts, draw
from .cost import Prices
from .tables import optional_loads, regions

SAVED_RESULTS = {
    "run": "docs/benchmarks.json",
    "links": "docs/benchmarks-links.json",
    "files": "docs/benchmarks-files.json",
    "tpcds": "docs/benchmarks-tpcds.json",
}
README_REGIONS = ("lead", "headlines", "scaling")
SCALING = ("benchmark-scaling.svg", "Throughput of each system with 3, 6 and 12 storage hosts on limited links")
SUMMARY = ("benchmark-summary.svg", "O3's speed and CPU efficiency as multiples of the best peer's")
# The chart at the top of a region, and its description.
CHARTS = {
    "headlines": SUMMARY,
    "run": SUMMARY,
    "scaling": SCALING,
    "links": SCALING,
    "s3": ("benchmark-s3.svg", "Rate and server CPU of each S3 workload, for each system"),
    "filesystem": ("benchmark-filesystem.svg", "Rate and server CPU of each filesystem operation, for each system"),
    "jobs": ("benchmark-jobs.svg", "Time and server CPU of each job, for each system"),
}


def replace_region(page: str, name: str, contents: str) -> str:
    """Replaces the text between the markers of a region."""
    begin, end = f"<!-- begin generated: {name} -->", f"<!-- end generated: {name} -->"
    pattern = re.compile(f"{re.escape(begin)}.*?{re.escape(end)}", re.DOTALL)
    text, count = pattern.subn(lambda _: f"{begin}\n\n{contents}\n\n{end}", page)
    if count != 1:
        raise BenchmarkError(f"the page must have exactly one region from `{begin}` to `{end}`, but has {count}")
    return text


def updated_pages(results: Results, prices: Prices, root: Path) -> dict[Path, str]:
    """Returns the new text of each page of the repository in `root`."""
    if results.command not in SAVED_RESULTS:
        raise BenchmarkError(f"the docs have no tables for the results of `{results.command}`; see them with --print")
    pages: dict[Path, str] = {}
    for name, contents in regions(results, prices).items():
        path = root / ("README.md" if name in README_REGIONS else "docs/benchmarks.md")
        if name in CHARTS:
            file, description = CHARTS[name]
            contents = f"![{description}]({(root / 'docs/images' / file).relative_to(path.parent)})\n\n{contents}"
        pages[path] = replace_region(pages.get(path) or path.read_text(), name, contents)
    return pages


def publish(results: Results, prices: Prices, root: Path) -> None:
    """Writes the tables, the charts and the raw results into the repository in `root`."""
    pages = updated_pages(results, prices, root)
    results.save(root / SAVED_RESULTS[results.command])
    for name, rows in charts(results).items():
        draw(rows, root / "docs/images" / name)
    for path, text in pages.items():
        path.write_text(text)


def standalone(results: Results, prices: Prices) -> str:
    """Returns the regions as one text, without the rows and tables for which nothing was measured."""
    sections = []
    for name, contents in (regions(results, prices) | {"optional": optional_loads(results)}).items():
        blocks = [block for block in map(_measured_rows, contents.split("\n\n")) if block]
        if name in ("run", "links") or name not in README_REGIONS and any(block.startswith("|") for block in blocks):
            sections += [f"## {name}", *blocks]
    return "\n\n".join(sections)


def _measured_rows(block: str) -> str:
    if not block.startswith("|"):
        return block
    header, rule, *rows = block.splitlines()
    rows = [row for row in rows if set(row[:-2].split(" | ")[1:]) != {"not measured"}]
    return "\n".join([header, rule, *rows]) if rows else ""
