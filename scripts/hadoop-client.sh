#!/usr/bin/env bash
# Runs a program of integration-tests/clients/hadoop with Hadoop's own client: `scripts/hadoop-client.sh NAME [ARGUMENT]...`.
# Each says at its top what it takes. Needs a JDK and Maven.
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,3p' "$0" >&2; exit 2; }
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
programs=$root/integration-tests/clients/hadoop
ozonefs=$root/java/ozonefs/src/main/java/org/apache/hadoop/fs/ozone
out=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/hadoop-$(cat "$root/java/contract/pom.xml" "$ozonefs"/*.java "$programs"/*.java | sha256sum | cut -c1-12)
mkdir -p "$out"
(
    flock 9 # two tests on a fresh machine
    [ ! -e "$out/complete" ] || exit 0
    mvn -q -B -Dstyle.color=never -f "$root/java" -Dout="$out" compile dependency:copy-dependencies -DexcludeGroupIds=org.o3
    javac -proc:none -cp "$out/contract/dependency/*" -d "$out/programs" "$programs"/*.java
    touch "$out/complete"
) 9>"$out/lock" >&2
exec java -Xmx1g ${OZONE_JAVA_OPTIONS:-} -XX:+UseSerialGC -cp "$out/programs:$out/ozonefs/classes:$out/contract/dependency/*" "$@"
