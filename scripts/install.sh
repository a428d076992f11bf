# Sourced by ./run and ./test: installs what they need and is not there, through the system's package manager, without questions.
# Everything that is there already is left alone, and nothing is asked of the network then.

# packages NAME...: installs those Debian packages.
_ozone_packages() {
    if ! command -v apt-get >/dev/null; then
        echo "this system has no apt-get; install these yourself (names are Debian's): $*" >&2
        return 1
    fi
    local as_root=()
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || { echo "not root and no sudo; install these first: $*" >&2; return 1; }
        as_root=(sudo)
    fi
    echo "installing: $*" >&2
    # The lists may be old or absent: a first attempt without them saves the update where they are good.
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >&2 && return
    "${as_root[@]}" apt-get update -q >&2
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >&2
}

_ozone_have_libclang() {
    local library
    for library in /usr/lib/llvm-*/lib/libclang.so /usr/lib/*/libclang*.so ${LIBCLANG_PATH:+"$LIBCLANG_PATH"/libclang*.so}; do
        [ -e "$library" ] && return
    done
    return 1
}

# require COMMAND PACKAGE: installs the Debian package if the command is missing.
require() {
    command -v "$1" >/dev/null || _ozone_packages "$2"
}

# require_version NAME MINIMUM COMMAND...: fails unless the first version that the command prints is MINIMUM or later.
# Debian's packages of these toolchains are too old, so they are not installed.
require_version() {
    local name=$1 minimum=$2 found
    shift 2
    found=$("$@" 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)*' | sed -n 1p) || true
    printf '%s\n' "$minimum" "${found:-0}" | sort --version-sort --check=quiet && return
    echo "install $name $minimum or later (found: ${found:-none})" >&2
    return 1
}

require_go() {
    require_version Go 1.27 go version
}

require_node() {
    require_version Node.js 26 node --version
}

require_jdk() {
    require_version JDK 25 javac --version && require_version Maven 3.10 mvn --batch-mode --version
}

# Prints the path of the Python that .python-version names, or else of a later one.
# That file stays at 3.14 until PyIceberg has wheels for 3.15.
find_python() {
    local version python
    version=$(<"$(dirname "${BASH_SOURCE[0]}")/../.python-version")
    python=python$version
    "$python" --version >/dev/null 2>&1 || python=python3
    require_version Python "$version" "$python" --version && "$python" -c 'import sys; print(sys.executable)'
}

# Installs the browser of the console's tests. Whether a page fits a phone depends on the font.
install_browser() {
    require "${OZONE_CHROMIUM:-chromium}" chromium || return 1
    { command -v fc-list >/dev/null && [ -n "$(fc-list Inter)" ]; } || _ozone_packages fonts-inter
}

# What a build needs.
install_for_build() {
    local missing=() cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    command -v c++ >/dev/null || missing+=(g++)
    _ozone_have_libclang || missing+=(libclang-dev) # bindgen reads RocksDB's C header
    if [ "${OZONE_ROCKSDB:-prebuilt}" = source ] || [ "$(uname -sm)" != "Linux x86_64" ]; then
        command -v clang++ >/dev/null || missing+=(clang) # a third faster than gcc at RocksDB
    elif ! compgen -G "$cache/rocksdb-*/librocksdb.so" >/dev/null; then
        command -v mvn >/dev/null || missing+=(maven)
        command -v unzip >/dev/null || missing+=(unzip)
    fi
    command -v git >/dev/null || missing+=(git)
    if [ ${#missing[@]} -gt 0 ]; then
        _ozone_packages "${missing[@]}" || return 1
    fi
    [ -e "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
    if ! command -v cargo >/dev/null; then
        _ozone_packages rustup || {
            echo "no Rust toolchain, and no package of rustup: install Rust (rust-toolchain.toml names the version) and try again" >&2
            return 1
        }
    fi
    # Where cargo is rustup's, this fetches the version that rust-toolchain.toml names.
    if ! (cd "$(dirname "${BASH_SOURCE[0]}")/.." && cargo --version >/dev/null); then
        echo "cargo does not run: install the Rust version that rust-toolchain.toml names" >&2
        return 1
    fi
}

# What the end-to-end tests need besides.
install_for_clients() {
    local missing=()
    command -v curl >/dev/null || missing+=(curl)
    command -v mkfs.ext4 >/dev/null || [ -x /usr/sbin/mkfs.ext4 ] || missing+=(e2fsprogs) # power cuts
    command -v openssl >/dev/null || missing+=(openssl) # a certificate for nginx
    command -v xz >/dev/null || missing+=(xz-utils) # the clusters of earlier releases
    if [ ${#missing[@]} -gt 0 ]; then
        _ozone_packages "${missing[@]}" || return 1
    fi
}
