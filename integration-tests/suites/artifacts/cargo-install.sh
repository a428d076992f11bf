#!/usr/bin/env bash
# Installs the last commit into the directory $1 with `cargo install`. Run it in the repository's root.
set -euo pipefail
repository=$PWD
# The directory is that of `cargo xtask dist`, so that RocksDB is compiled only once.
target=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/target-rocksdb-source
# Cargo would take the crates of another commit there for those of this one, and the reverse.
forget_workspace() { rm -rf "$target"/{clone,dist/.fingerprint/ozone-*}; }
forget_workspace
trap forget_workspace EXIT
cd "$1"
export HOST_CXXFLAGS="-DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT -DROCKSDB_MALLOC_USABLE_SIZE"
env -u ROCKSDB_LIB_DIR RUSTFLAGS= CC=clang CXX=clang++ CARGO_TARGET_DIR="$target" cargo install --locked --root "$1" \
    --profile dist --git "file://$repository" --rev "$(git -C "$repository" rev-parse HEAD)" ozone-cli
