#!/bin/bash
# Installs or removes the static binary, its systemd unit, man pages and shell completions: `make install`, `make uninstall`.
#
#   PREFIX=DIR     default /usr/local
#   UNITDIR=DIR    default /etc/systemd/system, where the packages and the Ansible role expect a manually installed unit
#   DESTDIR=DIR    staging directory, prepended to every path; systemd is not contacted
#   PROGRAM=PATH   installs this binary instead of building one
#   FORCE=1        uninstalls even though nodes exist
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

# has_systemd and running_nodes
# shellcheck source=dist/package.sh
. dist/package.sh

action=${1:-}
destdir=${DESTDIR:-}
prefix=${PREFIX:-/usr/local}
prefix=${prefix%/}
unit_dir=${UNITDIR:-/etc/systemd/system}
program=${PROGRAM:-target/hepto-node}

# Paths at run time, without DESTDIR.
binary=$prefix/bin/hepto-node
unit=${unit_dir%/}/hepto-node@.service
pull_unit=${unit_dir%/}/hepto-pull@
package_unit=/usr/lib/systemd/system/hepto-node@.service
man_dir=$prefix/share/man/man1
declare -A completions=(
    [bash]=$prefix/share/bash-completion/completions/hepto-node
    [fish]=$prefix/share/fish/vendor_completions.d/hepto-node.fish
    [zsh]=$prefix/share/zsh/site-functions/_hepto-node
)

log() { echo "$action: $*" >&2; }
die() {
    log "$*"
    exit 1
}

uses_systemd() { [ -z "$destdir" ] && has_systemd; }

# Fails before anything is built or changed if a target directory, or its nearest existing parent, is not writable.
check_permissions() {
    local path
    for path in "$binary" "$unit" "$man_dir/hepto-node.1.gz" "${completions[@]}"; do
        path=$(dirname "$destdir$path")
        while [ ! -e "$path" ]; do path=$(dirname "$path"); done
        [ -w "$path" ] || die "cannot write to $path; run: sudo make $action"
    done
}

check_no_package() {
    [ ! -e "$destdir$package_unit" ] || [ "$unit" = "$package_unit" ] ||
        die "the hepto-node package is installed ($package_unit); upgrade or remove it with the package manager"
}

# Compares timestamps instead of running cargo, which root may not have, and which would drop the EMBED_K3S of `make static`.
is_up_to_date() {
    [ -x "$program" ] && [ -z "$(find crates .cargo Cargo.toml Cargo.lock rust-toolchain.toml versions.env -type f -newer "$program" -print -quit)" ]
}

# Root builds as the owner of the source tree: that user has the Rust toolchain, and target/ must stay writable for them.
build() {
    local owner
    if [ "$(id -u)" = 0 ] && [ ! -O . ] && owner=$(id -nu "$(stat -c %u .)" 2>/dev/null); then
        BUILD_ONLY=1 BUILD_USER=$owner scripts/toolchain.sh || die "cannot install the packages that the build needs"
        log "building as $owner"
        runuser --login "$owner" --shell /bin/bash --command "make --no-print-directory -C $(printf %q "$PWD") static"
    else
        make --no-print-directory static
    fi || die "the build failed; fix the error above, then run: make static && sudo make install"
}

# install_file MODE SOURCE PATH. The rename is atomic: a running node keeps the old binary, and a restart never sees a partial one.
install_file() {
    local path=$destdir$3
    mkdir -p "${path%/*}"
    partial=${path%/*}/.${path##*/}.new
    install -m "$1" "$2" "$partial"
    sync "$partial"
    mv -fT "$partial" "$path"
}

remove_man_pages() { rm -f "$destdir$man_dir"/hepto-node.1.gz "$destdir$man_dir"/hepto-node-*.1.gz; }

install_files() {
    local shell
    staging=$(mktemp -d)
    trap 'rm -rf "$staging" "${partial:-}"' EXIT

    # Generate everything first, so that a failure leaves the installed version untouched.
    "$program" man --out "$staging/man1" >/dev/null
    gzip -9n "$staging"/man1/*
    for shell in "${!completions[@]}"; do "$program" completions "$shell" >"$staging/$shell"; done
    sed "s|=/usr/bin/hepto-node |=$binary |" dist/hepto-node@.service >"$staging/unit"
    sed "s|=/usr/bin/hepto-node |=$binary |" dist/hepto-pull@.service >"$staging/pull"

    install_file 0755 "$program" "$binary"
    if [ -f "$destdir$unit" ] && ! cmp -s "$staging/unit" "$destdir$unit"; then
        cp "$destdir$unit" "$destdir$unit~"
        log "the previous unit is saved as $destdir$unit~; put local changes in a drop-in: systemctl edit hepto-node@"
    fi
    install_file 0644 "$staging/unit" "$unit"
    install_file 0644 "$staging/pull" "$pull_unit.service"
    install_file 0644 dist/hepto-pull@.timer "$pull_unit.timer"
    for shell in "${!completions[@]}"; do install_file 0644 "$staging/$shell" "${completions[$shell]}"; done
    # The previous version may have pages that this one does not.
    remove_man_pages
    mkdir -p "$destdir$man_dir"
    install -m 0644 "$staging"/man1/* "$destdir$man_dir"
}

run_install() {
    local version node
    check_no_package
    check_permissions
    [ -n "${PROGRAM:-}" ] || is_up_to_date || build
    version=$("$program" --version) || die "$program does not run on this machine; rebuild it with: make static"
    install_files
    log "installed $version as $destdir$binary, with $destdir$unit, man pages and shell completions"

    if [ -z "$destdir" ] && ! command -v nft iptables >/dev/null; then
        log "a node needs nft or iptables; install the nftables package"
    fi
    if [ -z "$destdir" ] && ! command -v mkfs.xfs >/dev/null; then
        log "a node needs mkfs.xfs for its volume image; install the xfsprogs package"
    fi
    uses_systemd || return 0
    systemctl daemon-reload
    for node in $(running_nodes); do
        log "$node still runs the previous binary; to upgrade it without stopping its pods, run: systemctl reload $node"
    done
}

# Prints the config file of every node and the unit of every running node.
list_nodes() {
    local config
    for config in "$destdir"/etc/hepto/*.toml; do
        [ ! -e "$config" ] || echo "$config"
    done
    ! uses_systemd || running_nodes
}

run_uninstall() {
    local nodes path
    [ -e "$destdir$binary" ] || die "$destdir$binary is not installed; use the same PREFIX as for make install"
    [ "$binary" != /usr/bin/hepto-node ] || check_no_package
    check_permissions
    nodes=$(list_nodes)
    if [ -n "$nodes" ]; then
        log "nodes exist on this machine, and they cannot start or reload without the binary:"
        echo "    ${nodes//$'\n'/$'\n'    }" >&2
        [ "${FORCE:-}" = 1 ] || die "nothing was removed. Remove each node first (hepto-node node uninstall --purge --config FILE)," \
            "or keep its config, keys and data with: make uninstall FORCE=1"
    fi

    # A unit that starts another binary belongs to another installation.
    if grep -qsF "ExecStart=$binary " "$destdir$unit"; then
        rm "$destdir$unit"
    fi
    if grep -qsF "ExecStart=$binary " "$destdir$pull_unit.service"; then
        if uses_systemd; then systemctl stop 'hepto-pull@*.timer'; fi
        rm -f "$destdir$pull_unit".{service,timer} "$destdir"/etc/systemd/system/timers.target.wants/hepto-pull@*.timer
    fi
    for path in "$binary" "${completions[@]}"; do rm -f "$destdir$path"; done
    remove_man_pages
    log "removed hepto-node from $destdir$prefix; configs, keys and data are kept"
    # With running nodes, a daemon-reload would discard their stop timeout (docs/development/decisions/014-packages.md).
    if uses_systemd && [ -z "$(running_nodes)" ]; then systemctl daemon-reload; fi
}

# The binary's path goes into ExecStart= unquoted, where systemd interprets spaces, % and $.
for directory in "$prefix/" "$unit_dir"; do
    [[ $directory =~ ^/[A-Za-z0-9/._+-]*$ ]] ||
        die "PREFIX and UNITDIR must be absolute paths of letters, digits and / . _ + -, not: $directory"
done

case $action in
    install) run_install ;;
    uninstall) run_uninstall ;;
    *) die "usage: scripts/install.sh install|uninstall" ;;
esac
