#!/usr/bin/env bash
# Usage: scripts/hdfs-differential.sh URI[,URI] [SEED]...
# Runs random sequences of filesystem operations on a cluster and on a temporary HDFS, and compares the results.
# URI is `$OZONE_HDFS_URI` or webhdfs://HOST:PORT. The default seeds are 1 to 4. Needs a JDK and Maven.
# Run it as an admin of a cluster that has `om.groups={staff=['alice','bob'],wheel=['alice'],guests=['carol']}`.
#   OZONE_DIFFERENTIAL_STEPS=N      sets the length of a sequence (200)
#   OZONE_DIFFERENTIAL_SURVEY=true  reports one difference of every kind, instead of stopping at the first
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,7p' "$0" >&2; exit 2; }
[ $# -ge 2 ] || set -- "$1" 1 2 3 4
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
module=$root/java/differential
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
libraries=$cache/differential-$(sha256sum "$module/pom.xml" | cut -c1-12)
mkdir -p "$libraries"
(
    flock 9 # two tests on a fresh machine
    [ ! -e "$libraries/complete" ] || exit 0
    mvn -q -B -Dstyle.color=never -f "$module" dependency:copy-dependencies -DoutputDirectory="$libraries"
    touch "$libraries/complete"
) 9>"$libraries/lock" >&2

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
javac -J-XX:TieredStopAtLevel=1 -proc:none -cp "$libraries/*" -d "$scratch/classes" "$module"/src/test/java/o3/*/*.java
# A short run ends before the optimizing compiler pays for itself.
java -Xmx1g -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dfile.encoding=UTF-8 -Djava.io.tmpdir="$scratch" \
    -Dsteps="${OZONE_DIFFERENTIAL_STEPS:-200}" -Dsurvey="${OZONE_DIFFERENTIAL_SURVEY:-false}" \
    -cp "$scratch/classes:$module/src/test/resources:$libraries/*" o3.differential.Differential \
    "$root/docs/reference/hdfs-compatibility.md" "$scratch/hdfs" "$@"
