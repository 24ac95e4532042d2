#!/bin/bash
# Usage: scripts/dist-apt.sh DIRECTORY PACKAGE.deb...
# Adds packages to a signed, flat apt repository. Earlier versions stay, for downgrades.
#
#   APT_KEY=ID      signs with this GnuPG key; by default with one that is created at the first run
set -euo pipefail
umask 022

log() { echo "dist-apt: $*" >&2; }
fail() { log "$*"; exit 1; }

[ $# -ge 2 ] || fail "usage: $0 DIRECTORY PACKAGE.deb..."
mkdir -p "$1"
repository=$(realpath "$1") key=${APT_KEY:-hepto-node apt repository}
if [ -z "${APT_KEY:-}" ]; then
    export GNUPGHOME=${XDG_DATA_HOME:-$HOME/.local/share}/hepto-node/apt-key
    install -d -m 0700 "$GNUPGHOME"
    trap 'gpgconf --kill gpg-agent' EXIT
    if ! gpg --list-secret-keys "$key" &>/dev/null; then
        gpg --batch --quiet --passphrase '' --quick-generate-key "$key" ed25519 sign never
        log "created a signing key in $GNUPGHOME. Back it up, and keep it secret: it grants root on every subscriber"
    fi
fi
gpg --list-secret-keys "$key" &>/dev/null || fail "GnuPG has no secret key '$key'; see: gpg --list-secret-keys"
fingerprint() { gpg --show-keys --with-colons | awk -F: '$1 == "fpr" && !seen++ { print $10 }'; }
signer=$(gpg --export "$key" | fingerprint)
[[ ! -s $repository/hepto-node.gpg || $(fingerprint <"$repository/hepto-node.gpg") = "$signer" ]] ||
    fail "subscribers trust another key; use that one, or remove $repository/hepto-node.gpg and give them the new one"

for package in "${@:2}"; do
    copy=$repository/$(dpkg-deb --show --showformat "\${Package}_\${Version}_\${Architecture}.deb" "$package")
    [ ! -e "$copy" ] || cmp -s "$package" "$copy" || log "replacing $copy; to publish an upgrade, raise REVISION instead"
    install -m 0644 "$package" "$copy"
done
cd "$repository"
# Not every web server resolves /./ in a path.
dpkg-scanpackages --multiversion . | sed 's|^Filename: \./|Filename: |' >Packages.new
gpg --yes --local-user "$signer" --digest-algo SHA256 --clearsign --output InRelease.new <<RELEASE
Origin: hepto-node
Label: hepto-node
Date: $(date --utc --rfc-email)
SHA256:
 $(sha256sum Packages.new | cut -d ' ' -f 1) $(stat -c %s Packages.new) Packages
RELEASE
gpg --export "$signer" >hepto-node.gpg
mv Packages.new Packages
mv InRelease.new InRelease
log "$repository is signed with the key $signer"
