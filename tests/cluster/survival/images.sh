#!/bin/bash
# Builds the images of chart/ from the host's programs: images.sh GITEA_BINARY OUTPUT_DIRECTORY
set -euo pipefail
gitea=$(realpath "$1") output=$(realpath "$2")
# shellcheck source=tests/cluster/survival/image.sh
source "$(dirname "$0")/image.sh"

begin
add /usr/bin/{git,head} "$gitea"
ln -s git "$root/usr/bin/git-receive-pack"
ln -s git "$root/usr/bin/git-upload-pack"
[ -e "$root/usr/bin/gitea" ] || mv "$root$gitea" "$root/usr/bin/gitea"
finish gitea

begin
postgresql=$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1)
programs=("$postgresql"/bin/{initdb,pg_amcheck,pg_isready,pgbench,postgres,psql})
add "${programs[@]}" "$postgresql"/lib/{amcheck,dict_snowball,plpgsql}.so
ln -s "${programs[@]}" "$root/usr/bin"
cp --recursive --parents "${postgresql/lib/share}" /usr/share/zoneinfo "$root"
finish postgresql
