#!/usr/bin/env bash
# Follows the operations manual on test hosts that run the Debian package, which needs root.
# Usage: scripts/operations-tests.sh short|long|from-0.1.0 [--omit STEP...]
#
# OZONE_DIST              the output of `cargo xtask dist`; without it, OZONE_PROGRAM or the debug build is packaged
# OZONE_PREVIOUS_PACKAGE  the package to upgrade from; by default the same program under another version
# OZONE_FIRST_RELEASE     a directory with bin/ozone of release 0.1.0; by default it is built from the Git history
#
# Exits with 1 if the test fails, and with 2 if the machine cannot run it.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
form=${1:-}
case $form in
    short | long | from-0.1.0) ;;
    *) echo "usage: scripts/operations-tests.sh short|long|from-0.1.0" >&2; exit 1 ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/upper" "$work/work" "$work/root"
if ! (cd "$work" && unshare --net --mount mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root); then
    echo "test hosts need root, network namespaces and overlayfs" >&2
    exit 2
fi
# shellcheck source=/dev/null
. "$root/scripts/install.sh"
for need in ip:iproute2 dpkg-shlibdeps:dpkg-dev adduser:adduser ps:procps /usr/bin/python3:python3; do
    require "${need%:*}" "${need#*:}"
done

if [ -z "${OZONE_DIST:-}" ]; then
    if [ -z "${OZONE_PROGRAM:-}" ]; then
        # shellcheck source=/dev/null
        . "$root/scripts/env.sh"
        # These are the flags of ./test, whose build is thus reused.
        (cd "$root" && cargo build --workspace --bins --tests --locked --quiet)
        OZONE_PROGRAM=$CARGO_TARGET_DIR/debug/ozone
    fi
    programs=$(realpath "$(dirname "$OZONE_PROGRAM")") OZONE_DIST=$work/dist
    (cd "$root" && "$programs/xtask" dist --programs "$programs" --only deb --out "$OZONE_DIST" >/dev/null)
fi
arguments=("$form" "$OZONE_DIST"/ozone_*.deb)
[ -z "${OZONE_PREVIOUS_PACKAGE:-}" ] || arguments+=(--previous "$OZONE_PREVIOUS_PACKAGE")

if [ "$form" = from-0.1.0 ]; then
    release=${OZONE_FIRST_RELEASE:-$cache/release-d36e603}
    if [ -z "${OZONE_FIRST_RELEASE:-}" ] && [ ! -e "$release/bin/ozone" ]; then
        mkdir "$work/source"
        git -C "$root" archive d36e603 | tar -x -C "$work/source"
        library=$("$root/scripts/rocksdb-prebuilt.sh")
        (cd "$work/source" && ROCKSDB_LIB_DIR=$library CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0 \
            cargo build --locked --quiet -p ozone-cli)
        install -D "$library/librocksdb.so" "$release/lib/librocksdb.so"
        install -D "$work/target/debug/ozone" "$release/bin/ozone"
    fi
    arguments+=(--first-release "$release")
fi
unshare --net --mount "$("$root/scripts/clients.sh")/python3" -B "$root/integration-tests/clients/operations/main.py" \
    "${arguments[@]}" "${@:2}" || exit 1
