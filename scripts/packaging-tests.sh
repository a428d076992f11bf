#!/usr/bin/env bash
# Tests the artifacts on test hosts, which needs root.
# Usage: scripts/packaging-tests.sh [package|tarball|compose|kubernetes|cargo-install]...
#
# The default is every test except cargo-install, which makes a release build of the last commit. OZONE_DIST names the
# output of `cargo xtask dist`; without it, the debug build is packaged. Exits with 1 if a test fails, and with 2 if the
# machine cannot run the tests.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
[ $# -gt 0 ] || set -- package tarball compose kubernetes
for name; do
    case $name in
        package | tarball | compose | kubernetes | cargo-install) ;;
        *) echo "unknown test \`$name\`: expected package, tarball, compose, kubernetes or cargo-install" >&2; exit 1 ;;
    esac
done
if ! unshare --net --mount true 2>/dev/null; then
    echo "SKIPPED: creating network namespaces is not permitted; run this script as root" >&2
    exit 2
fi
# shellcheck source=/dev/null
. "$root/scripts/install.sh"
for need in ip:iproute2 openssl:openssl systemd-analyze:systemd dpkg-shlibdeps:dpkg-dev adduser:adduser ps:procps; do
    require "${need%:*}" "${need#*:}"
done
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"

if [ -z "${OZONE_DIST:-}" ] && [ "$*" != cargo-install ]; then
    OZONE_DIST=$work/dist
    (
        cd "$root"
        # shellcheck source=/dev/null
        . scripts/env.sh
        # These are the flags of ./test, whose build is thus reused.
        cargo build --workspace --bins --tests --locked --quiet
        "$CARGO_TARGET_DIR/debug/xtask" dist --programs "$CARGO_TARGET_DIR/debug" --out "$OZONE_DIST" >/dev/null
    )
fi
OZONE_DIST=$(realpath "${OZONE_DIST:-.}")
python=$("$root/scripts/clients.sh")/python3
export OZONE_DIST PYTHONPATH=$root/integration-tests/clients/operations AWS_EC2_METADATA_DISABLED=true

status=0
for name; do
    case $name in
        compose)
            DOCKER_COMPOSE=$("$root/scripts/program.sh" docker-compose)
            export DOCKER_COMPOSE
            ;;
        kubernetes)
            HELM=$("$root/scripts/program.sh" helm)
            KUBE_APISERVER=$("$root/scripts/program.sh" kube-apiserver)
            export HELM KUBE_APISERVER
            ;;
        cargo-install)
            # With the directory and variables of `cargo xtask dist`, RocksDB is not compiled again.
            export OZONE_INSTALL_ROOT=$work/install
            # Cargo would take the crates of another commit there for those of this one, and the reverse.
            forget_workspace() { rm -rf "$cache"/target-rocksdb-source/{clone,release/.fingerprint/ozone-*}; }
            forget_workspace
            (cd "$work" && env -u ROCKSDB_LIB_DIR RUSTFLAGS= CC=clang CXX=clang++ \
                CARGO_TARGET_DIR="$cache/target-rocksdb-source" cargo install --locked --root "$OZONE_INSTALL_ROOT" \
                --git "file://$root" --rev "$(git -C "$root" rev-parse HEAD)" ozone-cli)
            forget_workspace
            "$OZONE_INSTALL_ROOT/bin/ozone" version | grep "$(git -C "$root" rev-parse HEAD)"
            ;;
    esac
    if unshare --net --mount "$python" -B "$root/integration-tests/clients/packaging/main.py" "$name"; then
        echo "$name: ok"
    else
        echo "$name: FAILED"
        status=1
    fi
done
exit $status
