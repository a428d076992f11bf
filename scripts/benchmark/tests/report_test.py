"""Tests comparisons, costs, tables and charts."""

import re
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

from ..catalog import GIB, MIB
from ..errors import BenchmarkError
from ..programs import ROOT
from ..report import charts, pages
from ..report.cost import DEFAULT_PRICES, Prices, job_cost, load_prices
from ..report.figures import number
from ..report.peers import against_best_peer
from ..report.tables import regions
from ..results import Missing, Record, Sample, cpu, load, rate
from .fixtures import complete_results, failure, record, results_of


class ComparisonTest(unittest.TestCase):
    def test_the_best_peer_depends_on_the_metric(self) -> None:
        figures = (("o3", 1000, 125), ("minio", 500, 1000), ("garage", 250, 500))
        results = results_of(*(record("s3-put", *figure) for figure in figures))
        self.assertEqual(against_best_peer(results, "s3-put", rate), (2, "minio"))
        self.assertEqual(against_best_peer(results, "s3-put", cpu), (4, "garage"))

    def test_a_failure_never_counts_as_slow(self) -> None:
        own, peer = record("s3-put", "o3", 1000), record("s3-put", "garage", 1000)
        for records, expected in (
            ([own, failure("s3-put", "minio"), peer], (1, "garage")),
            ([own, failure("s3-put", "minio")], (Missing.FAILED, None)),
            ([failure("s3-put", "o3"), peer], (Missing.FAILED, "garage")),
            ([own], (Missing.NOT_MEASURED, None)),
        ):
            self.assertEqual(against_best_peer(results_of(*records), "s3-put", rate), expected)

    def test_systems_that_run_together_are_compared_round_by_round(self) -> None:
        def overhead(*records: Record) -> object:
            return results_of(*records).paired_ratio("s3-get", "o3-secure", "o3-tcp", cpu)

        costs = {"o3-tcp": (100, 200, 400), "o3-secure": (150, 220, 500)}
        records = [record("s3-get", s, 1, us, n) for s, rounds in costs.items() for n, us in enumerate(rounds, 1)]
        self.assertEqual(overhead(*records), 1.25)
        self.assertEqual(overhead(*records, failure("s3-get", "o3-tcp", 4)), Missing.FAILED)
        self.assertEqual(overhead(*records[:3]), Missing.NOT_MEASURED)
        self.assertEqual(overhead(record("s3-get", "o3-tcp", 1, 0), records[3]), Missing.NOT_MEASURED)


class CostTest(unittest.TestCase):
    def test_a_job_costs_the_cpu_and_memory_of_servers_and_client(self) -> None:
        # The unit test of `ozone freon dfsio` has the same figures.
        sample = Sample(4, server_cpu_seconds=1.8, server_memory_bytes=GIB)
        sample = replace(sample, client_cpu_seconds=1.8, client_memory_bytes=GIB)
        steps, prices = ("teragen", "terasort"), Prices(core_hour=1000, memory_gib_hour=450)
        records = [Record(step, "o3", 1, sample) for step in steps]
        results = results_of(*records, Record("teragen", "hdfs", 1, sample), failure("terasort", "hdfs"))
        self.assertEqual(job_cost(results, steps, "o3", prices), 4)
        self.assertEqual(job_cost(results, steps, "hdfs", prices), Missing.FAILED)

    def test_bad_price_files_are_refused(self) -> None:
        cases = {"core = 1": "unknown price", "core_hour = -1": "negative", "core_hour = '1'": "number", "=": "read"}
        with tempfile.TemporaryDirectory() as directory:
            for text, message in cases.items():
                Path(directory, "prices.toml").write_text(text)
                with self.subTest(text), self.assertRaisesRegex(BenchmarkError, message):
                    load_prices(Path(directory, "prices.toml"))


class RenderingTest(unittest.TestCase):
    def test_numbers_have_three_significant_digits(self) -> None:
        cases = {0: "0", 0.012345: "0.0123", 0.9996: "1.00", 45.67: "45.7", 999.6: "1,000", 12345: "12,300"}
        self.assertEqual({value: number(value) for value in cases}, cases)

    def test_a_failed_peer_is_shown_with_its_error(self) -> None:
        results = results_of(record("s3-put", "o3", 2000), record("s3-put", "minio", 5), failure("s3-put", "minio", 2))
        texts = regions(results, Prices())
        self.assertIn("| PUT 4 KiB | 2,000/s | not measured | failed | not measured | not measured |", texts["s3"])
        self.assertRegex(texts["run"], "MinIO failed.* round 2.*requests failed: 503")

    def test_only_the_region_is_replaced(self) -> None:
        page = "a\n<!-- begin generated: x -->\nold\n<!-- end generated: x -->\nb"
        expected = "a\n<!-- begin generated: x -->\n\n\\1\n\n<!-- end generated: x -->\nb"
        self.assertEqual(pages.replace_region(page, "x", "\\1"), expected)
        for bad in ("a", page + page):
            with self.assertRaisesRegex(BenchmarkError, "exactly one region"):
                pages.replace_region(bad, "x", "new")

    def test_a_chart_shows_figures_and_failures(self) -> None:
        results = results_of(record("s3-put", "o3", 2000), record("s3-put", "minio", 500), failure("s3-get", "o3"))
        with tempfile.TemporaryDirectory() as directory:
            charts.draw(charts.charts(results)["benchmark-summary.svg"], Path(directory, "chart.svg"))
            texts = set(ElementTree.parse(Path(directory, "chart.svg")).getroot().itertext())
        self.assertLessEqual({"4.00× MinIO", "failed", "not measured"}, texts)

    def test_a_full_run_fills_the_pages_and_draws_their_charts(self) -> None:
        texts = pages.updated_pages(complete_results(), Prices(), ROOT)
        readme, page = texts[ROOT / "README.md"], texts[ROOT / "docs/benchmarks.md"]
        self.assertIn("| S3 PUT 4 KiB | 500/s | 500/s (MinIO) | 100 µs | 100 µs (MinIO) |", readme)
        self.assertIn("**Beside HDFS,** O3 creates small files at 1.00× its speed", readme)
        drawn = {*charts.charts(complete_results()), *charts.charts(replace(complete_results(), command="links"))}
        self.assertEqual(set(re.findall(r"images/(benchmark.*svg)", page)), drawn)

    def test_a_run_on_limited_links_shows_growth_traffic_and_failures(self) -> None:
        small = Sample(10, bytes=100 * MIB, network_bytes=300 * MIB, busiest_link_bytes=50 * MIB)
        large = replace(small, seconds=4, network_bytes=320 * MIB, link_utilization=0.9, cpu_utilization=0.4)
        records = [Record("dfsio-write@6", "o3", 1, small), Record("dfsio-write@12", "o3", 1, large)]
        results = replace(results_of(*records, failure("s3-read@12", "minio")), command="links", link_mbit=50)
        with tempfile.TemporaryDirectory() as directory:
            root = Path(directory)
            (root / "docs/images").mkdir(parents=True)
            for name, region in (("README.md", "scaling"), ("docs/benchmarks.md", "links")):
                (root / name).write_text(f"<!-- begin generated: {region} -->\n<!-- end generated: {region} -->")
            pages.publish(results, Prices(), root)
            readme, page = (root / "README.md").read_text(), (root / "docs/benchmarks.md").read_text()
            chart = set(ElementTree.parse(root / "docs/images/benchmark-scaling.svg").getroot().itertext())
            self.assertEqual(load(root / "docs/benchmarks-links.json"), results)
        self.assertRegex(readme, r"(?s)docs/images/benchmark-scaling.svg.*50 Mbit/s")
        self.assertIn("| TestDFSIO write: O3 | not measured | 10.0 | 25.0 | 2.50 |", page)
        self.assertIn("| TestDFSIO write: O3 | 12 | 3.20 | 0.500 | 90.0 % | 40.0 % |", page)
        self.assertIn("| S3 GET: MinIO | not measured | not measured | failed | failed |", page)
        self.assertLessEqual({"TestDFSIO write", "MinIO (failed with 12)"}, chart)

    def test_large_files_show_the_bytes_per_byte(self) -> None:
        sample = Sample(1, bytes=100, network_bytes=316, disk_bytes=301)
        records = [Record("large-write-older", "o3", 1, sample), failure("large-write-older", "hdfs-ec")]
        results = replace(results_of(*records), command="files")
        page = pages.updated_pages(results, Prices(), ROOT)[ROOT / "docs/benchmarks.md"]
        for figure in ("3.16", "3.01"):
            self.assertIn(f"| Write, Hadoop 3.4 | {figure} | not measured | not measured | failed |", page)

    def test_only_a_partial_run_names_commits(self) -> None:
        builds, releases = {"o3": "plain build", "baseline": "plain build"}, {"o3": "0.2.0", "baseline": "0.1.0"}
        results = replace(complete_results(), builds=builds, releases=releases)
        self.assertNotRegex(pages.standalone(results, Prices()), "1111111|2222222")
        self.assertIn("O3 0.2.0 at commit 1111111", pages.standalone(replace(results, full=False), Prices()))

    def test_an_optional_load_prints_the_medians_of_its_quantities(self) -> None:
        records = [record("om: stat", "o3", per_second, round=n) for n, per_second in enumerate((100, 500, 900), 1)]
        row = "| om: stat | 2.00 | 500 | 512 | 0.100 | 1.00 | 9.00 |  |  |  |"
        self.assertIn(row, pages.standalone(results_of(*records), Prices()))

    def test_the_published_tables_follow_from_the_published_results(self) -> None:
        for file in sorted(ROOT.glob("docs/benchmarks*.json")):
            for path, text in pages.updated_pages(load(file), load_prices(DEFAULT_PRICES), ROOT).items():
                self.assertEqual(path.read_text(), text, f"run `scripts/benchmark.sh render {file}`")
