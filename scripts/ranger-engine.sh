#!/usr/bin/env bash
# Usage: scripts/ranger-engine.sh SEED [DECISIONS]
# Compares libs/ranger with Apache Ranger's own engine on random policies, with 100,000 decisions for each service by
# default. Needs a JDK and Maven.
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,4p' "$0" >&2; exit 2; }
cd "$(dirname "${BASH_SOURCE[0]}")/.."
driver=integration-tests/clients/ranger
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
libraries=$cache/ranger-$(sha256sum "$driver/pom.xml" | cut -c1-12)
if [ ! -e "$libraries/complete" ]; then
    mvn -q -B -Dstyle.color=never -f "$driver" dependency:copy-dependencies -DoutputDirectory="$libraries" >&2
    touch "$libraries/complete"
fi

# Ranger reads the dates of tags in the JVM's time zone.
cargo run --locked --quiet --package ozone-ranger --example ranger_engine -- "$1" "${2:-100000}" \
    java -Xmx1g -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dfile.encoding=UTF-8 -Duser.timezone=UTC \
    -cp "$libraries/*" "$driver/RangerEngine.java"
