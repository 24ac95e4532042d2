#!/bin/bash
# Runs the cluster tests and writes their report to target/cluster-test*.md. Root.
#
#   scripts/cluster.sh k3s|apps|ingress [NAME...]   a suite, or its tests whose names contain a NAME
#   scripts/cluster.sh conformance [NAME...]        Kubernetes' conformance suite, or its tests whose names contain a NAME
#   scripts/cluster.sh soak                         see tests/cluster/soak/README.md
#   scripts/cluster.sh disks|applications           see docs/development/benchmarks
#   scripts/cluster.sh images DIRECTORY             copies k3s, its images and those of the tests there, for a virtual machine
#
# docs/development/cluster-tests.md lists what each needs.
set -euo pipefail
cd "$(dirname "$0")/.."

say() { echo "cluster: $*" >&2; }
fail() { say "$*"; exit 1; }

kind=${1:-}
target=test-$kind
[ "$kind" != soak ] || target=soak
[[ ! $kind =~ disks|applications ]] || target=bench-$kind
[[ $kind =~ ^(k3s|apps|ingress|conformance|soak|disks|applications|images)$ ]] ||
    fail "usage: scripts/cluster.sh k3s|apps|ingress|conformance|soak|disks|applications|images"
page=target/cluster-test-$kind.md
[ "$(id -u)" = 0 ] || fail "it builds network namespaces and needs root; try: sudo -E make $target"

built=$PWD/target/cluster
mkdir -p "$built"
# A run needs its images until the end, and another one may start meanwhile.
images=$(mktemp -d -p "$built")
trap 'rm -rf "$images"' EXIT

for name in ${EXCLUDE:-}; do
    case $name in
    argo | cnpg | flux | released) unset "HEPTO_${name^^}" ;;
    esac
done
# Exports the suite's variables, and sets excluded_tests.
variables=$(python3 -B scripts/prerequisites.py resolve "$kind" "$images")
eval "$variables"
[ -z "${EXCLUDE:-}" ] || say "excluded: $EXCLUDE"

# Makes the paths in these variables absolute, because the tests run in another working directory.
resolve_paths() {
    for variable; do
        [ -n "${!variable:-}" ] || continue
        [ -e "${!variable}" ] || fail "$variable=${!variable} does not exist; check the path"
        export "$variable=$(realpath "${!variable}")"
    done
}

resolve_paths HEPTO_NODE HEPTO_K3S_NEXT HEPTO_GITEA_CHART HEPTO_GITEA_VALUES

soak() { PYTHONPATH=tests/cluster python3 -B -m soak "$@"; }

if [ "$kind" = soak ]; then
    SEED=${SEED:-$RANDOM}
    HEPTO_OUTPUT=$PWD/target/soak/$(date -u +%Y%m%dT%H%M%S)-seed-$SEED-masters-${MASTERS:-1}
    export SEED HEPTO_OUTPUT
    soak plan
fi

# The name of both the test and the Python package.
benchmark_name=${kind%s}_benchmark
benchmark() { PYTHONPATH=tests/cluster python3 -B -m "$benchmark_name" "$@"; }

if [[ $target == bench-* ]]; then
    HEPTO_BENCH_OUTPUT=$PWD/target/$target/$(date -u +%Y%m%dT%H%M%S)
    export HEPTO_BENCH_OUTPUT
    benchmark plan
fi

# Programs and their Debian packages. k3s brings its own containerd, runc and CNI plugins.
programs=(gcc:"gcc libc6-dev" iptables:iptables go:golang-go zstd:zstd)
[ -z "${HEPTO_ARGO:-}" ] || programs+=(redis-server:redis-server)
[ "$kind" != disks ] || programs+=(pg_ctlcluster:postgresql)
has_rotating_disks() { [[ $kind == disks || ($kind == soak && ${DISKS:-} == rotating) ]]; }
# This package has no program to look for.
! has_rotating_disks || [ -d /usr/include/fuse3 ] || programs+=(libfuse3-dev:libfuse3-dev)
[ "$kind" != conformance ] || programs+=(docker-registry:docker-registry)
[ "$kind" != apps ] || programs+=(prometheus:prometheus)
[ "$kind" != soak ] || programs+=(pg_ctlcluster:postgresql git:git mke2fs:e2fsprogs)
[[ ! $kind =~ ingress|soak ]] ||
    programs+=(age:age curl:curl knotd:knot knsupdate:knot-dnsutils unbound:unbound pebble:pebble miniupnpd:miniupnpd-nftables)
[ "$kind" != k3s ] || programs+=(pg_ctlcluster:postgresql sqlite3:sqlite3 restic:restic age:age git:git chattr:e2fsprogs curl:curl ipset:ipset
    wg-quick:wireguard-tools wireguard-go:wireguard-go)
scripts/toolchain.sh "${programs[@]}" >/dev/null

# The name of the pause image depends on the k3s version.
pause=$("$HEPTO_K3S" agent --help | sed -n 's/.*--pause-image .*default: "\([^"]*\)".*/\1/p')
[ -n "$pause" ] || fail "$HEPTO_K3S agent --help shows no default for --pause-image; set HEPTO_K3S to a k3s binary"

say "building the test images"
(
    cd tests/pod-image
    CGO_ENABLED=0 go build -buildvcs=false -trimpath -ldflags "-s -w" -o "$images/pod" ./pod
    go run ./archive -out "$images/images.tar" -program "$images/pod" -name /pod -command pause "$pause" hepto.test/pod:1
)
export HEPTO_TEST_IMAGES=$images/images.tar
if [ "$kind" = images ]; then
    cp "$HEPTO_K3S" "${2:?names no directory}/k3s"
    cp --recursive --dereference "$HEPTO_K3S_IMAGES" "$2/images"
    cp "$HEPTO_TEST_IMAGES" "$2/own.tar"
    exit
fi
if [[ $kind =~ k3s|soak|disks ]]; then
    mkdir "$images/apps"
    tests/cluster/survival/images.sh "$HEPTO_GITEA" "$images/apps"
    [ "$kind" = k3s ] || export HEPTO_APP_IMAGES=$images/apps
fi
if [ "$kind" = k3s ]; then
    [ -z "${HEPTO_KUBECTL:-}" ] || PATH=$PATH:${HEPTO_KUBECTL%/*}
    [ -n "${HEPTO_GITEA_CHART:-}" ] || export HEPTO_APP_IMAGES=$images/apps:${HEPTO_APP_IMAGES:-}
    if [ -n "${HEPTO_SYNAPSE_IMAGES:-}" ]; then
        ln -s "$HEPTO_SYNAPSE_IMAGES/synapse.tar" "$images/apps"
        HEPTO_SYNAPSE_IMAGES=$images/apps
    fi
    if [ -n "${HEPTO_CNPG:-}" ]; then
        export HEPTO_CNPG_IMAGES=$images/cnpg
        mkdir "$HEPTO_CNPG_IMAGES"
        tests/cluster/postgresql/images.sh "$HEPTO_CNPG/manager" "$HEPTO_CNPG_IMAGES"
    fi
fi
if has_rotating_disks; then
    export HEPTO_ROTATING_DISK=$built/rotating-disk
    gcc -O2 -I/usr/include/fuse3 -o "$HEPTO_ROTATING_DISK" tests/cluster/disk_benchmark/rotating-disk.c -lfuse3
fi
if [[ $target == bench-* ]]; then
    cargo build --workspace --bins --test cluster --locked
    say "the progress is in $HEPTO_BENCH_OUTPUT/benchmark.log"
    cargo test --workspace --locked --test cluster -- --ignored --exact "$benchmark_name" >"$HEPTO_BENCH_OUTPUT/lab.log" ||
        fail "a step has failed; see benchmark.log and lab.log in $HEPTO_BENCH_OUTPUT"
    benchmark check
    exit
fi
if [ "$kind" = soak ]; then
    mkdir -p "$HEPTO_OUTPUT"
    [ -z "${HEPTO_CNPG:-}" ] || tests/cluster/postgresql/images.sh "$HEPTO_CNPG/manager" "$HEPTO_APP_IMAGES"
    [ -z "${HEPTO_FLUX:-}" ] || go run -C tests/pod-image ./archive -out "$HEPTO_APP_IMAGES/flux.tar" \
        -program "$HEPTO_FLUX/kustomize-controller" -name /kustomize-controller hepto.test/kustomize-controller:1
    cargo build --workspace --bins --test cluster --locked
    say "the progress is in $HEPTO_OUTPUT/soak.log"
    cargo test --workspace --locked --test cluster -- --ignored --exact soak --show-output >"$HEPTO_OUTPUT/lab.log" ||
        fail "the lab has failed; see soak.log and lab.log in $HEPTO_OUTPUT"
    soak check "$HEPTO_OUTPUT/history.jsonl"
    exit
fi
if [ "$kind" = conformance ]; then
    mkdir "$images/all"
    ln -s "$HEPTO_K3S_IMAGES"/* "$HEPTO_CONFORMANCE_IMAGES"/* "$images/all"
    HEPTO_OUTPUT=$PWD/target/conformance/$(date -u +%Y%m%dT%H%M%S)
    export HEPTO_OUTPUT HEPTO_K3S_IMAGES=$images/all
    [ $# = 1 ] || export HEPTO_ROWS=$(IFS='|'; echo "${*:2}")
    python3 -B tests/cluster/conformance_suite.py --check
    mkdir -p "$HEPTO_OUTPUT"
    cargo build --workspace --bins --test cluster --locked
    say "the progress is in $HEPTO_OUTPUT/1/e2e.log"
    status=0
    cargo test --workspace --locked --test cluster -- --ignored --exact conformance --show-output >"$HEPTO_OUTPUT/lab.log" || status=$?
    ! compgen -G "$HEPTO_OUTPUT/*/report.md" >/dev/null || cat "$HEPTO_OUTPUT"/*/report.md
    [ $status = 0 ] || fail "a test or the lab has failed; see $HEPTO_OUTPUT"
    exit
fi
if [ "$kind" = k3s ] && [ -z "${HEPTO_K3S_NEXT:-}" ]; then
    say "k3s-next is excluded: the cluster is upgraded to a copy of the same with another digest"
    # Bytes after the sections of an ELF file are ignored.
    export HEPTO_K3S_NEXT=$images/k3s-next
    cp "$HEPTO_K3S" "$HEPTO_K3S_NEXT"
    echo next >>"$HEPTO_K3S_NEXT"
fi

export HEPTO_OUTPUT=$images/result
mkdir "$HEPTO_OUTPUT"
# In one go: by themselves the programs would have fewer features of their dependencies, and be built again for the test.
cargo build --workspace --bins --test cluster --locked
# The test runner selects what matches any name, so a name on the command line replaces the suite's.
case $kind in
k3s) tests=(--skip what_people_install --skip ingress_ "${@:2}") ;;
apps) tests=(what_people_install "${@:2}") ;;
ingress) tests=(ingress_ "${@:2}") ;;
esac
[[ $kind == k3s || ${2:--} == -* ]] || tests=("${@:2}")
for name in "${excluded_tests[@]}"; do tests+=(--skip "$name"); done
# One after another: each is a cluster of its own.
cargo test --workspace --locked --test cluster -- --test-threads=1 "${tests[@]}"
compgen -G "$HEPTO_OUTPUT/*.md" >/dev/null || fail "no test has run; check the filter: ${*:2}"

build_kind=debug
[ -z "${HEPTO_NODE:-}" ] || build_kind=separate
package() { dpkg-query --show --showformat '${Version}' "$1" 2>/dev/null || echo "unknown"; }
{
    echo "# The last run of make test-$kind"
    echo
    echo "Written by \`make test-$kind\`. A version that names a commit, as in \`+k3s-6ba341e3\`, was built from k3s's source"
    echo "and is no release."
    echo
    echo "| part | version |"
    echo "|---|---|"
    echo "| k3s | $("$HEPTO_K3S" --version | head -n 1) |"
    [ "$kind" != k3s ] || echo "| k3s, upgraded to | $("$HEPTO_K3S_NEXT" --version | head -n 1) |"
    [ "$kind" != apps ] || echo "| Prometheus | $(package prometheus), Debian's |"
    if [ "$kind" = ingress ]; then
        for name in knot unbound pebble miniupnpd-nftables curl; do
            echo "| $name | $(package $name), Debian's |"
        done
    fi
    echo "| hepto-node | $("${HEPTO_NODE:-target/debug/hepto-node}" --version | sed 's/^hepto-node //'), $build_kind build |"
    echo "| kernel | $(uname -sr), $(nproc) cores, $(findmnt --noheadings --output FSTYPE /sys/fs/cgroup | sed 's/^tmpfs$/cgroup v1 or hybrid/; s/^cgroup2$/cgroup v2/') |"
    echo "| processor | $(sed -n 's/^model name\t: //p' /proc/cpuinfo | head -n 1) |"
    for part in "$HEPTO_OUTPUT"/*.md; do
        echo
        cat "$part"
    done
    printf '\nExcluded: %s\n' "${EXCLUDE:-nothing}"
} >"$page.new"
mv "$page.new" "$page"
cat "$page"
