"""Tests medians, saved results, and the recording of failures."""

import contextlib
import io
import json
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

from ..errors import BenchmarkError
from ..loads.s3 import parse_report
from ..recorder import Recorder
from ..results import Missing, Sample, load, rate
from .fixtures import failure, record, results_of


class ResultsTest(unittest.TestCase):
    def test_the_median_covers_the_rounds_of_one_workload_and_system(self) -> None:
        rounds = [record("s3-put", "o3", value, round=n) for n, value in enumerate((100, 1000, 200), 1)]
        results = results_of(*rounds, record("s3-put", "minio", 5), record("s3-get", "o3", 5))
        self.assertEqual(results.median("s3-put", "o3", rate), 200)
        self.assertEqual(results.median("s3-head", "o3", rate), Missing.NOT_MEASURED)

    def test_one_failed_round_fails_the_figure(self) -> None:
        results = results_of(record("s3-put", "o3", 1), failure("s3-put", "o3", 2), record("s3-put", "o3", 1, round=3))
        self.assertEqual(results.median("s3-put", "o3", rate), Missing.FAILED)

    def test_saved_results_load_unchanged(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            for results in (results_of(), results_of(record("s3-put", "o3", 3), failure("s3-put", "minio"))):
                results.save(Path(directory, "results.json"))
                self.assertEqual(load(Path(directory, "results.json")), results)

    def test_a_file_that_holds_no_results_is_refused(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            for text in ("", "[]", "{}", '{"records": [1]}', '{"records": []}'):
                Path(directory, "bad.json").write_text(text)
                with self.subTest(text), self.assertRaisesRegex(BenchmarkError, "bad.json"):
                    load(Path(directory, "bad.json"))


class FailureTest(unittest.TestCase):
    def test_one_failed_request_fails_a_load(self) -> None:
        operation = {"count": 999, "mibPerSecond": 2.0, "latencyMs": {"p50": 1.0, "p99": 2.0}}
        report = {"errors": 0, "seconds": 2.0, "size": 4096, "loadCpuSeconds": 0.5, "operations": [operation]}
        self.assertEqual(parse_report(json.dumps(report)).bytes, 999 * 4096)
        with self.assertRaisesRegex(BenchmarkError, "PUT: 503"):
            parse_report(json.dumps(report | {"errors": 1, "firstErrors": ["PUT: 503"]}))

    def test_a_short_listing_fails_a_load(self) -> None:
        operation = {"count": 3, "items": 30, "mibPerSecond": 0, "latencyMs": {"p50": 1.0, "p99": 2.0}}
        report = json.dumps({"errors": 0, "seconds": 2.0, "loadCpuSeconds": 0.5, "operations": [operation]})
        self.assertEqual(parse_report(report, keys_each=10).operations, 3)
        with self.assertRaisesRegex(BenchmarkError, "3 listings returned 30 keys"):
            parse_report(report, keys_each=11)

    def test_an_error_fails_only_the_workloads_that_have_no_sample(self) -> None:
        def samples() -> Iterator[tuple[str, Sample]]:
            yield "s3-put", Sample(1.0)
            raise BenchmarkError("/scratch/log says\nno")

        recorder = Recorder(results_of(record("s3-get", "minio", 1)), 2, Path("/scratch"))
        with contextlib.redirect_stderr(io.StringIO()), recorder.expecting(["minio"], ["s3-put", "s3-get"]):
            recorder.add("minio", samples())
        outcomes = [(record.workload, record.round, record.error) for record in recorder.results.records]
        self.assertEqual(outcomes, [("s3-get", 1, None), ("s3-put", 2, None), ("s3-get", 2, "DATA/log says no")])

    def test_an_interrupt_is_not_recorded_as_a_failure(self) -> None:
        recorder = Recorder(results_of(), 1, Path("/scratch"))
        with self.assertRaises(KeyboardInterrupt), recorder.expecting(["o3"], ["s3-put"]):
            raise KeyboardInterrupt
        self.assertEqual(recorder.results.records, [])
