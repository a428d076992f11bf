#!/usr/bin/env bash
# Builds and runs the cluster simulator. See docs/development/simulation.md, or pass --help.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/env.sh
cargo build --profile simulation -p ozone-cluster-sim --locked --quiet
exec "$CARGO_TARGET_DIR/simulation/ozone-cluster-sim" "$@"
