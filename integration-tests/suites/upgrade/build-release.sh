#!/usr/bin/env bash
# Prints a directory with the Debian package of the release at the commit $1. Builds it from the Git history if it is
# not in the cache. Run it in the repository's root.
set -euo pipefail
release=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/release-$1
if [ ! -e "$release/SHA256SUMS" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    mkdir "$work/source"
    git archive "$1" | tar -x -C "$work/source"
    # The release has its own versions of RocksDB and Rust.
    ROCKSDB_LIB_DIR=$("$work/source/scripts/rocksdb-prebuilt.sh")
    OZONE_COMMIT=$(git rev-parse "$1")
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct "$1")
    export ROCKSDB_LIB_DIR OZONE_COMMIT SOURCE_DATE_EPOCH
    export CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_LTO=off
    cd "$work/source"
    cargo --version >/dev/null 2>&1 || rustup toolchain install >&2
    cargo build --locked --quiet -p ozone-cli
    install -D "$ROCKSDB_LIB_DIR/librocksdb.so" "$work/target/lib/librocksdb.so"
    # The package depends on Debian's libraries, also if the host prefers those of another compiler.
    LD_LIBRARY_PATH=/usr/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH) \
        cargo xtask dist --only deb --programs "$work/target/debug" --out "$release" >&2
fi
echo "$release"
