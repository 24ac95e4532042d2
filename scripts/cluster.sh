#!/bin/bash
# Runs the cluster tests and writes their report to target/cluster-test*.md. Root.
#
#   HEPTO_K3S=/usr/local/bin/k3s scripts/cluster.sh k3s
#                                   with a k3s; HEPTO_K3S_IMAGES names a folder of its release's image archives, and
#                                   HEPTO_K3S_NEXT another version, to which the cluster is upgraded; HEPTO_CALM is for
#                                   how many seconds several masters are watched for needless elections (60), and
#                                   HEPTO_ROUND_TRIP how far apart their homes are, milliseconds (100);
#                                   HEPTO_NODE is another hepto-node to test, such as a release build;
#                                   HEPTO_GITEA and HEPTO_HELM are binaries (by default from the PATH, or else from conda-forge);
#                                   HEPTO_GITEA_CHART and HEPTO_GITEA_VALUES name the upstream chart, instead of the tests' own;
#                                   HEPTO_APP_IMAGES is a directory with wordpress.tar and mariadb.tar for examples/wordpress.yaml,
#                                   and gitea.tar and postgresql.tar for the upstream chart;
#                                   HEPTO_RELEASED is the hepto-node of d45c194, which backs up only volumes;
#                                   HEPTO_FLUX is a directory with the binary kustomize-controller and the YAML of its CRD;
#                                   HEPTO_ARGO is one with argocd, its git-verify-wrapper.sh and the YAML of its CRDs, and needs redis-server;
#                                   HEPTO_CNPG is a directory with CloudNativePG's binary manager and its manifest cnpg-VERSION.yaml;
#                                   HEPTO_INCIDENTS, HEPTO_SURVIVAL_ROWS and HEPTO_POSTGRESQL_ROWS select scenarios (see
#                                   replication/incidents.rs, survival.rs and postgresql.rs in tests/cluster)
#   HEPTO_K3S=... HEPTO_K3S_IMAGES=... scripts/cluster.sh apps
#                                   what people install on it: the folder has MetalLB's images too
#   HEPTO_K3S=... HEPTO_K3S_IMAGES=... HEPTO_CHARTS=... scripts/cluster.sh ingress
#                                   websites with HTTPS and DNS failover. HEPTO_K3S_IMAGES also has the images of Traefik and
#                                   cert-manager, and those of examples/wordpress.yaml. HEPTO_CHARTS is a directory with the
#                                   charts of the first two, from `helm pull`, and the Gateway API's standard-install.yaml;
#                                   HEPTO_INGRESS_ROWS and HEPTO_TAKEOVER_ROWS select scenarios (see ingress.rs and
#                                   ingress/takeover.rs in tests/cluster)
#   HEPTO_K3S=... HEPTO_K3S_IMAGES=... HEPTO_CHARTS=... scripts/cluster.sh soak
#                                   Gitea under random faults; see tests/cluster/soak/README.md
#   HEPTO_K3S=... HEPTO_K3S_IMAGES=... scripts/cluster.sh disks
#                                   the benchmark on rotating disks; see docs/development/benchmarks/disks.md
#   HEPTO_K3S=... HEPTO_K3S_IMAGES=... scripts/cluster.sh applications
#                                   the benchmark of a lost home; see docs/development/benchmarks/applications.md
#   HEPTO_K3S=... scripts/cluster.sh images
#                                   the images of the tests' own pods alone, in target/cluster/images.tar
set -euo pipefail
cd "$(dirname "$0")/.."

say() { echo "cluster: $*" >&2; }
fail() { say "$*"; exit 1; }

kind=${1:-}
target=test-$kind
[ "$kind" != soak ] || target=soak
[[ ! $kind =~ disks|applications ]] || target=bench-$kind
case $kind in
k3s | apps | ingress | soak | disks | applications | images)
    page=target/cluster-test-$kind.md
    [ -n "${HEPTO_K3S:-}" ] || fail "HEPTO_K3S names no program; try: HEPTO_K3S=/usr/local/bin/k3s make $target"
    [ -x "$HEPTO_K3S" ] || fail "HEPTO_K3S=$HEPTO_K3S is not a program; install k3s there, executable"
    HEPTO_K3S=$(realpath "$HEPTO_K3S")
    HEPTO_K3S_NEXT=${HEPTO_K3S_NEXT:-}
    [ -z "$HEPTO_K3S_NEXT" ] || [ -x "$HEPTO_K3S_NEXT" ] ||
        fail "HEPTO_K3S_NEXT=$HEPTO_K3S_NEXT is not a program; put the next release's k3s there, executable"
    [ -d "${HEPTO_K3S_IMAGES:-/}" ] || fail "HEPTO_K3S_IMAGES=$HEPTO_K3S_IMAGES is not a folder of image archives"
    ;;
*) fail "usage: scripts/cluster.sh k3s|apps|ingress|soak|disks|applications|images" ;;
esac
if [[ $kind =~ ingress|soak ]]; then
    [ -n "${HEPTO_K3S_IMAGES:-}" ] ||
        fail "HEPTO_K3S_IMAGES is not set; point it to a directory with the image archives of k3s, Traefik and cert-manager"
    [ -d "${HEPTO_CHARTS:-}" ] ||
        fail "HEPTO_CHARTS is not a directory; download the charts of Traefik and cert-manager into one with helm pull"
    # The tests run in another working directory.
    HEPTO_K3S_IMAGES=$(realpath "$HEPTO_K3S_IMAGES") HEPTO_CHARTS=$(realpath "$HEPTO_CHARTS")
fi
[ "$(id -u)" = 0 ] || fail "it builds network namespaces and needs root; try: sudo -E make $target"

built=$PWD/target/cluster
mkdir -p "$built"
images=$built

# Makes the paths in these variables absolute, because the tests run in another working directory.
resolve_paths() {
    for variable; do
        [ -n "${!variable:-}" ] || continue
        [ -e "${!variable}" ] || fail "$variable=${!variable} does not exist; check the path"
        export "$variable=$(realpath "${!variable}")"
    done
}

soak() { PYTHONPATH=tests/cluster python3 -B -m soak "$@"; }

if [ "$kind" = soak ]; then
    resolve_paths HEPTO_NODE HEPTO_RELEASED HEPTO_FLUX HEPTO_CNPG
    SEED=${SEED:-$RANDOM}
    HEPTO_SOAK_OUTPUT=$PWD/target/soak/$(date -u +%Y%m%dT%H%M%S)-seed-$SEED-masters-${MASTERS:-1}
    export SEED HEPTO_SOAK_OUTPUT
    soak plan
    # A run needs its images until the end, and another one may start meanwhile.
    images=$(mktemp -d -p "$built")
    trap 'rm -rf "$images"' EXIT
fi

# The name of both the test and the Python package.
benchmark_name=${kind%s}_benchmark
benchmark() { PYTHONPATH=tests/cluster python3 -B -m "$benchmark_name" "$@"; }

if [[ $target == bench-* ]]; then
    [ -n "${HEPTO_K3S_IMAGES:-}" ] || fail "HEPTO_K3S_IMAGES is not set; point it to a directory with the image archives of k3s"
    resolve_paths HEPTO_NODE HEPTO_K3S_IMAGES
    HEPTO_BENCH_OUTPUT=$PWD/target/$target/$(date -u +%Y%m%dT%H%M%S)
    export HEPTO_BENCH_OUTPUT
    benchmark plan
fi

# Programs and their Debian packages. k3s brings its own containerd, runc and CNI plugins.
programs=(gcc:"gcc libc6-dev" iptables:iptables go:golang-go)
[ "$kind" != disks ] || programs+=(pg_ctlcluster:postgresql)
# This package has no program to look for.
[ "$kind" != disks ] || [ -d /usr/include/fuse3 ] || programs+=(libfuse3-dev:libfuse3-dev)
[ "$kind" != apps ] || programs+=(prometheus:prometheus)
[ "$kind" != soak ] || programs+=(pg_ctlcluster:postgresql git:git mke2fs:e2fsprogs)
[[ ! $kind =~ ingress|soak ]] ||
    programs+=(age:age curl:curl knotd:knot knsupdate:knot-dnsutils unbound:unbound pebble:pebble miniupnpd:miniupnpd-nftables)
[ "$kind" != k3s ] || programs+=(pg_ctlcluster:postgresql sqlite3:sqlite3 restic:restic age:age git:git chattr:e2fsprogs curl:curl ipset:ipset
    wg-quick:wireguard-tools wireguard-go:wireguard-go)
scripts/toolchain.sh "${programs[@]}" >/dev/null

# find_program VARIABLE NAME PACKAGE: prints the path of a program that Debian lacks, from the variable, the PATH or conda-forge.
find_program() {
    local path=${!1:-} conda
    if [ -z "$path" ] && ! path=$(PATH=$PATH:$built/$2/bin command -v "$2"); then
        conda=$(command -v micromamba || command -v conda) || fail "$2 is missing; set $1 to its binary, or install micromamba"
        "$conda" create --quiet --yes --prefix "$built/$2" --override-channels --channel conda-forge --no-deps "$3" >&2 || exit
        path=$built/$2/bin/$2
    fi
    [ -x "$path" ] || fail "$1=$path is not an executable; check the path, or run chmod +x"
    realpath "$path"
}

if [ "$kind" = k3s ]; then
    HEPTO_HELM=$(find_program HEPTO_HELM helm kubernetes-helm)
    kubectl=$(find_program HEPTO_KUBECTL kubectl kubernetes-client)
    export HEPTO_HELM PATH=$PATH:${kubectl%/*}
fi

skipped=()
if [ "$kind" = k3s ] && [ -n "${HEPTO_K3S_IMAGES:-}" ]; then
    HEPTO_GITEA=$(find_program HEPTO_GITEA gitea gitea=1.25)
    resolve_paths HEPTO_K3S_IMAGES HEPTO_APP_IMAGES HEPTO_GITEA_CHART HEPTO_GITEA_VALUES HEPTO_RELEASED HEPTO_FLUX HEPTO_ARGO HEPTO_CNPG
    mkdir -p "$built/app-images"
    tests/cluster/survival/images.sh "$HEPTO_GITEA" "$built/app-images"
    tests/cluster/data_safety/rewind/image.sh "$built/synapse" "$built/app-images"
    [ -n "${HEPTO_GITEA_CHART:-}" ] || HEPTO_APP_IMAGES=$built/app-images:${HEPTO_APP_IMAGES:-}
    export HEPTO_GITEA HEPTO_APP_IMAGES HEPTO_SYNAPSE_IMAGES=$built/app-images
    if [ -n "${HEPTO_CNPG:-}" ]; then
        export HEPTO_CNPG_IMAGES=$built/cnpg-images
        mkdir -p "$HEPTO_CNPG_IMAGES"
        tests/cluster/postgresql/images.sh "$HEPTO_CNPG/manager" "$HEPTO_CNPG_IMAGES"
    fi
elif [ "$kind" = k3s ]; then
    skipped=(rollout::cluster_upgrade monitoring_with_gitea volume_guide_with_gitea volume_pull_with_gitea volume_incidents_with_gitea volume_of_the_local_path_provisioner whole_applications_survive data_safety cluster_life privileged_components)
    say "HEPTO_K3S_IMAGES is not set: skipping the CoreDNS checks and ${skipped[*]}"
fi

# The name of the pause image depends on the k3s version.
pause=$("$HEPTO_K3S" agent --help | sed -n 's/.*--pause-image .*default: "\([^"]*\)".*/\1/p')
[ -n "$pause" ] || fail "$HEPTO_K3S agent --help shows no default for --pause-image; set HEPTO_K3S to a k3s binary"

say "building the test images"
(
    cd tests/pod-image
    CGO_ENABLED=0 go build -buildvcs=false -trimpath -ldflags "-s -w" -o "$images/pod" ./pod
    go run ./archive -out "$images/images.tar" -program "$images/pod" -name /pod -command pause "$pause" hepto.test/pod:1
)
[ "$kind" != images ] || exit 0
if [[ $kind =~ soak|disks ]]; then
    HEPTO_HELM=$(find_program HEPTO_HELM helm kubernetes-helm)
    HEPTO_GITEA=$(find_program HEPTO_GITEA gitea gitea=1.25)
    export HEPTO_HELM HEPTO_TEST_IMAGES=$images/images.tar HEPTO_APP_IMAGES=$images/app-images
    mkdir -p "$HEPTO_APP_IMAGES"
    tests/cluster/survival/images.sh "$HEPTO_GITEA" "$HEPTO_APP_IMAGES"
fi
if [ "$kind" = disks ]; then
    export HEPTO_ROTATING_DISK=$built/rotating-disk
    gcc -O2 -I/usr/include/fuse3 -o "$HEPTO_ROTATING_DISK" tests/cluster/disk_benchmark/rotating-disk.c -lfuse3
fi
if [[ $target == bench-* ]]; then
    export HEPTO_K3S HEPTO_TEST_IMAGES=$images/images.tar
    cargo build --workspace --bins --test cluster --locked
    say "the progress is in $HEPTO_BENCH_OUTPUT/benchmark.log"
    cargo test --workspace --locked --test cluster -- --ignored --exact "$benchmark_name" >"$HEPTO_BENCH_OUTPUT/lab.log" ||
        fail "a step has failed; see benchmark.log and lab.log in $HEPTO_BENCH_OUTPUT"
    benchmark check
    exit
fi
if [ "$kind" = soak ]; then
    mkdir -p "$HEPTO_SOAK_OUTPUT"
    [ -z "${HEPTO_CNPG:-}" ] || tests/cluster/postgresql/images.sh "$HEPTO_CNPG/manager" "$HEPTO_APP_IMAGES"
    [ -z "${HEPTO_FLUX:-}" ] || go run -C tests/pod-image ./archive -out "$HEPTO_APP_IMAGES/flux.tar" \
        -program "$HEPTO_FLUX/kustomize-controller" -name /kustomize-controller hepto.test/kustomize-controller:1
    cargo build --workspace --bins --test cluster --locked
    say "the progress is in $HEPTO_SOAK_OUTPUT/soak.log"
    cargo test --workspace --locked --test cluster -- --ignored --exact soak --show-output >"$HEPTO_SOAK_OUTPUT/lab.log" ||
        fail "the lab has failed; see soak.log and lab.log in $HEPTO_SOAK_OUTPUT"
    soak check "$HEPTO_SOAK_OUTPUT/history.jsonl"
    exit
fi
if [ "$kind" = k3s ] && [ -z "$HEPTO_K3S_NEXT" ]; then
    say "HEPTO_K3S_NEXT names no other version: the cluster is upgraded to a copy of the same with another digest"
    # Bytes after the sections of an ELF file are ignored.
    HEPTO_K3S_NEXT=$built/k3s-next
    cp "$HEPTO_K3S" "$HEPTO_K3S_NEXT"
    echo next >>"$HEPTO_K3S_NEXT"
fi

export HEPTO_K3S HEPTO_K3S_NEXT HEPTO_TEST_IMAGES=$built/images.tar HEPTO_CLUSTER_RESULT=$built/result
rm -rf "$HEPTO_CLUSTER_RESULT"
mkdir "$HEPTO_CLUSTER_RESULT"
# In one go: by themselves the programs would have fewer features of their dependencies, and be built again for the test.
cargo build --workspace --bins --test cluster --locked
# One after another: each is a cluster of its own.
tests=(--skip what_people_install --skip ingress_)
for name in "${skipped[@]}"; do tests+=(--skip "$name"); done
[ "$kind" != apps ] || tests=(--exact what_people_install)
# The test runner selects what matches any name, so a name on the command line replaces this one.
[ "$kind" != ingress ] || { [[ ${2:-} == ingress_* ]] && tests=(); } || tests=(ingress_)
cargo test --workspace --locked --test cluster -- --test-threads=1 "${tests[@]}" "${@:2}"
compgen -G "$HEPTO_CLUSTER_RESULT/*.md" >/dev/null || fail "no test has run; check the filter: ${*:2}"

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
    for part in "$HEPTO_CLUSTER_RESULT"/*.md; do
        echo
        cat "$part"
    done
    [ ${#skipped[@]} = 0 ] || printf '\n## Skipped tests\n\n| test | result |\n|---|---|\n'
    for name in "${skipped[@]}"; do echo "| $name | SKIPPED: HEPTO_K3S_IMAGES is not set |"; done
} >"$page.new"
mv "$page.new" "$page"
cat "$page"
say "skipped tests and checks: $(grep -c '| SKIPPED: ' "$page")"
