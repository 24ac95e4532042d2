# shellcheck shell=bash
# Builds images from the host's programs, into the directory $output.
set -euo pipefail
: "${output:?}"
cd "$(dirname "${BASH_SOURCE[0]}")/../../pod-image"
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

# finish NAME [TAG]
finish() {
    chmod -R a+rX "$root"
    tar --create --file "$work/layer.tar" --directory "$root" .
    go run ./archive -out "$output/$1.tar" -layer "$work/layer.tar" -name /bin/bash "hepto.test/$1:${2:-1}"
}
