"""The cost of a job, with the price file and the formula of `ozone freon dfsio --prices`."""

import math
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..catalog import GIB
from ..errors import BenchmarkError
from ..results import Figure, Missing, Results, Sample

DEFAULT_PRICES = Path(__file__).resolve().parents[1] / "prices.toml"


@dataclass(frozen=True)
class Prices:
    """The prices of one fully used core and of one GiB of memory for an hour, in any currency."""

    core_hour: float = 0.0
    memory_gib_hour: float = 0.0

    def cost(self, sample: Sample) -> float:
        """Returns the cost of the CPU time and the memory of the servers and the client."""
        cpu_seconds = sample.server_cpu_seconds + sample.client_cpu_seconds
        memory_gib_seconds = (sample.server_memory_bytes + sample.client_memory_bytes) / GIB * sample.seconds
        return (cpu_seconds * self.core_hour + memory_gib_seconds * self.memory_gib_hour) / 3600


def load_prices(path: Path) -> Prices:
    """Reads a price file."""
    try:
        fields = tomllib.loads(path.read_text())
    except (OSError, ValueError) as error:
        raise BenchmarkError(f"failed to read prices from {path}: {error}") from error
    for name, value in fields.items():
        if name not in ("core_hour", "memory_gib_hour"):
            raise BenchmarkError(f"{path}: unknown price `{name}`; expected `core_hour` or `memory_gib_hour`")
        if type(value) not in (int, float) or not 0 <= value < math.inf:
            raise BenchmarkError(f"{path}: `{name}` must be a number that is not negative")
    return Prices(**fields)


def job_cost(results: Results, steps: Sequence[str], system: str, prices: Prices) -> Figure:
    """Returns the sum of the median costs of a job's steps."""
    costs = [results.median(step, system, prices.cost) for step in steps]
    for missing in Missing:
        if missing in costs:
            return missing
    return sum(cost for cost in costs if not isinstance(cost, Missing))
