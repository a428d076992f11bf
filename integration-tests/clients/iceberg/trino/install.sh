#!/usr/bin/env bash
# Prints a directory with Trino's `lib`, and its Iceberg connector in `plugin`. Installs them once into the cache.
set -euo pipefail
# Maven Central has no later release of the server.
version=476
directory=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/trino-$version

unpack() {
    mkdir -p "$directory/plugin"
    cd "$directory"
    for artifact in "trino-server-core:$version:tar.gz" "trino-iceberg:$version:zip"; do
        mvn -q -B -Dstyle.color=never dependency:copy "-Dartifact=io.trino:$artifact" -DoutputDirectory=.
    done
    tar -xzf trino-server-core-*.tar.gz --strip-components=1 --exclude='*/bin' --exclude='*/secrets-plugin'
    rm -r plugin/*
    (cd plugin && jar -xf ../trino-iceberg-*.zip)
    rm trino-*
}

mkdir -p "$(dirname "$directory")"
exec 9>"$directory.lock"
flock 9
if [ ! -e "$directory/complete" ]; then
    rm -rf "$directory"
    unpack >&2
    touch "$directory/complete"
fi
echo "$directory"
