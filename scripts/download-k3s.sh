#!/bin/bash
# Downloads a k3s release for `make test-k3s-release` and verifies it against the release's SHA-256 checksums.
#
#   scripts/download-k3s.sh DIR     writes DIR/k3s and the air-gap image archive in DIR/images
#
#   HEPTO_K3S_VERSION=v1.36.5+k3s1  default: the version in versions.env
#   HEPTO_K3S_MIRROR=URL            default: the k3s project's releases
set -euo pipefail

die() {
    echo "download-k3s: $*" >&2
    exit 1
}

default_version() {
    sed -n 's/^K3S=//p' "$(dirname "$0")/../versions.env"
}

out=${1:?usage: scripts/download-k3s.sh DIR}
version=${HEPTO_K3S_VERSION:-$(default_version)}
[[ $version =~ ^v[0-9]+\.[0-9]+\.[0-9]+(-rc[0-9]+)?\+k3s[0-9]+$ ]] ||
    die "'$version' is not a k3s release; set HEPTO_K3S_VERSION, for example to v1.36.5+k3s1"
url=${HEPTO_K3S_MIRROR:-https://github.com/k3s-io/k3s/releases/download}/${version/+/%2B}

case $(uname -m) in
    x86_64) arch=amd64 binary=k3s ;;
    aarch64) arch=arm64 binary=k3s-arm64 ;;
    *) die "unsupported architecture: $(uname -m)" ;;
esac
images=k3s-airgap-images-$arch.tar.zst
checksums=sha256sum-$arch.txt

mkdir -p "$out/images"
staging=$(mktemp -d -p "$out")
trap 'rm -rf "$staging"' EXIT

download() {
    curl --fail --silent --show-error --location --proto-redir =https --retry 3 --connect-timeout 30 --max-time 900 \
        --output "$staging/$1" "$url/$1" || die "cannot download $url/$1"
}

download "$checksums"
for file in "$binary" "$images"; do
    expected=$(awk -v file="$file" '$2 == file { print $1 }' "$staging/$checksums")
    [ -n "$expected" ] || die "$checksums has no checksum for $file"
    download "$file"
    actual=$(sha256sum <"$staging/$file" | cut -d ' ' -f 1)
    [ "$actual" = "$expected" ] || die "checksum mismatch for $file: expected $expected, got $actual"
done

install -m 0755 "$staging/$binary" "$out/k3s"
mv "$staging/$images" "$out/images/"
echo "download-k3s: $out/k3s is $version"
