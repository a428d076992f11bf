#!/usr/bin/env bash
# Cargo's wrapper of rustc for the workspace's crates: compiles test executables without optimization.
#
# A Cargo profile has one level for a library and its tests. The libraries at level 1 need it for the simulator, but
# optimizing their tests takes much longer than running them.
if [[ " $* " == *" --test "* && " $* " == *" opt-level=1 "* ]]; then
    exec "$@" -C opt-level=0
fi
exec "$@"
