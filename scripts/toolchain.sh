#!/bin/sh
# Installs what building and testing need and this machine lacks: Debian packages and a Rust toolchain.
# Arguments are more of the same, as command:package. Says nothing when all is there. Prints the target that
# `make static` builds for, as its last line.
set -eu

say() { echo "toolchain: $*" >&2; }
quietly() { output=$("$@" 2>&1) || { say "$* failed: $output"; exit 1; }; }

# Command -> Debian package. musl-gcc compiles ring's C for the static binary.
missing=
need() { command -v "$1" >/dev/null 2>&1 || [ -x "/usr/sbin/$1" ] || missing="$missing $2"; }
need cc "gcc libc6-dev"
need musl-gcc musl-tools
# Cargo, rustup and pip download over HTTPS.
[ ! -e /etc/debian_version ] || need update-ca-certificates ca-certificates
# BUILD_ONLY=1 skips the test dependencies: a machine that only runs a node must not get a UPnP daemon.
if [ -z "${BUILD_ONLY:-}" ]; then
    need nft nftables
    need iptables-restore iptables
    need ip iproute2
    need ping iputils-ping
    need unshare util-linux
    need wireguard-go wireguard-go
    need wg wireguard-tools
    need miniupnpd miniupnpd-nftables
    need age age
    need restic restic
    need curl curl
    need jq jq
    need python3 python3
    need git git
    need curl curl
    need sysctl procps
    need shellcheck shellcheck
    need mkfs.ext4 e2fsprogs
    # The file systems of backup disks.
    need mkfs.btrfs btrfs-progs
    need mkfs.exfat exfatprogs
    need mkfs.vfat dosfstools
    need mkfs.xfs xfsprogs
    need mount.exfat-fuse exfat-fuse
    need fusefat fusefat
    need ntfs-3g ntfs-3g
    # Debian ships ensurepip, which venv needs, in a separate package.
    python3 -c 'import ensurepip' 2>/dev/null || missing="$missing python3-venv"
    [ -e /usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1 ] || [ -e "/usr/lib/$(uname -m)-linux-gnu/faketime/libfaketime.so.1" ] || missing="$missing libfaketime"
fi
for extra in "$@"; do need "${extra%%:*}" "${extra#*:}"; done
# BUILD_USER=NAME: root installs the packages that this user needs for the build, and nothing else.
builder_has() {
    if [ -n "${BUILD_USER:-}" ]; then runuser --login "$BUILD_USER" --shell /bin/bash --command "command -v $1"; else command -v "$1"; fi >/dev/null 2>&1
}
have_rustup=no
if builder_has rustup; then
    have_rustup=yes
elif ! builder_has cargo; then
    . /etc/os-release
    case "${ID:-}:${VERSION_ID:-}" in
        debian:12) missing="$missing rustc-web cargo-web rustfmt-web rust-web-clippy" ;;
        debian:* | ubuntu:2[4-9].*) missing="$missing rustup" ;;
        *) say "there is no Rust here: install rustup from your distribution or from Rust's own site, then try again"; exit 1 ;;
    esac
fi

if [ -n "$missing" ]; then
    command -v apt-get >/dev/null 2>&1 || { say "install these with your package manager, then try again:$missing"; exit 1; }
    say "installing Debian packages:$missing"
    scripts/as-root.sh apt-get -qq update >&2
    # shellcheck disable=SC2086  # a list of words on purpose
    scripts/as-root.sh env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300 install -y --no-install-recommends $missing >/dev/null
    command -v rustup >/dev/null 2>&1 && have_rustup=yes
fi

[ -z "${BUILD_USER:-}" ] || exit 0

machine=$(uname -m)
if [ "$have_rustup" = yes ]; then
    # Reads rust-toolchain.toml: channel, components and the static target.
    channel=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
    rustup toolchain list | grep -q "^$channel-" || rustup toolchain install --profile minimal "$channel" >&2
    quietly rustup component add --toolchain "$channel" clippy rustfmt
    quietly rustup target add --toolchain "$channel" "$machine-unknown-linux-musl"
    echo "$machine-unknown-linux-musl"
else
    required=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    installed=$(rustc --version | cut -d ' ' -f 2)
    if ! printf '%s\n' "$required" "$installed" | sort -C -V; then
        say "Rust $installed is older than $required; install rustup, or on Debian 12 rustc-web and cargo-web from bookworm-security"
        exit 1
    fi
    # Debian's own Rust has no musl target; glibc linked statically serves, but releases come from the first way.
    echo "$machine-unknown-linux-gnu"
fi
