#!/usr/bin/env bash
# Shows that the cluster simulator finds bugs: puts old faults back, one at a time, and runs seeds until one fails.
#   scripts/simulate-mutations.sh [NAME...]   the named patches of testing/cluster-sim/mutations, or all of them
#   scripts/simulate-mutations.sh --check     only check that the patches still apply
# The patches are applied to a temporary copy. See docs/development/simulation.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
readonly seeds_max=1000 patches=$PWD/testing/cluster-sim/mutations

if [ "${1:-}" = --check ]; then
    status=0
    for patch in "$patches"/*.patch; do
        git apply --check "$patch" || { echo "update $patch: it no longer applies" >&2 && status=1; }
    done
    exit $status
fi

names=("$@")
if [ $# = 0 ]; then
    for patch in "$patches"/*.patch; do names+=("$(basename "$patch" .patch)"); done
fi
for name in "${names[@]}"; do
    [ -f "$patches/$name.patch" ] || { echo "no mutation $name in $patches" >&2 && exit 2; }
done

copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$copy"
cd "$copy"
# With a build directory of its own, a mutated program is never taken for the real one.
export CARGO_TARGET_DIR=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/target-mutations
# shellcheck source=/dev/null
. scripts/env.sh
readonly mutated=$CARGO_TARGET_DIR/debug/ozone-cluster-sim original=$CARGO_TARGET_DIR/debug/original

build() {
    cargo build -p ozone-cluster-sim --locked --quiet
}

# find_seed NAME: prints the first seed that fails with the mutation and passes without it, and its violation.
find_seed() {
    local name=$1 first=1 arguments output seed
    read -ra arguments <<<"$(sed -n 's/^Arguments: //p' "$patches/$name.patch")"
    while [ "$first" -le $seeds_max ]; do
        output=$("$mutated" run --seed "$first" --count $((seeds_max - first + 1)) --fail-fast "${arguments[@]}") &&
            break
        seed=$(awk '$1 == "FAILED" { print $2 }' <<<"$output" | sort -n | sed -n 1p)
        [ -n "$seed" ] || { echo "$name: the simulator failed to run" >&2 && return 1; }
        if "$original" run --seed "$seed" --count 1 "${arguments[@]}" >/dev/null; then
            echo "$name: caught by seed $seed"
            sed -n "/^FAILED $seed /{n;p;}" <<<"$output"
            return
        fi
        echo "$name: seed $seed also fails without the mutation; skipping it" >&2
        first=$((seed + 1))
    done
    echo "$name: NOT CAUGHT in $seeds_max seeds"
    return 1
}

build
cp "$mutated" "$original"
status=0
for name in "${names[@]}"; do
    git apply "$patches/$name.patch"
    build
    find_seed "$name" || status=1
    git apply --reverse "$patches/$name.patch"
done
exit $status
