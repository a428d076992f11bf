#!/usr/bin/env bash
# Runs the suites in integration-tests/suites. The arguments are those of pytest, with paths from the repository's root.
# OZONE_PROGRAM names the program to test. By default it is the debug build, which is brought up to date.
# As root, the suites with test hosts run without an outward route.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=/dev/null
. scripts/install.sh
# Debian has `ip` and `mkfs.ext4` in directories that a plain user's PATH lacks.
export PATH=$PATH:/usr/sbin:/sbin
install_for_clients
[ "$EUID" != 0 ] || require ip iproute2
clients=$(scripts/clients.sh)
if [ -z "${OZONE_PROGRAM:-}" ]; then
    # shellcheck source=/dev/null
    . scripts/env.sh
    # These are the flags of ./test, whose build is thus reused.
    cargo build --workspace --bins --tests --locked
    export OZONE_PROGRAM=$CARGO_TARGET_DIR/debug/ozone
fi
export PYTHONPATH=$PWD/integration-tests PYTHONDONTWRITEBYTECODE=1 AWS_EC2_METADATA_DISABLED=true
exec "$clients/python3" -P integration-tests/harness/launcher.py \
    --config-file=integration-tests/pytest.ini --rootdir=. "$@"
