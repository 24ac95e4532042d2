#!/bin/bash
# Builds the tests and runs one tier of them with cargo-nextest; see .config/nextest.toml.
#
#   scripts/test.sh NEXTEST TIER ONLY [PREFIX...]
#
#   NEXTEST   the cargo-nextest binary
#   TIER      quick, rest (what quick omits), all, slow or unprivileged
#   ONLY      empty, or words, of which one must be in the name of a test or of its program
#   PREFIX    a command that runs cargo as another user, because root may have no Rust toolchain
set -euo pipefail
cd "$(dirname "$0")/.."

nextest=$1
tier=$2
read -ra only <<<"$3"
as_builder=("${@:4}")

# The exit code of cargo-nextest if the filter matches nothing.
NO_TESTS_RUN=4

# The fingerprints of the test programs at the last `make test` that passed.
PASSED=target/passed-tests
# Ignored tests, by the kernel feature that they need.
declare -A KERNEL_TESTS=([ipvlan]='test(/^ipvlan::/)' [fq_codel]='test(/^bandwidth::fq_codel_/)')

is_in_program_name() {
    jq --exit-status --arg word "$1" '."rust-binaries" | keys | any(contains($word))' "$build/binaries.json" >/dev/null
}

# Runs the tests that match both a filterset and ONLY. The other arguments are for cargo-nextest.
run() {
    local word selection=
    for word in "${only[@]}"; do
        selection+="${selection:+ | }test(~$word)"
        # A filter that matches no program is an error.
        if is_in_program_name "$word"; then selection+=" | binary_id(~$word)"; fi
    done
    # Most tests wait, so several for each core keep it busy.
    "$nextest" nextest run --cargo-metadata "$build/metadata.json" --binaries-metadata "$build/binaries.json" \
        --test-threads "${NEXTEST_TEST_THREADS:-$((5 * $(nproc)))}" --filterset "($1) & (${selection:-all()})" "${@:2}"
}

run_kernel_tests() {
    local feature
    for feature in "${!KERNEL_TESTS[@]}"; do
        if [[ " ${EXCLUDE:-} " == *" $feature "* ]]; then
            echo "test: excluded: $feature" >&2
        elif ! run "binary(network) & ${KERNEL_TESTS[$feature]}" --run-ignored only --no-tests "$(if_no_tests)"; then
            echo "test: if this kernel has no $feature, add it to EXCLUDE: EXCLUDE='${!KERNEL_TESTS[*]}'" >&2
            return 1
        fi
    done
}

# ONLY may select no test of a kernel feature.
if_no_tests() {
    if [ ${#only[@]} = 0 ]; then echo fail; else echo pass; fi
}

# Prints what a test program may depend on besides itself: this boot, the settings, and every file that is not Rust.
shared_inputs() {
    cat /proc/sys/kernel/random/boot_id
    env | sed -nE '/^(HEPTO|INSTA|NEXTEST|PROPTEST)_/p'
    find . \( -name target -o -name .git -o -name __pycache__ \) -prune -o -type f ! -name '*.rs' -printf '%p %s %T@\n'
}

# Prints the ID and a fingerprint of each test program, except those that run the binary or read the sources.
fingerprints() {
    local inputs id path
    inputs=$(shared_inputs | sort | sha256sum | cut -d ' ' -f 1)
    jq --raw-output '."rust-binaries"[] | "\(."binary-id") \(."binary-path")"' "$build/binaries.json" | while read -r id path; do
        [[ $id == hepto-node::* || $id == *::catalog ]] || echo "$id $inputs $(stat --format '%n %s %.Y' "$path")"
    done
}

# Omits the test programs that have passed and have not changed since, unless ONLY or FORCE is set.
run_quick() {
    local id unchanged=() filter='all()'
    fingerprints >"$build/fingerprints" || return
    if [ -z "${only[*]}${FORCE:-}" ] && [ -f $PASSED ]; then
        mapfile -t unchanged < <(grep -xFf $PASSED "$build/fingerprints" | cut -d ' ' -f 1)
    fi
    for id in "${unchanged[@]}"; do filter+=" & not binary_id(=$id)"; done
    run "$filter" --profile quick || return
    [ ${#unchanged[@]} = 0 ] || echo "test: ${#unchanged[@]} test programs are unchanged since they passed; FORCE=1 runs them again" >&2
    [ ${#only[@]} != 0 ] || "${as_builder[@]}" tee $PASSED <"$build/fingerprints" >/dev/null
}

run_tier() {
    case $tier in
    quick) HEPTO_SIM_SEED=${HEPTO_SIM_SEED:-0} run_quick ;;
    unprivileged) HEPTO_SIM_SEED=${HEPTO_SIM_SEED:-0} run 'all()' --profile unprivileged ;;
    rest) run_kernel_tests && run 'not default() | binary(sim) | test(/(^|::)(sim|simulation)::/)' --profile quick --ignore-default-filter ;;
    all) run_kernel_tests && run 'all()' ;;
    slow) run 'binary(tunnel) | binary(e2e) | binary(k3s)' --profile slow --run-ignored only ;;
    *) echo "test: there is no tier $tier" >&2 && return 2 ;;
    esac
}

# The tests run binaries of other packages, such as the k3s stand-in, which cargo-nextest does not build.
"${as_builder[@]}" cargo build --workspace --locked --bin hepto-node --bin k3s-stand-in --bin linux-4-18 --tests
build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT
"${as_builder[@]}" "$nextest" nextest list --workspace --locked --list-type binaries-only --message-format json >"$build/binaries.json"
"${as_builder[@]}" cargo metadata --locked --format-version 1 --filter-platform host-tuple >"$build/metadata.json"

# The port scans need more than the 1,024 open files of a login session.
ulimit -Sn 65536 2>/dev/null || ulimit -Sn hard
# Otherwise insta runs cargo.
export INSTA_WORKSPACE_ROOT=$PWD

status=0
run_tier || status=$?
if [ $status = $NO_TESTS_RUN ]; then
    echo "test: ONLY='${only[*]}' matches no test of this tier; check the name, and the tiers in CONTRIBUTING.md" >&2
elif [ $status != 0 ]; then
    # A program that has passed before may have failed now.
    rm -f $PASSED
fi
exit $status
