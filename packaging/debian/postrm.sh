#!/bin/sh
# Even a purge keeps /var/lib/ozone and the disks, and the user that owns them.
set -e

if [ "$1" = purge ]; then
    rm -f /etc/systemd/system/multi-user.target.wants/ozone.service \
        /etc/systemd/system/multi-user.target.wants/ozone@*.service
fi
if [ "$1" = remove ] || [ "$1" = purge ]; then
    if [ -d /run/systemd/system ]; then
        systemctl --system daemon-reload || echo "ozone: failed to reload the systemd units" >&2
    fi
fi
