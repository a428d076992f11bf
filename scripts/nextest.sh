#!/usr/bin/env bash
# Runs Rust tests from the build of ./test. The arguments are those of `cargo nextest run`, such as parts of test names.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
nextest=$(scripts/program.sh cargo-nextest)
# shellcheck source=/dev/null
. scripts/env.sh
cargo build --workspace --bins --tests --locked
export OZONE_PROGRAM=${OZONE_PROGRAM:-$CARGO_TARGET_DIR/debug/ozone}
# Tests spend much of their time waiting for timers, so more of them run at a time than there are cores.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((2 * $(nproc)))}
# The Hadoop clients of the tests end before the optimizing compiler pays for itself.
export OZONE_JAVA_OPTIONS=-XX:TieredStopAtLevel=1
# The tests without faults start one cluster here (integration-tests/src/cluster/shared.rs).
OZONE_SHARED_CLUSTER=$(mktemp -d)
export OZONE_SHARED_CLUSTER
stop_shared_cluster() {
    local status=$? data=$OZONE_SHARED_CLUSTER/data
    [ ! -e "$data/cluster.env" ] || "$OZONE_PROGRAM" dev stop --data "$data" || status=$?
    rm -rf "$OZONE_SHARED_CLUSTER"
    exit $status
}
trap stop_shared_cluster EXIT
"$nextest" nextest run --workspace --tests --locked --cargo-profile dev --cargo-quiet "$@"
