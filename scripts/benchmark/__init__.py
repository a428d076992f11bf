"""The benchmark that compares O3 with a baseline commit and with other stores. Run it with scripts/benchmark.sh."""
