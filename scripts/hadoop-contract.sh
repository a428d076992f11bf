#!/usr/bin/env bash
# Holds Hadoop's own tests of filesystems against a cluster: `scripts/hadoop-contract.sh URI [SUITE,SUITE]`, all suites where none is named (java/contract).
# URI is `$OZONE_HDFS_URI`, or `$OZONE_OFS_URI/VOLUME/BUCKET` of a bucket that is there. Needs a JDK and Maven. Prints failures and how many tests ran.
# With `--kerberos CORE_SITE_XML` before URI, the client uses those properties, `$KRB5_CONFIG` and `$KRB5CCNAME`.
set -uo pipefail
site=
if [ "${1:-}" = --kerberos ] && [ $# -ge 2 ]; then
    site=$2
    shift 2
fi
[ $# -ge 1 ] || { sed -n '2,4p' "$0" >&2; exit 2; }
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
suites=${2:-*}
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
if [ -n "$site" ]; then
    install -D "$site" "$out/contract/test-classes/core-site.xml" || exit 2
    export JAVA_TOOL_OPTIONS="-Djava.security.krb5.conf=${KRB5_CONFIG:-/etc/krb5.conf} ${JAVA_TOOL_OPTIONS:-}"
fi
mvn -q -B -Dstyle.color=never -f "$root/java" -Dout="$out" -Duri="$1" -Dtest="$(sed 's/\([^,]*\)/\1Test/g' <<<"$suites")" \
    -Dsurefire.failIfNoSpecifiedTests=false test >"$out/log" 2>&1
status=$?
python3 - "$out" <<'P'
import glob, sys, xml.etree.ElementTree as tree
run = failed = skipped = 0
for file in sorted(glob.glob(f"{sys.argv[1]}/contract/surefire-reports/TEST-*.xml")):
    for case in tree.parse(file).getroot().iter("testcase"):
        run += 1
        skipped += case.find("skipped") is not None
        wrong = case.find("failure") if case.find("failure") is not None else case.find("error")
        if wrong is not None:
            failed += 1
            print(f"{case.get('classname')}.{case.get('name')}: {(wrong.get('message') or wrong.text or '')[:300]}")
print(f"{run - failed - skipped} passed, {failed} failed, {skipped} skipped")
sys.exit(not run)
P
[ $? = 0 ] || { tail -n 40 "$out/log" >&2; exit 1; }
exit $status
