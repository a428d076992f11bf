#!/usr/bin/env bash
# Runs Apache Hive (embedded metastore, Tez in local mode) with its warehouse on a running cluster. Needs Maven and a JDK.
#
#   scripts/hive.sh "$OZONE_HDFS_URI"
set -euo pipefail
uri=${1:?usage: scripts/hive.sh hdfs://HOST:PORT}
project=$(cd "$(dirname "$0")/../integration-tests/clients/hive" && pwd)
out=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/hive
mkdir -p "$out"
cd "$out"
if ! cmp -s "$project/pom.xml" resolved.xml; then
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn -B -q -f "$project" dependency:build-classpath -Dmdep.outputFile="$PWD/classpath"
    cp "$project/pom.xml" resolved.xml
fi
rm -rf run
mkdir run
cd run
opens=()
for package in io lang net nio util util.concurrent util.concurrent.atomic util.regex; do
    opens+=("--add-opens=java.base/java.$package=ALL-UNNAMED")
done
CLASSPATH=.:$(cat ../classpath)
export CLASSPATH
javac -J-XX:TieredStopAtLevel=1 -proc:none -d . "$project/Warehouse.java"
echo "Hive's log: $PWD/hive.log"
exec java -XX:TieredStopAtLevel=1 -Xmx2g "${opens[@]}" -Djava.io.tmpdir="$PWD" \
    -Dlog4j.configurationFile="$project/log4j2.properties" Warehouse "$uri" 2>hive.log
