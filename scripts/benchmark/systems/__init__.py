"""Starts and stops the stores that the benchmark compares."""
