#!/usr/bin/env bash
# Runs Hadoop's clients with Kerberos: `scripts/kerberos-clients.sh [CLIENT]...`, or all if none is named.
# Starts a KDC and a secure cluster whose gateway requires one protection level. Prints one line per client.
#
#   shell      `hdfs dfs` after `kinit`, also as a proxy user
#   curl       `curl --negotiate` over WebHDFS
#   spark      a Spark job in local mode that logs in with a keytab
#   contract   Hadoop's filesystem contract tests
#
# OZONE_PROGRAM      the program to test (default: built from this clone)
# OZONE_PROTECTION   authentication, integrity or privacy (default)
# OZONE_SUITES       the contract suites, separated by commas (default: all)
set -uo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
protection=${OZONE_PROTECTION:-privacy}
realm=O3.TEST
all=(shell curl spark contract)

[ $# -gt 0 ] || set -- "${all[@]}"
for client in "$@"; do
    [[ " ${all[*]} " == *" $client "* ]] || { echo "unknown client $client; the clients are: ${all[*]}" >&2; exit 1; }
done
if [ -z "${OZONE_PROGRAM:-}" ]; then
    # shellcheck source=/dev/null
    . "$root/scripts/env.sh"
    (cd "$root" && cargo build --locked --quiet -p ozone-cli) >&2 || exit 1
    OZONE_PROGRAM=$CARGO_TARGET_DIR/debug/ozone
fi
work=$(mktemp -d)
kdc=("$root/scripts/kdc.sh" "$work/kdc")
kdc_pid=
export KRB5_CONFIG=$work/kdc/krb5.conf KRB5CCNAME=$work/alice.cache KRB5RCACHEDIR=$work HADOOP_CONF_DIR=$work/conf

finish() {
    "$OZONE_PROGRAM" dev stop --data "$work/cluster" >/dev/null 2>&1
    [ -z "$kdc_pid" ] || kill "$kdc_pid"
    rm -rf "$work"
}
trap finish EXIT

start_kdc() {
    local port name
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    "${kdc[@]}" create $realm "$port"
    "${kdc[@]}" keytab gateway nn/localhost HTTP/localhost
    for name in alice hive spark; do
        "${kdc[@]}" keytab "$name" "$name"
    done
    "${kdc[@]}" serve &
    kdc_pid=$!
    for _ in $(seq 100); do
        "${kdc[@]}" run kinit -kt "$work/kdc/alice.keytab" alice && return
        sleep 0.1
    done
    return 1
}

# The contract tests change the root directory and safe mode, so alice is an admin.
start_cluster() {
    local options=() name
    for name in s3 s3-tls s3-http hdfs webhdfs om om-http scm scm-http datanode datanode-http; do
        options+=("--$name-port" 0)
    done
    "$OZONE_PROGRAM" dev --secure --data "$work/cluster" --detach "${options[@]}" \
        --set "fs.kerberos.keytab=$work/kdc/gateway.keytab" --set "fs.kerberos.principal=nn/localhost@$realm" \
        --set "fs.rpc_protection=$protection" --set "fs.data_transfer_protection=$protection" \
        --set fs.proxy_users.hive.hosts=127.0.0.1 --set fs.proxy_users.hive.users=bob --set "om.admins=alice,$(id -un)"
}

write_core_site() {
    local property
    mkdir -p "$HADOOP_CONF_DIR"
    {
        echo '<configuration>'
        for property in "$@"; do
            echo "<property><name>${property%%=*}</name><value>${property#*=}</value></property>"
        done
        echo '</configuration>'
    } >"$HADOOP_CONF_DIR/core-site.xml"
}

dfs() {
    "$root/scripts/hadoop-client.sh" "-Djava.security.krb5.conf=$KRB5_CONFIG" "-Xbootclasspath/a:$HADOOP_CONF_DIR" \
        org.apache.hadoop.fs.FsShell "$@"
}

run_shell() {
    seq 100000 >"$work/numbers"
    dfs -put "$work/numbers" "$OZONE_HDFS_URI/numbers" &&
        dfs -appendToFile "$work/numbers" "$OZONE_HDFS_URI/numbers" &&
        dfs -cat "$OZONE_OFS_URI/s3v/hdfs/numbers" | cmp - <(cat "$work/numbers" "$work/numbers") &&
        "${kdc[@]}" run kinit -c "$work/hive.cache" -kt "$work/kdc/hive.keytab" hive &&
        KRB5CCNAME=$work/hive.cache HADOOP_PROXY_USER=bob dfs -put "$work/numbers" "$OZONE_HDFS_URI/bob" &&
        [ "$(dfs -stat %u "$OZONE_HDFS_URI/numbers" "$OZONE_HDFS_URI/bob" | xargs)" = "alice bob" ]
}

run_curl() {
    local url=${OZONE_WEBHDFS_TLS_ENDPOINT/127.0.0.1/localhost}/webhdfs/v1/curl
    local curl=(curl -fsSL --noproxy '*' --negotiate -u : --cacert "$work/cluster/tls.pem")
    "${curl[@]}" -T "$KRB5_CONFIG" "$url?op=CREATE" && "${curl[@]}" "$url?op=OPEN" | cmp - "$KRB5_CONFIG"
}

run_spark() {
    local bin
    bin=$("$root/scripts/clients.sh" spark/requirements.txt) || return
    PATH=$bin:$PATH SPARK_LOCAL_IP=127.0.0.1 KRB5CCNAME=$work/absent.cache spark-submit --master 'local[2]' \
        --principal "spark@$realm" --keytab "$work/kdc/spark.keytab" \
        --driver-java-options "-Djava.security.krb5.conf=$KRB5_CONFIG" --conf spark.ui.enabled=false \
        --conf "spark.sql.warehouse.dir=$work/warehouse" \
        "$root/integration-tests/clients/spark/job.py" "$OZONE_HDFS_URI/spark" spark
}

run_contract() {
    "$root/scripts/hadoop-contract.sh" --kerberos "$HADOOP_CONF_DIR/core-site.xml" "$OZONE_HDFS_URI" \
        "${OZONE_SUITES:-*}"
}

{ start_kdc && start_cluster; } >"$work/log" 2>&1 || { cat "$work/log" >&2; exit 1; }
# shellcheck source=/dev/null
. "$work/cluster/cluster.env"
write_core_site hadoop.security.authentication=kerberos "dfs.namenode.kerberos.principal=nn/localhost@$realm" \
    "hadoop.rpc.protection=$protection" "dfs.data.transfer.protection=$protection" \
    dfs.encrypt.data.transfer.cipher.suites=AES/CTR/NoPadding

status=0
for client in "$@"; do
    case $client in
        shell) run_shell ;;
        curl) run_curl ;;
        spark) run_spark ;;
        contract) run_contract ;;
    esac >"$work/log" 2>&1 && outcome=passed || outcome=FAILED
    if [ "$outcome" = FAILED ]; then
        status=1
        tail -n 40 "$work/log" >&2
    fi
    echo "$client: $outcome $(grep -oE '^[0-9]+ passed.*' "$work/log")"
done
[ "$status" = 0 ]
