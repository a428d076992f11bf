#!/usr/bin/env bash
# Prints a directory with bin/ozone of release 0.1.0, and builds it from the Git history if it is not in the cache.
# Run it in the repository's root.
set -euo pipefail
release=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/release-d36e603
if [ ! -e "$release/bin/ozone" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    mkdir "$work/source"
    git archive d36e603 | tar -x -C "$work/source"
    library=$(scripts/rocksdb-prebuilt.sh)
    (cd "$work/source" && ROCKSDB_LIB_DIR=$library CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0 \
        cargo build --locked --quiet -p ozone-cli)
    install -D "$library/librocksdb.so" "$release/lib/librocksdb.so"
    install -D "$work/target/debug/ozone" "$release/bin/ozone"
fi
echo "$release"
