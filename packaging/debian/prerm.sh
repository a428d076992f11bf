#!/bin/sh
# Stops the services if the package is removed. An upgrade leaves them running.
set -e

if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl --system stop ozone.service 'ozone@*.service'
fi
