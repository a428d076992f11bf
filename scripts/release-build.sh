#!/usr/bin/env bash
# Builds the program with profile-guided optimization; see docs/development/building.md.
# Usage: scripts/release-build.sh OUTPUT_FILE
# If the program needs the prebuilt librocksdb.so, that is copied into the same directory.
set -euo pipefail
[ $# = 1 ] || { sed -n 's/^# Usage/usage/p' "$0" >&2; exit 2; }
output=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/record-profile.sh "$work/ozone.profdata"

# A new profile changes the code of every crate, so no earlier build could be reused.
export CARGO_TARGET_DIR=$work/target
# The new directory holds no other clone's build, so env.sh need not touch the sources.
mkdir "$CARGO_TARGET_DIR" && pwd >"$CARGO_TARGET_DIR/clone"
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
# shellcheck source=/dev/null
. scripts/env.sh
# A wrapper changes the names of functions, which must match between the profile and the optimized build.
unset RUSTC_WORKSPACE_WRAPPER
# The linker keeps the code that ran apart from the rest, so that fewer pages of the program become resident.
flags="'-Cprofile-use=$work/ozone.profdata', '-Clink-arg=-Wl,-z,keep-text-section-prefix'"
flags+=", '-Clink-arg=-Wl,-rpath,\$ORIGIN'"
cargo build --profile dist --locked -p ozone-cli --config "build.rustflags=[$flags]"
cp "$CARGO_TARGET_DIR/dist/ozone" "$output"
[ -z "${ROCKSDB_LIB_DIR:-}" ] || cp "$ROCKSDB_LIB_DIR/librocksdb.so" "$(dirname "$output")"
