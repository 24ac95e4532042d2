#!/bin/bash
# What ten times the usual costs a node (tests/scale): measures the released program, and writes docs/benchmarks/scale.md. Root.
set -euo pipefail
cd "$(dirname "$0")/.."
[ "$(id -u)" = 0 ] || { echo "scale: it builds network namespaces and needs root; try: sudo -E make scale" >&2; exit 1; }
scripts/toolchain.sh wg:wireguard-tools >/dev/null
page=docs/benchmarks/scale.md
table=$(mktemp)
trap 'rm -f "$table"' EXIT

cargo build --workspace --bins --test scale --locked
HEPTO_NODE=$PWD/target/hepto-node HEPTO_SCALE_TABLE=$table \
    cargo test --workspace --locked --test scale -- --test-threads=1 --nocapture
{
    echo "# Ten times the usual"
    echo
    echo "Written by \`make scale\`, with Linux $(uname -r | cut -d. -f1,2). All nodes share $(nproc) cores of an $(sed -n 's/^model name\t: //p' /proc/cpuinfo | head -n 1)."
    echo "Memory is all that the program has at that time, or had at most."
    echo
    echo "| what | usual | ten times as much | time, times | memory, times |"
    echo "|---|---|---|---|---|"
    cat "$table"
} >"$page.new"
mv "$page.new" "$page"
cat "$page"
