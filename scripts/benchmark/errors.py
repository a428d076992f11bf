"""The benchmark's error type."""


class BenchmarkError(Exception):
    """A failure whose message names the cause, so that it needs no traceback."""
