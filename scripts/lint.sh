#!/usr/bin/env bash
# Lints the Python, shell, Go, Java, JavaScript and TypeScript files, and type-checks those that are not tests.
# Also lints the GitHub workflows. Arguments select the languages.
# Files in scripts/lint/exempt.txt are skipped. A language's tools are installed only if it has a file to check.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
config=$PWD/scripts/lint
cache=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}
# shellcheck source=/dev/null
. scripts/install.sh

# Sets `files` to the files that match the patterns and are not exempt, and `sources` to those that are not tests.
# Fails if there are none.
select_files() {
    local file
    files=() sources=()
    while IFS= read -r -d '' file; do
        if [ ! -f "$file" ] || grep -qxF -- "$file" "$config/exempt.txt"; then
            continue
        fi
        files+=("$file")
        case $file in
            integration-tests/harness/*) sources+=("$file") ;;
            integration-tests/* | */test/* | */tests/* | *_test.* | *.test.*) ;;
            *) sources+=("$file") ;;
        esac
    done < <(git ls-files -z --cached --others --exclude-standard -- "$@")
    [ ${#files[@]} -gt 0 ]
}

# Prints the cache directory for the tools that a file of scripts/lint pins.
tools_directory() {
    echo "$cache/lint-$(sha256sum "$config/$1" | cut -c1-12)"
}

lint_python() {
    local tools
    # clients.sh takes a path relative to integration-tests/clients.
    tools=$(scripts/clients.sh ../../scripts/lint/requirements.txt)
    tools=${tools%/bin}
    "$tools/bin/ruff" check --quiet --no-cache --config "$config/ruff.toml" "${files[@]}"
    if [ ${#sources[@]} -gt 0 ]; then
        "$tools/bin/mypy" --strict --follow-imports silent --no-error-summary --cache-dir "$tools/cache" "${sources[@]}"
    fi
}

lint_shell() {
    require shellcheck shellcheck
    shellcheck --shell bash "${files[@]}"
}

# `go vet` includes the type check. It reads whole packages, so findings in exempt files are left out.
lint_go() {
    local file findings exempt report
    require_go
    for file in "${files[@]}"; do
        findings=$(gofmt -d "$file" 2>&1) || [ -n "$findings" ]
        if [ -z "$findings" ] && ! report=$(cd "$(dirname "$file")" && go vet . 2>&1); then
            exempt=$(sed -n "s|^$(dirname "$file")/\(.*\)|\1:|p" "$config/exempt.txt")
            findings=$(grep -vF -e "${exempt:-# }" -e '# ' -e 'go: downloading ' <<<"$report") || [ -z "$findings" ]
        fi
        [ -z "$findings" ] || { printf '%s:\n%s\n' "$file" "$findings" >&2; return 1; }
    done
}

# Java's type checker is the compiler, which the end-to-end tests run.
lint_java() {
    local tools
    tools=$(tools_directory pom.xml)
    require_jdk
    if [ ! -e "$tools/complete" ]; then
        mvn -q -B -f "$config/pom.xml" dependency:copy-dependencies -DoutputDirectory="$tools"
        touch "$tools/complete"
    fi
    java -cp "$tools/*" com.puppycrawl.tools.checkstyle.Main -c "$config/checkstyle.xml" "${files[@]}"
}

lint_javascript() {
    local tools
    tools=$(tools_directory package.json)
    require_node
    if [ ! -e "$tools/complete" ]; then
        mkdir -p "$tools"
        cp "$config/package.json" "$tools"
        npm install --prefix "$tools" --silent --no-audit --no-fund
        touch "$tools/complete"
    fi
    # The configuration is written beside the packages that it imports.
    cat >"$tools/eslint.config.mjs" <<'END'
import js from "@eslint/js";
import globals from "globals";
export default [js.configs.recommended, { languageOptions: { globals: { ...globals.browser, ...globals.node } } }];
END
    "$tools/node_modules/.bin/eslint" --max-warnings 0 --config "$tools/eslint.config.mjs" "${files[@]}"
    if [ ${#sources[@]} -gt 0 ]; then
        "$tools/node_modules/.bin/tsc" --noEmit --strict --allowJs --checkJs --skipLibCheck --module nodenext \
            --typeRoots "$tools/node_modules/@types" "${sources[@]}"
    fi
}

# All TypeScript belongs to the console, whose bundle is generated and so is compared with a fresh build instead.
lint_typescript() {
    scripts/console.sh check
    scripts/console.sh check-dist
}

# actionlint checks the steps' scripts only if it finds ShellCheck.
lint_workflows() {
    local actionlint
    require shellcheck shellcheck
    actionlint=$(scripts/program.sh actionlint)
    "$actionlint" "${files[@]}"
}

[ $# -gt 0 ] || set -- python shell go java javascript typescript workflows
for language; do
    case $language in
        python) if select_files '*.py'; then lint_python; fi ;;
        shell) if select_files '*.sh' test; then lint_shell; fi ;;
        go) if select_files '*.go'; then lint_go; fi ;;
        java) if select_files '*.java'; then lint_java; fi ;;
        javascript) if select_files '*.js' '*.mjs' '*.cjs' ':!console/web'; then lint_javascript; fi ;;
        typescript) if select_files '*.ts' '*.tsx'; then lint_typescript; fi ;;
        workflows) if select_files '.github/workflows/*.yml'; then lint_workflows; fi ;;
        *) echo "usage: scripts/lint.sh [python|shell|go|java|javascript|typescript|workflows]..." >&2 && exit 2 ;;
    esac
done
