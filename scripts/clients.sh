#!/usr/bin/env bash
# Prints a folder of programs (aws, python3 with boto3) of the versions that integration-tests/clients/requirements.txt
# pins, installing them once into the cache. AWS CLI 1 comes from the Python registry; version 2 is not published there.
# `scripts/clients.sh daily/quick.txt` does the same for another list beside that one.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
requirements=$root/integration-tests/clients/${1:-requirements.txt}
folder=${OZONE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/ozone}/clients-$(cat "$root/.python-version" "$requirements" | sha256sum | cut -c1-12)

if [ ! -e "$folder/complete" ]; then
    echo "installing clients into $folder" >&2
    mkdir -p "$(dirname "$folder")"
    exec 9>"$folder.lock"
    flock 9 # two test runs on a fresh machine
    if [ ! -e "$folder/complete" ]; then
        rm -rf "$folder"
        . "$root/scripts/install.sh"
        python=$(find_python)
        "$python" -m venv "$folder" >&2
        "$folder/bin/pip" install --quiet --disable-pip-version-check -r "$requirements" >&2
        touch "$folder/complete"
    fi
fi
echo "$folder/bin"
