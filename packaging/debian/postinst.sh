#!/bin/sh
# Creates the service user and its directory. No service is started or restarted, because a new host has no cluster yet
# and the hosts of a cluster must restart one at a time.
set -e

if [ "$1" = configure ]; then
    if ! getent passwd ozone >/dev/null; then
        adduser --quiet --system --group --home /var/lib/ozone --no-create-home --gecos "O3 object store" ozone
    fi
    # An existing directory keeps its mode. Only one that belongs to root, such as a new mount point, changes its owner.
    if [ ! -e /var/lib/ozone ]; then
        install -d -m 0750 -o ozone -g ozone /var/lib/ozone
    elif [ -z "$2" ] && [ "$(stat -L -c %u /var/lib/ozone)" = 0 ]; then
        chown ozone:ozone /var/lib/ozone
    fi
    if [ -d /run/systemd/system ]; then
        systemctl --system daemon-reload || echo "ozone: failed to reload the systemd units" >&2
    fi
fi
