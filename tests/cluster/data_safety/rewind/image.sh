#!/bin/bash
# Builds an image of Synapse from PyPI and the host's Python: image.sh VIRTUAL_ENVIRONMENT OUTPUT_DIRECTORY
set -euo pipefail
environment=$(realpath "$1") output=$(realpath "$2")
version=$(sed -n 's|.*/synapse:v||p' "$(dirname "$0")/../../../../examples/synapse.yaml")
# shellcheck source=tests/cluster/survival/image.sh
source "$(dirname "$0")/../../survival/image.sh"

[ -x "$environment/bin/pip" ] || /usr/bin/python3 -m venv "$environment"
"$environment/bin/pip" install --quiet --disable-pip-version-check "matrix-synapse==$version" psycopg2-binary

begin
python=$(basename "$(realpath /usr/bin/python3)")
# Wheels may use these libraries without bundling them.
add "/usr/bin/$python" "/usr/lib/$python"/lib-dynload/*.so \
    "/lib/$(uname -m)-linux-gnu"/lib{dl.so.2,gcc_s.so.1,pthread.so.0,resolv.so.2,rt.so.1,util.so.1}
ln -s "$python" "$root/usr/bin/python"
packages=$root/usr/local/lib/$python/dist-packages
mkdir -p "${packages%/*}"
# The bytecode is valid only if the modification times are kept.
cp --archive "/usr/lib/$python" "$root/usr/lib"
cp --archive "$environment/lib/$python/site-packages" "$packages"
rm -rf "$packages"/{pip,phonenumbers/{carrierdata,geodata},twisted/{,*/}test} "$root/usr/lib/$python"/config-*
finish synapse
