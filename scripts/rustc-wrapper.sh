#!/usr/bin/env bash
# Cargo's wrapper of rustc for the workspace's crates, which adds options for test executables.

# Tests and benchmarks run from TARGET/PROFILE/build/PACKAGE/HASH/out, and the prebuilt RocksDB is in TARGET/lib.
if [[ " $* " == *" --test "* || " $* " == *" --cfg test "* ]]; then
    # shellcheck disable=SC2016
    set -- "$@" -C 'link-arg=-Wl,-rpath,$ORIGIN/../../../../../lib'
fi
# A Cargo profile has one level for a library and its tests. The libraries at level 1 need it for the simulator, but
# optimizing their tests takes much longer than running them.
if [[ " $* " == *" --test "* && " $* " == *" opt-level=1 "* ]]; then
    exec "$@" -C opt-level=0
fi
exec "$@"
