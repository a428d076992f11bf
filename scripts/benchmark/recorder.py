"""Collects the samples of a turn, and turns its errors into records, so that a failure loses no other result."""

import contextlib
import sys
import traceback
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from .errors import BenchmarkError
from .results import Record, Results, Sample, cpu, rate


@dataclass(frozen=True)
class Recorder:
    """Adds the records of one round to `results`. Messages do not include the path of `scratch`."""

    results: Results
    round: int
    scratch: Path

    def add(self, system: str, samples: Iterable[tuple[str, Sample]]) -> None:
        """Records each sample as soon as it exists."""
        for workload, sample in samples:
            rounded = Sample(**{name: round(value, 6) for name, value in asdict(sample).items()})
            self.results.records.append(Record(workload, system, self.round, rounded))
            if sample.operations > 1:
                figures = f"{rate(sample):,.0f}/s, {cpu(sample) * 1e6:,.0f} µs of CPU each"
            else:
                figures = f"{sample.seconds:.1f} s, {sample.server_cpu_seconds:.2f} s of CPU"
            print(f"  {system} {workload}: {figures}", file=sys.stderr)

    @contextlib.contextmanager
    def expecting(self, systems: Sequence[str], workloads: Sequence[str]) -> Iterator[None]:
        """If the block fails, records its error for each of the workloads that has no record yet, and continues."""
        try:
            yield
        except Exception as error:
            if not isinstance(error, BenchmarkError):
                traceback.print_exc()
            message = str(error) if isinstance(error, BenchmarkError) else repr(error)
            message = " ".join(message.replace(str(self.scratch), "DATA").split())
            print(f"  {' and '.join(systems)} FAILED: {message}", file=sys.stderr)
            done = {(record.system, record.workload) for record in self.results.records if record.round == self.round}
            missing = [(system, name) for system in systems for name in workloads if (system, name) not in done]
            self.results.records += [Record(name, system, self.round, error=message) for system, name in missing]
            if not missing:
                self.results.notes.append(f"The cleanup of {' and '.join(systems)} failed: {message}.")
