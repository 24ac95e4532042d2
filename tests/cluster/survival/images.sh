#!/bin/bash
# Builds the images of chart/ from the host's programs: images.sh GITEA_BINARY OUTPUT_DIRECTORY
set -euo pipefail
gitea=$(realpath "$1") output=$(realpath "$2")
cd "$(dirname "$0")/../../pod-image"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

# Copies programs and their shared libraries into the image, under the same paths.
add() {
    { printf '%s\n' "$@"; ldd "$@" 2>/dev/null | grep -oP '\s\K/\S+' || true; } |
        sort -u | xargs cp --dereference --parents --target-directory "$root"
}

begin() {
    rm -rf "$root"
    mkdir -p "$root"/{etc,tmp,usr/bin}
    chmod 1777 "$root/tmp"
    ln -s usr/bin "$root/bin"
    printf 'root:x:0:0::/:/bin/sh\ngit:x:1000:1000::/tmp:/bin/sh\n' >"$root/etc/passwd"
    add /usr/bin/{basename,bash,cat,dirname,env,locale,ls,mkdir,rm,sh,sleep,timeout,touch}
}

finish() {
    chmod -R a+rX "$root"
    tar --create --file "$work/layer.tar" --directory "$root" .
    go run ./archive -out "$output/$1.tar" -layer "$work/layer.tar" -name /bin/bash "hepto.test/$1:1"
}

begin
add /usr/bin/git "$gitea"
[ -e "$root/usr/bin/gitea" ] || mv "$root$gitea" "$root/usr/bin/gitea"
finish gitea

begin
postgresql=$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1)
add "$postgresql"/bin/{initdb,pg_isready,postgres,psql} "$postgresql"/lib/{dict_snowball,plpgsql}.so
ln -s "$postgresql"/bin/{initdb,pg_isready,postgres,psql} "$root/usr/bin"
cp --recursive --parents "${postgresql/lib/share}" /usr/share/zoneinfo "$root"
finish postgresql
