#!/usr/bin/env bash
# Builds, checks and tests the console's web pages. See console/web/README.md.
#
#   scripts/console.sh build          rebuilds console/web/dist, which the ozone program embeds
#   scripts/console.sh format [FILE]  formats the sources
#   scripts/console.sh check          checks types, lints and formatting
#   scripts/console.sh check-dist     checks that console/web/dist matches the sources
#   scripts/console.sh types          regenerates src/api/schema.d.ts from the OpenAPI document on standard input
#   scripts/console.sh check-types    checks that file against the OpenAPI document on standard input
#   scripts/console.sh test [ARG...]  runs the browser tests on the embedded pages; the arguments are Playwright's
#   scripts/console.sh try [ARG...]   runs them on pages built from the sources, so that no Rust build is needed
#   scripts/console.sh screenshot     renews docs/images/console.png from the embedded pages; needs root
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
web=$root/console/web
specs=$root/integration-tests/console
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
# shellcheck source=/dev/null
. "$root/scripts/install.sh"

# Installs the locked packages once for all clones, and links them into this one.
install_packages() {
    local packages directory
    packages=$cache/console-$(sha256sum "$web/package-lock.json" | cut -c1-12)
    mkdir -p "$packages"
    (
        flock 9
        require_node
        if [ ! -e "$packages/complete" ]; then
            cp "$web"/{package.json,package-lock.json,.npmrc} "$packages"
            npm ci --prefix "$packages" --loglevel error --no-audit --no-fund >&2
            touch "$packages/complete"
        fi
        for directory in "$web" "$specs"; do
            [ "$(readlink "$directory/node_modules")" = "$packages/node_modules" ] && continue
            rm -rf "$directory/node_modules"
            ln -s "$packages/node_modules" "$directory/node_modules"
        done
    ) 9>"$packages/lock"
    PATH=$packages/node_modules/.bin:$PATH
}

# tool NAME ARG...: runs console/web/tools/NAME.ts.
tool() {
    (cd "$web" && node --input-type=module --eval "$(esbuild "tools/$1.ts")" "$@")
}

browser_tests() {
    install_browser
    (cd "$specs" && playwright test "$@")
}

run_prettier() {
    prettier --log-level warn --print-width 120 "$@"
}

sources=("$web"/{src,tools,eslint.config.js} "$specs" "!**/schema.d.ts")
install_packages
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
command=${1:-}
shift || true
case $command in
    build) tool build "${1:-$web/dist}" ;;
    format) run_prettier --write "${@:-${sources[@]}}" ;;
    check)
        # The package `typescript` stays at version 5, whose API openapi-typescript and typescript-eslint need.
        for project in "$web" "$web/tools" "$specs"; do
            "$web/node_modules/@typescript/native/bin/tsc" --project "$project"
        done
        (cd "$root" && eslint --max-warnings 0 --config "$web/eslint.config.js" "$web"/{src,tools} "$specs")
        run_prettier --check "${sources[@]}"
        ;;
    check-dist)
        tool build "$scratch"
        diff -rq "$scratch" "$web/dist" >&2 || { echo "run scripts/console.sh build" >&2; exit 1; }
        ;;
    types)
        tool types >"$scratch/schema.d.ts"
        cp "$scratch/schema.d.ts" "$web/src/api"
        ;;
    check-types)
        tool types >"$scratch/schema.d.ts"
        diff -u "$web/src/api/schema.d.ts" "$scratch/schema.d.ts" >&2 ||
            { echo "the API has changed: see \"API types\" in console/web/README.md" >&2; exit 1; }
        ;;
    test) browser_tests "$@" ;;
    try)
        tool build "$scratch"
        OZONE_CONSOLE_ASSETS=$scratch browser_tests "$@"
        ;;
    screenshot)
        require pngquant pngquant
        require ip iproute2
        install_browser
        python=$("$root/scripts/clients.sh")/python3
        env -C "$specs" PYTHONPATH="$root/integration-tests" OZONE_SCREENSHOTS="$scratch" \
            OZONE_CONSOLE_SPECS=screenshot.ts unshare --net --mount "$python" -B screenshot.py playwright test
        pngquant --force --strip --nofs --speed 1 --output "$root/docs/images/console.png" "$scratch/console.png"
        ;;
    *)
        sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2
        exit 2
        ;;
esac
