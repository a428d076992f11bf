#!/usr/bin/env bash
# Runs a command in the environment of the stored servers, which is the same on every machine: the host name `fixture`,
# only a loopback network, four empty filesystems, and an unprivileged user. All processes end with this script.
set -euo pipefail
export PATH=$PATH:/usr/sbin:/sbin
# shellcheck disable=SC2016 # The inner shell expands the variables.
exec unshare --user --map-root-user --mount --uts --net --pid --fork --kill-child --mount-proc bash -ec '
    hostname fixture
    ip link set lo up
    # Every distribution has this directory, and the mount hides no checkout or cache.
    for path in /var/spool{,/disk1,/disk2,/disk3}; do
        mkdir -p "$path"
        mount -t tmpfs -o size=16g,mode=755 disk "$path"
    done
    exec unshare --user --map-user=65534 --map-group=65534 env HOME=/var/spool USER=nobody "$@"
' isolate "$@"
