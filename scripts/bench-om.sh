#!/usr/bin/env bash
# Fills a key-space manager with many keys and measures it by RPC; prints the table of docs/benchmarks.md.
#
#   scripts/bench-om.sh [KEYS] [FOLDER]     100 million keys take 7 GB and some minutes; the folder must not exist and is removed afterwards
#
# OZONE            the program (default: the release build)
# OM_MEMORY        om.store_memory (default 1GiB)
# MEMORY_CGROUP    a memory cgroup to run in, so that the page cache does not hide reads: its `tasks` or `cgroup.procs` file
set -euo pipefail
keys=${1:-1000000} folder=${2:-/var/tmp/ozone-bench-om}
ozone=${OZONE:-${CARGO_TARGET_DIR:-${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/target}/release/ozone}
[ -x "$ozone" ] || { echo "bench-om: no program at $ozone; build it with: cargo build --release -p ozone-cli" >&2; exit 1; }
[ ! -e "$folder" ] || { echo "bench-om: $folder exists" >&2; exit 1; }
[ -z "${MEMORY_CGROUP:-}" ] || echo $$ >"$MEMORY_CGROUP"
trap '"$ozone" dev stop --data "$folder" >/dev/null 2>&1 || true; rm -rf "$folder"' EXIT

seconds() { # of a command
    local begun; begun=$(date +%s%N)
    "$@" >/dev/null
    echo $((($(date +%s%N) - begun) / 1000000)) | sed 's/\(.*\)\(...\)$/\1.\2/; s/^\./0./'
}
start() { "$ozone" dev --data "$folder" --processes --detach "$@"; }
stop() { "$ozone" dev stop --data "$folder" >/dev/null; }
row() { # what, then the arguments of ommg
    local what=$1; shift
    . "$folder/cluster.env"
    OZONE_PIDS=$(tr ' ' '\n' <<<"$OZONE_PIDS" | grep '^om=') timeout 600 "$ozone" freon ommg -b big --errors-max 5 "$@" |
        awk -v what="$what" '
            $1 ~ /^(CREATE|INSERT|OVERWRITE|STAT|LIST|DELETE)$/ && $3 ~ /^[0-9]+$/ { rate = $4; p50 = $7; p99 = $9; errors = $3 }
            $3 == "keys," { rate = rate " (" int($4) " keys)" }
            $1 == "om" { print "| " what " | " rate " | " p50 " | " p99 " | " $3 " | " $6 " |" (errors ? " " errors " errors" : "") }'
}

port=(--s3-port 0 --s3-http-port 0 --om-port 0 --om-http-port 0 --scm-port 0 --scm-http-port 0 --datanode-port 0 --datanode-http-port 0)
start "${port[@]}" --datanodes 1 --set om.store_memory="${OM_MEMORY:-1GiB}" >/dev/null
echo "| load | per s | p50 ms | p99 ms | CPU µs each, OM | OM resident MiB |"
echo "| --- | --- | --- | --- | --- | --- |"
row "create, 256 callers, empty OM" -r ONE -n 300000 -t 256 -p first
stop
filled=$(seconds "$ozone" freon omgen --config "$folder/ozone.toml" -b big -n "$keys")
size=$(du -sm "$folder/om" | cut -f1)
started=$(seconds start)
row "first stats, 64 callers" -o stat -k "$keys" -n 200000 -t 64
row "stat, 64 callers" -o stat -k "$keys" -n 300000 -t 64
row "stat, 8 callers" -o stat -k "$keys" -n 50000 -t 8
row "stat of 1,000 keys a call" -o stat -k "$keys" -n 500 -t 4 --batch 1000
row "page of 1,000 keys" -o list -k "$keys" -n 2000 -t 2 --batch 1000
row "create with sorted names, 256 callers" -n 300000 -t 256 -p second
row "create with random names, 256 callers" -o insert -k "$keys" -n 300000 -t 256
row "create with random names, 16 callers" -o insert -k "$keys" -n 30000 -t 16
row "overwrite of random keys, 256 callers" -o overwrite -k "$keys" -n 300000 -t 256
if [ "$keys" -le 10000000 ]; then
    row "delete of 1,000 keys a call, 5 of 6 keys" -o delete -n $((keys * 5 / 6 / 1000)) -t 4 --batch 1000
    row "page of 1,000 keys afterwards" -o list -k "$keys" -n 2000 -t 2 --batch 1000
fi
metrics=$(curl -s "http://$("$ozone" dev status --data "$folder" | awk '$1 == "om" { print $4 }')/metrics" | grep '^ozone_store_gets_total')
. "$folder/cluster.env"
kill -9 $(tr ' ' '\n' <<<"$OZONE_PIDS" | cut -d= -f2)
sleep 1
killed=$(seconds start)
echo
echo "$keys keys filled in $filled s, $size MiB on disk; the cluster served again after $started s, and after kill -9 of everything in $killed s"
echo "gets by the data blocks they read:"
echo "$metrics"
