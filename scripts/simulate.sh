#!/usr/bin/env bash
# Builds and runs the cluster simulator. See docs/development/simulation.md, or pass --help.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/env.sh
# --workspace and --examples select the same features as ./test, whose libraries are thus reused.
cargo build --workspace --examples --bin ozone-cluster-sim --locked --quiet
exec "$CARGO_TARGET_DIR/debug/ozone-cluster-sim" "$@"
