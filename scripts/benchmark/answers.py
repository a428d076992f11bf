"""Compares the rows that two SQL engines return for a query."""

import datetime
import decimal
import math
from collections.abc import Iterable, Sequence

Cell = float | str | None
# The engines round decimal averages and quotients to different numbers of digits.
RELATIVE_TOLERANCE, ABSOLUTE_TOLERANCE = 1e-3, 0.011


def _cell(value: object) -> Cell:
    if isinstance(value, int | float | decimal.Decimal):
        return None if math.isnan(value) else float(value)
    if isinstance(value, datetime.date):
        return value.isoformat()[:10]
    return None if value is None else str(value).rstrip()


def _equal(expected: Sequence[Cell], actual: Sequence[Cell]) -> bool:
    return len(expected) == len(actual) and all(
        math.isclose(a, b, rel_tol=RELATIVE_TOLERANCE, abs_tol=ABSOLUTE_TOLERANCE)
        if isinstance(a, float) and isinstance(b, float)
        else a == b
        for a, b in zip(expected, actual, strict=True)
    )


def _sorted(rows: Iterable[Sequence[object]]) -> list[list[Cell]]:
    return sorted(([_cell(value) for value in row] for row in rows), key=str)


def difference(expected: Sequence[Sequence[object]], actual: Sequence[Sequence[object]]) -> str | None:
    """Describes how the rows differ, or returns None. Their order does not count, because engines order ties freely."""
    if len(expected) != len(actual):
        return f"{len(actual)} rows instead of {len(expected)}"
    unmatched = _sorted(actual)
    for row in _sorted(expected):
        match = next((index for index, other in enumerate(unmatched) if _equal(row, other)), None)
        if match is None:
            return f"the row {row} is missing"
        del unmatched[match]
    return None
