#!/bin/bash
# Installs cargo-nextest VERSION as DIRECTORY/bin/cargo-nextest: from the PATH, from conda-forge, or else from source.
#
#   scripts/install-nextest.sh VERSION DIRECTORY
set -euo pipefail

version=$1
directory=$(realpath --canonicalize-missing "$2")

link_installed() {
    local path installed
    path=$(command -v cargo-nextest) || return
    installed=$("$path" nextest --version | awk 'NR == 1 { print $2 }')
    printf '%s\n' "$version" "$installed" | sort --check=quiet --version-sort || return
    mkdir -p "$directory/bin"
    ln -s "$path" "$directory/bin/"
}

install_from_conda() {
    local conda
    conda=$(command -v micromamba || command -v conda) || return
    "$conda" create --quiet --yes --prefix "$directory" --override-channels --channel conda-forge --no-deps "cargo-nextest=$version" >&2
}

# Unoptimized, which is much faster to build, and fast enough to start processes.
install_from_source() {
    echo "nextest: building cargo-nextest $version, once; to avoid that, put it or micromamba on the PATH" >&2
    CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --no-default-features --features default-no-update \
        --root "$directory" "cargo-nextest@$version"
}

rm -rf "$directory"
link_installed || install_from_conda || install_from_source
