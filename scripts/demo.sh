#!/bin/bash
# Runs the demo with the k3s that the caller names or that is cached. The demo downloads what is still missing.
#
#   scripts/demo.sh HEPTO-NODE [OPTION...]
#
# The options --k3s and --images come first, then HEPTO_K3S and HEPTO_K3S_IMAGES, then the files of make download.
set -euo pipefail
cd "$(dirname "$0")/.."

program=$1
options=("${@:2}")

has_option() {
    local option
    for option in "${options[@]}"; do
        [[ $option != "$1" && $option != "$1"=* ]] || return 0
    done
    return 1
}

# Adds an option with its value, unless the value is empty or the caller has passed the option.
default() {
    [ -z "$2" ] || has_option "$1" || options+=("$1=$2")
}

default --k3s "${HEPTO_K3S:-}"
default --images "${HEPTO_K3S_IMAGES:-}"

downloads=${HEPTO_CACHE:-target/downloads}
release=$downloads/github.com/k3s-io/k3s/releases/download/$(sed -n 's/^K3S=//p' versions.env)
case $(uname -m) in
aarch64) binary=$release/k3s-arm64 images=$release/k3s-airgap-images-arm64.tar.zst ;;
*) binary=$release/k3s images=$release/k3s-airgap-images-amd64.tar.zst ;;
esac
if ! has_option --k3s && [ -f "$binary" ]; then
    default --k3s "$binary"
    [ ! -f "$images" ] || default --images "$images"
fi

cache=target/demo
default --cache $cache
has_option --auto || options+=(--auto)

# The demo runs as root, and the owner of target/ must be able to run make clean.
trap '[ ! -d $cache ] || chown -R --reference=target $cache' EXIT
"$program" demo "${options[@]}"
