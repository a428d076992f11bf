#!/usr/bin/env bash
# Builds and runs the cluster simulator. See docs/development/simulation.md, or pass --help.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/env.sh
# These are the flags of ./test, whose build is thus reused.
cargo build --workspace --bins --tests --locked --quiet
exec "$CARGO_TARGET_DIR/debug/ozone-cluster-sim" "$@"
