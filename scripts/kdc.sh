#!/usr/bin/env bash
# Manages a private Kerberos KDC on loopback for tests. It needs no root, and keeps all its files in DIRECTORY.
#
#   scripts/kdc.sh DIRECTORY create REALM PORT     creates the realm, and DIRECTORY/krb5.conf for clients and servers
#   scripts/kdc.sh DIRECTORY serve                 runs the KDC in the foreground
#   scripts/kdc.sh DIRECTORY keytab NAME PRINCIPAL...
#                                                  gives the principals new keys, and adds them to DIRECTORY/NAME.keytab
#   scripts/kdc.sh DIRECTORY run PROGRAM ARGUMENT...
#                                                  runs kinit, klist or kadmin.local for the realm
set -euo pipefail
usage='usage: scripts/kdc.sh DIRECTORY create|serve|keytab|run [ARGUMENT...]'
directory=$(realpath -m "${1:?$usage}")
action=${2:?$usage}
shift 2

programs=$("$(dirname "$0")/program.sh" krb5kdc)
programs=${programs%/usr/sbin/krb5kdc}
libraries=$(dirname "$(find "$programs" -type d -path '*/lib/*/krb5' | head -1)")
export PATH=$programs/usr/sbin:$programs/usr/bin:$PATH LD_LIBRARY_PATH=$libraries:${libraries/\/usr\/lib\///lib/}
export KRB5_CONFIG=$directory/krb5.conf KRB5_KDC_PROFILE=$directory/kdc.conf

create() {
    local realm=$1 address=127.0.0.1:$2
    mkdir -p "$directory"
    cat >"$KRB5_CONFIG" <<EOF
[libdefaults]
    default_realm = $realm
    default_ccache_name = FILE:$directory/default.cache
    dns_lookup_kdc = false
    dns_lookup_realm = false
    dns_canonicalize_hostname = false
    qualify_shortname = ""
    rdns = false
    udp_preference_limit = 1
[realms]
    $realm = {
        kdc = $address
    }
EOF
    cat >"$KRB5_KDC_PROFILE" <<EOF
[kdcdefaults]
    kdc_listen = $address
    kdc_tcp_listen = $address
[realms]
    $realm = {
        database_name = $directory/principals
        key_stash_file = $directory/stash
        supported_enctypes = aes256-cts:normal
    }
[dbmodules]
    db_module_dir = $libraries/krb5/plugins/kdb
[logging]
    default = FILE:$directory/kdc.log
EOF
    kdb5_util create -s -P "$(head -c 16 /dev/urandom | base64)" >/dev/null
}

add_to_keytab() {
    local keytab=$directory/$1.keytab principal
    shift
    for principal in "$@"; do
        kadmin.local getprinc "$principal" >/dev/null 2>&1 || kadmin.local addprinc -randkey "$principal"
        kadmin.local ktadd -q -k "$keytab" "$principal"
    done
}

case $action in
    create) create "$@" ;;
    serve) exec krb5kdc -n ;;
    keytab) add_to_keytab "$@" ;;
    run) exec "$@" ;;
    *) echo "$usage" >&2; exit 2 ;;
esac
