#!/bin/bash
# Builds the images of CloudNativePG's operator and of the host's PostgreSQL: images.sh MANAGER_BINARY OUTPUT_DIRECTORY
set -euo pipefail
here=$(dirname "$0")
manager=$(realpath "$1") output=$(realpath "$2")
# shellcheck source=tests/cluster/survival/image.sh
source "$here/../survival/image.sh"

begin
mkdir "$root/operator"
cp "$manager" "$root/operator/manager_$(go env GOARCH)"
ln -s "operator/manager_$(go env GOARCH)" "$root/manager"
finish cloudnative-pg

begin
postgresql=$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1)
add /usr/bin/chmod "$postgresql"/bin/{initdb,pg_basebackup,pg_controldata,pg_ctl,pg_isready,pg_rewind,postgres,psql} \
    "$postgresql"/lib/{dict_snowball,libpqwalreceiver,plpgsql}.so
for program in "$root$postgresql"/bin/*; do ln -s "${program#"$root"}" "$root/usr/bin"; done
cp --recursive --parents "${postgresql/lib/share}" /usr/share/zoneinfo "$root"
echo 'postgres:x:26:26::/var/lib/postgresql:/bin/sh' >>"$root/etc/passwd"
# The operator takes the major version from the tag.
finish instance "${postgresql##*/}"
