#!/usr/bin/env bash
# Records a profile for profile-guided optimization; see docs/development/building.md.
# Usage: scripts/record-profile.sh OUTPUT_FILE
set -euo pipefail
[ $# = 1 ] || { sed -n 's/^# Usage/usage/p' "$0" >&2; exit 2; }
output=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
profdata=$(scripts/program.sh llvm-profdata)

export OZONE_CACHE=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
export CARGO_TARGET_DIR=$OZONE_CACHE/target-instrumented
# These variables would replace the flags below.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
# shellcheck source=/dev/null
. scripts/env.sh
# A wrapper changes the names of functions, which must match between the profile and the optimized build.
unset RUSTC_WORKSPACE_WRAPPER
work=$(mktemp -d)
# Build scripts and macros are instrumented too, and write their counters to the default directory.
unused=$CARGO_TARGET_DIR/build-profiles
trap 'rm -rf "$work" "$unused"' EXIT

# The optimized build must use the same Cargo profile and package, because both are part of each function's name.
cargo build --profile dist --locked -p ozone-cli --config "build.rustflags=['-Cprofile-generate=$unused']"
LLVM_PROFILE_FILE=$work/%m.profraw scripts/benchmark.sh train --program "$CARGO_TARGET_DIR/dist/ozone"
# --sparse leaves out the functions that never ran. They are then optimized as usual instead of for size, which matters
# for repair and for the vector code of other processors.
"$profdata" merge --sparse --output "$output" "$work"/*.profraw
