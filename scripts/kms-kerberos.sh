#!/usr/bin/env bash
# Checks SSE-KMS against Hadoop's KMS with Kerberos. Starts a KDC, the KMS and a temporary cluster on loopback, writes
# an object over S3 and reads it over S3 and WebHDFS. Needs a JDK (17 to 21), Maven and curl.
#
# OZONE_PROGRAM   the program to test (default: built from this clone)
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
module=$root/integration-tests/clients/kms
libraries=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/kms-$(sha256sum "$module/pom.xml" | cut -c1-12)
if [ -z "${OZONE_PROGRAM:-}" ]; then
    # shellcheck source=/dev/null
    . "$root/scripts/env.sh"
    (cd "$root" && cargo build --locked --quiet -p ozone-cli) >&2
    OZONE_PROGRAM=$CARGO_TARGET_DIR/debug/ozone
fi
if [ ! -e "$libraries/complete" ]; then
    mvn -q -B -Dstyle.color=never -f "$module" dependency:copy-dependencies -DoutputDirectory="$libraries" >&2
    touch "$libraries/complete"
fi
work=$(mktemp -d)
pids=()

finish() {
    local status=$?
    [ $status = 0 ] || tail -n 20 "$work"/kms.log "$work"/cluster/log/*.log >&2 || true
    [ ! -d "$work/cluster" ] || "$OZONE_PROGRAM" dev stop --data "$work/cluster" >/dev/null
    [ ${#pids[@]} = 0 ] || kill "${pids[@]}" || true
    wait
    rm -rf "$work"
}
trap finish EXIT

free_port() {
    python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'
}

# configuration NAME=VALUE...: prints a Hadoop configuration file.
configuration() {
    local property
    echo '<configuration>'
    for property in "$@"; do
        echo "<property><name>${property%%=*}</name><value>${property#*=}</value></property>"
    done
    echo '</configuration>'
}

request() {
    curl --silent --show-error --noproxy '*' --max-time 60 "$@"
}

s3() {
    request --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "$OZONE_S3_ENDPOINT$1"
}

kdc=("$root/scripts/kdc.sh" "$work/kdc")
"${kdc[@]}" create O3.TEST "$(free_port)"
"${kdc[@]}" serve 2>/dev/null &
pids+=($!)
"${kdc[@]}" keytab kms HTTP/localhost >/dev/null
"${kdc[@]}" keytab ozone ozone/localhost >/dev/null
export KRB5_CONFIG=$work/kdc/krb5.conf KRB5CCNAME=$work/kdc/admin.cache

port=$(free_port)
kms=http://localhost:$port/kms
mkdir "$work/conf"
configuration hadoop.security.authentication=kerberos >"$work/conf/core-site.xml"
configuration hadoop.kms.http.host=127.0.0.1 "hadoop.kms.http.port=$port" \
    "hadoop.kms.key.provider.uri=jceks://file@$work/keys.jceks" hadoop.kms.authentication.type=kerberos \
    "hadoop.kms.authentication.kerberos.keytab=$work/kdc/kms.keytab" \
    hadoop.kms.authentication.kerberos.principal=HTTP/localhost hadoop.kms.authentication.kerberos.name.rules=DEFAULT \
    'hadoop.kms.proxyuser.ozone.users=*' hadoop.kms.proxyuser.ozone.hosts=127.0.0.1 >"$work/conf/kms-site.xml"
configuration default.key.acl.MANAGEMENT=ozone 'default.key.acl.READ=*' "key.acl.own.ALL=ozone,$(id -un)" \
    key.acl.other.ALL=ozone >"$work/conf/kms-acls.xml"
java -Xmx512m --add-opens java.base/java.lang=ALL-UNNAMED -cp "$work/conf:$libraries/*" \
    -Dkms.config.dir="$work/conf" -Dkms.log.dir="$work" \
    -Dlog4j.configuration=log4j.properties -Djava.io.tmpdir="$work" -Djava.security.krb5.conf="$KRB5_CONFIG" \
    org.apache.hadoop.crypto.key.kms.server.KMSWebServer >"$work/kms.log" 2>&1 &
pids+=($!)
request --retry 60 --retry-delay 1 --retry-connrefused "$kms/v1/keys/names" >/dev/null 2>&1
"${kdc[@]}" run kinit -kt "$work/kdc/ozone.keytab" ozone/localhost
for key in own other; do
    request --fail --negotiate -u : -H 'Content-Type: application/json' -d "{\"name\": \"$key\"}" "$kms/v1/keys" >/dev/null
done
rm "$KRB5CCNAME"

"$OZONE_PROGRAM" dev --detach --data "$work/cluster" --{s3,om,scm,datanode}{,-http}-port=0 --{hdfs,webhdfs}-port=0 \
    --set "s3.kms=$kms" --set "s3.kms_keytab=$work/kdc/ozone.keytab" \
    --set s3.kms_principal=ozone/localhost@O3.TEST >/dev/null
# shellcheck source=/dev/null
. "$work/cluster/cluster.env"
sse=(-T "$0" -H 'x-amz-server-side-encryption: aws:kms' -H)
s3 /secret --fail -X PUT
s3 /secret/object --fail "${sse[@]}" 'x-amz-server-side-encryption-aws-kms-key-id: own'
s3 /secret/object --fail | cmp - "$0"
request --fail "$OZONE_WEBHDFS_ENDPOINT/webhdfs/v1/.reserved/volumes/s3v/secret/object?op=OPEN&user.name=$(id -un)" |
    cmp - "$0"
s3 /secret/denied "${sse[@]}" 'x-amz-server-side-encryption-aws-kms-key-id: other' | grep -q AccessDenied
echo "the S3 gateway and the OM used the KMS with Kerberos, and its key ACLs applied to the user"
