"""Tests targets, costs, tables and charts."""

import re
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

from ..catalog import GIB, S3_PEERS
from ..errors import BenchmarkError
from ..programs import ROOT
from ..report import charts, pages
from ..report.cost import DEFAULT_PRICES, Prices, job_cost, load_prices
from ..report.figures import number
from ..report.tables import regions
from ..report.targets import TARGETS, Target, evaluate
from ..results import Missing, Record, Sample, load
from .fixtures import complete_results, failure, record, results_of


class TargetsTest(unittest.TestCase):
    def check(self, metric: str, bound: float, records: list[Record], expected: tuple[object, ...]) -> None:
        outcome = evaluate(Target("s3-put", metric, S3_PEERS, bound), results_of(*records))
        self.assertEqual((outcome.value, outcome.reference, outcome.verdict), expected)

    def test_the_best_peer_depends_on_the_metric(self) -> None:
        figures = (("o3", 1000, 125), ("minio", 500, 1000), ("garage", 250, 500))
        records = [record("s3-put", *figure) for figure in figures]
        self.check("rate", 2, records, (2, "minio", "met"))
        self.check("rate", 2.01, records, (2, "minio", "missed"))
        self.check("CPU", 0.25, records, (0.25, "garage", "met"))
        self.check("CPU", 0.24, records, (0.25, "garage", "missed"))

    def test_a_failure_never_meets_a_target(self) -> None:
        own, peer = record("s3-put", "o3", 1000), record("s3-put", "garage", 1000)
        self.check("rate", 2, [own, failure("s3-put", "minio"), peer], (1, "garage", "missed"))
        self.check("rate", 2, [own, failure("s3-put", "minio")], (Missing.FAILED, None, "failed"))
        self.check("rate", 2, [failure("s3-put", "o3"), peer], (Missing.FAILED, "garage", "failed"))
        self.check("rate", 2, [own], (Missing.NOT_MEASURED, None, "not measured"))

    def test_systems_that_run_together_are_compared_round_by_round(self) -> None:
        target = Target("s3-get", "CPU", ("o3-tcp",), 1.15, "o3-secure", is_paired=True)
        costs = {"o3-tcp": (100, 200, 400), "o3-secure": (150, 220, 500)}
        records = [record("s3-get", s, 1, us, n) for s, rounds in costs.items() for n, us in enumerate(rounds, 1)]
        outcome = evaluate(target, results_of(*records))
        self.assertEqual((outcome.value, outcome.verdict), (1.25, "missed"))
        self.assertEqual(evaluate(target, results_of(*records, failure("s3-get", "o3-tcp", 4))).verdict, "failed")
        self.assertEqual(evaluate(target, results_of(*records[:3])).verdict, "not measured")
        no_cpu_time = record("s3-get", "o3-tcp", 1, 0)
        self.assertEqual(evaluate(target, results_of(no_cpu_time, records[3])).verdict, "not measured")

    def test_a_full_run_measures_every_target(self) -> None:
        results = complete_results()
        self.assertEqual({evaluate(target, results).verdict for target in TARGETS}, {"met", "missed"})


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
        self.assertEqual(set(re.findall(r"images/(benchmark.*svg)", page)), set(charts.charts(complete_results())))

    def test_the_published_tables_follow_from_the_published_results(self) -> None:
        for file in sorted(ROOT.glob("docs/benchmarks*.json")):
            for path, text in pages.updated_pages(load(file), load_prices(DEFAULT_PRICES), ROOT).items():
                self.assertEqual(path.read_text(), text, f"run `scripts/benchmark.sh render {file}`")
