#!/bin/sh
# Creates the service user and its directory. No service is started or restarted, because a new host has no cluster yet
# and the hosts of a cluster must restart one at a time.
#
# In an upgrade, the units start the program that preinst has kept. This script deletes it if the host and its cluster
# are ready for the new release, and otherwise fails, so that `dpkg --configure` runs the checks again.
set -e

previous=/usr/libexec/ozone-previous

# Replaces the caller's variables for O3 with those of the units. Their file is not a shell script.
use_service_environment() {
    for name in $(env | grep -oE '^(OZONE|AWS)_[A-Za-z0-9_]*'); do
        unset "$name"
    done
    [ -e /etc/ozone/environment ] || return 0
    while IFS= read -r assignment; do
        [ -z "$assignment" ] || export "${assignment?}"
    done <<EOF
$(sed -nE -e ':join' -e '/^\s*[^#;[:space:]].*\\$/{N;s/\\\n//;b join' -e '}' -e 's/\s+$//' \
        -e '/=\s*".*"$/s/\\(["\\$`])/\1/g' -e "s/=\s*([\"'])(.*)\1\$/=\2/" \
        -e 's/^\s*([A-Za-z_][A-Za-z0-9_]*)\s*=\s*/\1=/p' /etc/ozone/environment)
EOF
}

# Checks the roles that have their own units, or else those of `ozone server`.
check_settings() {
    roles=
    for unit in /etc/systemd/system/*.wants/ozone@*.service; do
        [ -L "$unit" ] || continue
        role=${unit##*@}
        roles=${roles:+$roles,}${role%.service}
    done
    /usr/bin/ozone config check ${roles:+"--role=$roles"}
}

check_cluster() {
    status=0
    # The check copies the OM's store, and /tmp may be in memory.
    report=$(TMPDIR=/var/tmp /usr/bin/ozone admin upgrade check) || status=$?
    [ -z "$report" ] || printf '%s\n' "$report"
    [ $status = 4 ] || return $status
    # With a report, the layouts are ready, and only a manager can check the rest. Without one, no manager has
    # responded, which is normal only on a host that is stopped or has just the command line.
    if [ -z "$report" ] && pgrep --uid ozone >/dev/null; then
        return 4
    fi
    echo "ozone: warning: this host cannot check the whole cluster; before you start the new release here, run" \
        "'ozone admin upgrade check' on a manager" >&2
}

is_ready() (
    use_service_environment && check_settings && check_cluster
)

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
    # This comes before the checks, because the units of the previous release may not know of the kept program.
    if [ -d /run/systemd/system ]; then
        systemctl --system daemon-reload || echo "ozone: failed to reload the systemd units" >&2
    fi
    if [ -e $previous ] && [ "${OZONE_UPGRADE_CHECKS-}" != false ] && ! is_ready; then
        cat >&2 <<EOF

ozone: this host or its cluster is not ready for the new release, for the reasons above.
The services keep running the previous release, also after a restart. Its command line is $previous.
Follow the advice above, and then run:

    dpkg --configure ozone

To upgrade a stopped cluster of an older release, or to skip the checks for another reason, run:

    OZONE_UPGRADE_CHECKS=false dpkg --configure ozone

EOF
        exit 1
    fi
    rm -f $previous
fi
