#!/bin/sh
# Builds the static release binary, and fails unless it is static and runs.
# TARGET=aarch64-unknown-linux-musl builds for another architecture (scripts/cross.sh says what that takes).
# PROFILE=release-lto builds with LTO, as for a release, and enforces the size limit.
set -eu
profile=${PROFILE:-release}
limit=32000000 # bytes

target=${TARGET:-$(BUILD_ONLY=1 scripts/toolchain.sh | tail -n 1)}
case "$target" in
    *-musl) ;;
    # The whole glibc goes in: needs its static archive, part of Debian's libc6-dev.
    *) export RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" ;;
esac
. scripts/cross.sh
# A k3s to carry inside; its bytes are not ours to keep small.
if [ -n "${EMBED_K3S:-}" ]; then
    EMBED_K3S=$(realpath -e "$EMBED_K3S")
    export EMBED_K3S
    limit=$((limit + $(stat -c %s "$EMBED_K3S")))
fi
# No paths of this machine in it, so that others get the same bytes.
RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$PWD=. --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo"
# Direct calls, instead of calls through the GOT, which a static binary does not need. What remains of it is still read-only.
RUSTFLAGS="$RUSTFLAGS -C relro-level=partial"
# Frame pointers shorten the unwind tables by more than they add to the code.
RUSTFLAGS="$RUSTFLAGS -C force-frame-pointers=yes"
export RUSTFLAGS
CARGO_BUILD_JOBS=${CARGO_BUILD_JOBS:-$(scripts/build-jobs.sh)}
export CARGO_BUILD_JOBS
# Folding identical instances of generic functions (ICF) needs lld, which rustup's toolchain has. Packed relocations need musl 1.2.4,
# which Rust has had since 1.93.
# -O2 merges the tails of strings.
set --
case "$target" in *-musl) set -- -C linker=rust-lld -C link-arg=--icf=all -C link-arg=-O2 ;; esac
[ "$target" != x86_64-unknown-linux-musl ] || set -- "$@" -C link-arg=-zpack-relative-relocs
cargo rustc --profile "$profile" --locked --package hepto-node --bin hepto-node --target "$target" -- "$@"
binary=target/$target/$profile/hepto-node
cp "$binary" target/hepto-node

size=$(stat -c %s target/hepto-node)
# The limit applies only to the released binary, which uses LTO and musl.
if [ "$profile" = release-lto ] && [ "${target##*-}" = musl ] && [ "$size" -gt "$limit" ]; then
    echo "static: $size bytes, more than $limit" >&2; exit 1
fi
# A dynamic program names its loader in the program header PT_INTERP.
if readelf -lW target/hepto-node | grep -q INTERP; then
    echo "static: target/hepto-node asks for a dynamic loader" >&2; exit 1
fi
if readelf -SW target/hepto-node | grep -q '\.symtab'; then
    echo "static: target/hepto-node has symbols, which nobody needs; see strip in Cargo.toml" >&2; exit 1
fi
if [ "${target%%-*}" = "$(uname -m)" ]; then
    # It must run where there is nothing but a kernel: an empty root.
    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    cp target/hepto-node "$root/hepto-node"
    if [ "$(id -u)" = 0 ]; then chroot "$root" /hepto-node --version; else target/hepto-node --version; fi
fi
echo "static: target/hepto-node, $target, $size bytes"
