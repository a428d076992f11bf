#!/usr/bin/env bash
# Records a release for the compatibility tests of later builds (docs/development/releasing.md).
#
#     scripts/record-release.sh COMMIT [PROGRAM]
#
# PROGRAM is an `ozone` that was built from COMMIT; the default is a new build. The released source is compiled in
# either case, to list its interfaces. OZONE_RELEASE_BUILD names the directory that keeps this build between runs.
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,7s/^# \?//p' "$0" >&2; exit 2; }
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
commit=$(git -C "$root" rev-parse --verify "$1^{commit}")
name=${commit:0:8}
build=${OZONE_RELEASE_BUILD:-${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/record-$name}
program=$(realpath -m "${2:-$build/target/debug/ozone}")
records=$root/cli/testdata/$name
[ ! -e "$records" ] || { echo "$records exists, and the records of a release must not change" >&2; exit 1; }
work=$(mktemp -d)
mkdir "$work/lists" "$work/fixtures"
trap 'rm -rf "$work"' EXIT

# Runs Cargo on the released source.
released_cargo() {
    local options=(--config profile.dev.debug=false --config profile.dev.incremental=false)
    env -C "$build/src" -u RUSTC_WORKSPACE_WRAPPER OZONE_COMMIT="$commit" CARGO_TARGET_DIR="$build/target" \
        ROCKSDB_LIB_DIR="$rocksdb" cargo "${options[@]}" "$1" --locked -p ozone-cli "${@:2}"
}

# Unpacks the released source with this tree's `compatibility` module, which only tests compile.
unpack_release() {
    local path
    if [ "$(cat "$build/commit" 2>/dev/null)" != "$commit" ]; then
        [ ! -e "$build/src" ] || { echo "$build has the source of another commit" >&2; exit 1; }
        mkdir -p "$build/src" "$build/target/lib"
        git -C "$root" archive "$commit" | tar -x -C "$build/src"
        # Without the release's profiles, Cargo optimizes no package.
        git -C "$root" show "$commit:Cargo.toml" | awk '/^\[/ { skip = /^\[profile/ } !skip' >"$build/src/Cargo.toml"
        echo "$commit" >"$build/commit"
    fi
    for path in cli/src/compatibility{,.rs}; do
        diff -rN "$root/$path" "$build/src/$path" >/dev/null || cp -r "$root/$path" "$build/src/cli/src"
    done
    rocksdb=$("$build/src/scripts/rocksdb-prebuilt.sh")
    ln -sf "$rocksdb/librocksdb.so" "$build/target/lib"
}

check_program() {
    "$program" version | grep -F "$commit" || { echo "$program was not built from $commit" >&2; exit 1; }
}

list_admin_api() (
    local port ports=()
    for port in s3 s3-http hdfs webhdfs console om om-http scm scm-http datanode datanode-http; do
        ports+=("--$port-port=0")
    done
    "$program" dev --detach --data "$work/cluster" --datanodes 1 "${ports[@]}" >/dev/null
    trap '"$program" dev stop --data "$work/cluster"' EXIT
    # shellcheck source=/dev/null
    . "$work/cluster/cluster.env"
    python3 "$root/scripts/release/admin_api.py" "$OZONE_CONSOLE_ENDPOINT" >"$work/lists/admin-api.txt"
)

add_tests() {
    local crate
    for crate in rust/tests/it:../../../.. object-store/tests:../../..; do
        cat >>"$root/clients/${crate%:*}/compatibility.rs" <<END

#[allow(unused_imports, clippy::all, reason = "the list is generated and only has to compile")]
mod release_$name {
    include!("${crate#*:}/cli/testdata/$name/items-${crate%%/*}.txt");
}
END
    done
    cat >>"$root/integration-tests/tests/it/release_fixture.rs" <<END

#[test]
fn opens_and_modifies_cluster_of_release_$name() {
    opens_and_modifies("$name");
}

#[test]
fn opens_certificates_and_restores_backup_of_release_$name() {
    opens_and_restores("$name");
}
END
}

unpack_release
# With `--tests`, the program shares its dependencies with the test that writes the lists.
[ $# -ge 2 ] || released_cargo build --bins --tests
check_program
OZONE_RECORD=$work/lists released_cargo test --bin ozone compatibility::
for crate in rust object-store; do
    python3 "$root/scripts/release/rust_items.py" "$build/src/clients/$crate" >"$work/lists/items-$crate.txt"
done
list_admin_api
python=$("$root/scripts/clients.sh")/python3
export AWS_EC2_METADATA_DISABLED=true PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$root/integration-tests
"$python" "$root/integration-tests/clients/release_fixture.py" make "$program" "$work/fixtures/$name"
for kind in disks sites; do
    OZONE_PROGRAM=$program "$root/integration-tests/suites/upgrade/stored/isolate.sh" \
        "$python" -m suites.upgrade.stored record "$kind" "$work/fixtures/$name-$kind"
done
# Even the backup of an empty cluster has a file above the repository's limit. It is encrypted, and does not compress.
find "$work/fixtures/$name-backup" -type f -size +256k -exec split -b 256k -d {} {}.piece \; -delete

# The repository changes only after everything has been recorded.
cp -r "$work/lists" "$records"
cp -r "$work/fixtures"/* "$root/integration-tests/fixtures"
add_tests
echo "Recorded $name. Run ./test, and commit the new files."
