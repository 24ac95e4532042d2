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

has_ipvlan() {
    unshare --net sh -c 'ip link add name veth0 type veth peer name veth1 && ip link add link veth0 name probe type ipvlan' 2>/dev/null
}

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

# These tests are ignored, because they fail on a kernel without the driver.
run_ipvlan_tests() {
    if has_ipvlan; then
        run 'binary(network) & test(/^ipvlan::/)' --run-ignored only --no-tests pass
    else
        echo "test: skipped the ipvlan tests, because this kernel has no ipvlan; make vm runs them" >&2
    fi
}

run_tier() {
    case $tier in
    quick) HEPTO_SIM_SEED=${HEPTO_SIM_SEED:-0} run 'all()' --profile quick ;;
    unprivileged) HEPTO_SIM_SEED=${HEPTO_SIM_SEED:-0} run 'all()' --profile unprivileged ;;
    rest) run_ipvlan_tests && run 'not default() | binary(sim) | test(/(^|::)(sim|simulation)::/)' --profile quick --ignore-default-filter ;;
    all) run_ipvlan_tests && run 'all()' ;;
    slow) run 'binary(tunnel) | binary(e2e) | binary(k3s)' --profile slow --run-ignored only ;;
    *) echo "test: there is no tier $tier" >&2 && return 2 ;;
    esac
}

# The tests run binaries of other packages, such as the k3s stand-in, which cargo-nextest does not build.
"${as_builder[@]}" cargo build --workspace --locked --bins --tests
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
fi
exit $status
