#!/bin/bash
# Tests notifications against real servers: aiosmtpd and Synapse from PyPI, and ntfy from the PATH or conda-forge. Root.
set -euo pipefail
cd "$(dirname "$0")/.."

servers=$PWD/target/notify
export PATH=$servers/python/bin:$PATH:$servers/ntfy/bin
[ -x "$servers/python/bin/pip" ] || python3 -m venv "$servers/python"
"$servers/python/bin/pip" install --quiet --disable-pip-version-check aiosmtpd==1.4.6 matrix-synapse==1.163.2
if ! command -v ntfy >/dev/null; then
    conda=$(command -v micromamba || command -v conda) || { echo "ntfy is missing; install it, or micromamba" >&2; exit 1; }
    "$conda" create --quiet --yes --prefix "$servers/ntfy" --override-channels --channel conda-forge --no-deps ntfy=2.21
fi
cargo test --workspace --locked --test notify -- "$@"
