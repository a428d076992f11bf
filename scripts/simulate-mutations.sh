#!/usr/bin/env bash
# Shows that the cluster simulator finds bugs: puts old faults back, and requires that a scenario catches each.
#   scripts/simulate-mutations.sh [NAME...]           the named patches of testing/cluster-sim/mutations, or all
#   scripts/simulate-mutations.sh --check [NAME...]   only check that they apply, and that their scenarios exist
# A patch takes effect only if $MUTATION is its name, so one build serves all. See docs/development/simulation.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
readonly patches=$PWD/testing/cluster-sim/mutations scenarios=testing/cluster-sim/src/scenarios/mod.rs

# field NAME FIELD: prints a field of a patch's header.
field() {
    sed -n "/^--- /q; s/^$2: //p" "$patches/$1.patch"
}

# fail NAME TEXT: reports a problem, and makes the script exit with 1 at its end.
fail() {
    echo "$1: $2" >&2
    status=1
}

check() {
    local name=$1 patch=$patches/$1.patch scenario
    [ -f "$patch" ] || { echo "no mutation $name in $patches" >&2 && exit 2; }
    scenario=$(field "$name" Scenario)
    git apply --check "$patch" || fail "$name" "the patch no longer applies"
    grep -q "^+.*\"MUTATION\".*\"$name\"" "$patch" || fail "$name" "the patch does not compare \$MUTATION with its name"
    grep -qF "scenario!(\"$scenario\"," "$scenarios" || fail "$name" "the scenario '$scenario' is not in $scenarios"
    [[ $(field "$name" Seed) =~ ^[0-9]+$ ]] || fail "$name" "the patch names no seed"
}

# build DIRECTORY: builds the simulator with the patches in DIRECTORY, so that it is never taken for the real one.
build() {
    local source=$1/source target=$1/target name
    mkdir "$source" "$target"
    # The copies keep their times, so Cargo compiles only the patched crates and those that depend on them.
    git ls-files -z --cached --others --exclude-standard |
        tar -c --format=posix --null --ignore-failed-read -T - | tar -x -C "$source"
    tar -c --format=posix -C "$CARGO_TARGET_DIR" --exclude debug/incremental --ignore-failed-read lib debug |
        tar -x -C "$target"
    for name in "${names[@]}"; do git -C "$source" apply "$patches/$name.patch"; done
    # These are the flags of ./test. Others would change the features and profiles of dependencies, and rebuild them.
    (cd "$source" && cargo build --workspace --bins --tests --locked --target-dir "$target")
}

# catch NAME: requires that the patch's scenario passes without the mutation, and reports a violation with it.
catch() {
    local name=$1 arguments output
    arguments=(scenario "$(field "$name" Scenario)" --seed "$(field "$name" Seed)")
    if ! output=$(MUTATION='' "$simulator" "${arguments[@]}"); then
        fail "$name" "${arguments[*]} fails without the mutation"$'\n'"$output"
    elif output=$(MUTATION=$name "$simulator" "${arguments[@]}") || [[ $output != FAILED* ]]; then
        fail "$name" "NOT CAUGHT by ${arguments[*]}"
    else
        echo "$name: caught by ${arguments[*]}"
        sed -n 2p <<<"$output" | cut -c 1-240
    fi
}

status=0 checks_only=false
if [ "${1:-}" = --check ]; then checks_only=true && shift; fi
names=("$@")
if [ $# = 0 ]; then
    for patch in "$patches"/*.patch; do names+=("$(basename "$patch" .patch)"); done
fi
for name in "${names[@]}"; do check "$name"; done
if $checks_only || [ $status != 0 ]; then exit $status; fi

# shellcheck source=/dev/null
. scripts/env.sh
copy=$(mktemp -d -p "$OZONE_CACHE" mutations.XXXXXX)
trap 'rm -rf "$copy"' EXIT
build "$copy"
readonly simulator=$copy/target/debug/ozone-cluster-sim
for name in "${names[@]}"; do catch "$name"; done
exit $status
