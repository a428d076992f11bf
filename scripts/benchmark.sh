#!/usr/bin/env bash
# Compares O3 with a baseline commit and with other stores; see docs/benchmarks.md and `scripts/benchmark.sh --help`.
# `scripts/benchmark.sh test` runs the benchmark's own unit tests.
set -euo pipefail
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
requirements=requirements.txt
[ "${1:-}" != tpcds ] || requirements="requirements-tpcds.txt"
# clients.sh takes a path relative to integration-tests/clients.
python=$("$scripts/clients.sh" "../../scripts/benchmark/$requirements")/python3
export PYTHONPATH=$scripts
if [ "${1:-}" = test ]; then
    exec "$python" -m unittest discover --quiet -t "$scripts" -s "$scripts/benchmark/tests" -p '*_test.py'
fi
exec "$python" -m benchmark "$@"
