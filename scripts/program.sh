#!/usr/bin/env bash
# Prints the path of a third-party program that the tests run, and installs it into the cache if it is missing.
# Usage: scripts/program.sh NAME
# Names: cargo-nextest aws registry restic nginx krb5kdc prometheus mc minio grpcurl tofu helm kube-apiserver
#        docker-compose actionlint slapd samba java21
# Names for the benchmark: garage weed
#
# Debian packages are unpacked rather than installed, because installing a server's package would start its service.
# Programs that Debian lacks come from conda-forge, and need micromamba. Without it, cargo-nextest is compiled.
set -euo pipefail
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
apt=(apt-get)

download_debian() {
    local missing=() plan prefix=''
    if [[ $1 == --* ]]; then
        [ "$1" = --dependencies ] || prefix=lib
        shift
        plan=$("${apt[@]}" install --simulate --no-install-recommends "$@") || return
        mapfile -t missing < <(awk -v pattern="^$prefix" '$1 == "Inst" && $2 ~ pattern { print $2 }' <<<"$plan")
    fi
    "${apt[@]}" download -q "$@" "${missing[@]}"
}

# Unpacks the packages. With --libraries, also unpacks the libraries that they need and the machine lacks.
# With --dependencies, unpacks all other such packages too.
unpack_debian() {
    mkdir -p "$directory"
    cd "$directory"
    if ! download_debian "$@"; then
        # The machine's package lists are old or absent. Fetching private ones needs no root.
        apt+=(-o "Dir::State::Lists=$directory/lists" -o "Dir::Cache=$directory/lists")
        mkdir -p lists/partial
        "${apt[@]}" update -q
        download_debian "$@"
    fi
    for package in ./*.deb; do
        dpkg-deb -x "$package" .
    done
    rm -rf lists ./*.deb
}

# Since Debian 13, promtool has a package of its own.
unpack_prometheus() {
    unpack_debian prometheus
    [ -e usr/bin/promtool ] || unpack_debian promtool
}

install_conda() {
    command -v micromamba >/dev/null || { echo "$name comes from conda-forge, which needs micromamba"; exit 1; }
    micromamba create -q -y -p "$directory" -c conda-forge "$@"
}

install_nextest() {
    local version=0.9.132
    if command -v micromamba >/dev/null; then
        install_conda "cargo-nextest=$version"
    else
        env -u CARGO_TARGET_DIR cargo install --locked --debug --config profile.dev.debug=false --root "$directory" \
            "cargo-nextest@$version"
    fi
}

name=${1:-}
case $name in
    cargo-nextest) path=bin/cargo-nextest install=(install_nextest) ;;
    registry) path=usr/bin/docker-registry install=(unpack_debian docker-registry) ;;
    restic) path=usr/bin/restic install=(unpack_debian restic) ;;
    nginx) path=usr/sbin/nginx install=(unpack_debian nginx) ;;
    krb5kdc) path=usr/sbin/krb5kdc install=(unpack_debian --libraries krb5-kdc krb5-admin-server krb5-user) ;;
    slapd) path=usr/sbin/slapd install=(unpack_debian --libraries slapd ldap-utils) ;;
    samba) path=usr/sbin/samba install=(unpack_debian --dependencies samba-ad-dc samba-ad-provision) ;;
    prometheus) path=usr/bin/prometheus install=(unpack_prometheus) ;;
    aws) path=bin/aws install=(install_conda awscli=2) ;;
    mc) path=bin/mc install=(install_conda minio-client) ;;
    grpcurl) path=bin/grpcurl install=(install_conda grpcurl) ;;
    tofu) path=bin/tofu install=(install_conda opentofu terraform-provider-aws) ;;
    helm) path=bin/helm install=(install_conda kubernetes-helm) ;;
    kube-apiserver) path=bin/kube-apiserver install=(install_conda kubernetes-server kubernetes-client etcd) ;;
    docker-compose) path=bin/docker-compose install=(install_conda docker-compose) ;;
    actionlint) path=bin/actionlint install=(install_conda actionlint) ;;
    # For the engines and the old Hadoop clients that do not run on Java 25.
    java21) path=lib/jvm/bin/java install=(install_conda openjdk=21) ;;
    minio) path=bin/minio install=(install_conda minio-server) ;;
    garage) path=bin/garage install=(install_conda garage) ;;
    weed) path=bin/weed install=(install_conda seaweedfs) ;;
    *)
        sed -n 's/^# Usage/usage/p; s/^# Names/names/p' "$0" >&2
        exit 2
        ;;
esac

directory=$cache/program-$name
mkdir -p "$cache"
exec 9>"$directory.lock"
flock 9
if [ ! -e "$directory/complete" ]; then
    rm -rf "$directory"
    "${install[@]}" >&2
    touch "$directory/complete"
fi
echo "$directory/$path"
