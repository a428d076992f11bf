#!/usr/bin/env bash
# Runs the slow deployment tests: certificates that expire, backups under failovers, recoveries, and a capture of the
# traffic between network namespaces. Also prints the time from three installed hosts to the first PUT.
# OZONE_PROGRAM names the program to test. Exits with 1 if a test fails, or else with 2 if the capture was skipped.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
if [ -z "${OZONE_PROGRAM:-}" ]; then
    # shellcheck source=/dev/null
    . "$root/scripts/env.sh"
    (cd "$root" && cargo build --locked --quiet -p ozone-cli)
    export OZONE_PROGRAM=$CARGO_TARGET_DIR/debug/ozone
fi
tests=("$("$root/scripts/clients.sh")/python3" -B "$root/integration-tests/clients/deployment/main.py")

skip() {
    echo "SKIPPED capture: $1" >&2
    exit 2
}

"${tests[@]}" first_put bootstrap_secret shared_secret expired_host expiry backup_of_three_managers
"${tests[@]}" rebuild_scm rebuild_with_new_root restore_older_scm restore_and_release
command -v ip >/dev/null || skip "the package iproute2 is not installed"
command -v tcpdump >/dev/null || skip "the package tcpdump is not installed"
unshare --net --mount true 2>/dev/null || skip "creating network namespaces is not permitted; run this script as root"
unshare --net --mount "${tests[@]}" capture
