#!/bin/bash
# Builds what a release consists of, in target/dist: deb, rpm, static tarball, SBOM, SHA256SUMS, and an apt repository.
#
#   PROGRAM=PATH      packs this program and builds none
#   ONLY="deb rpm"    makes these alone, of deb, apt (after deb), rpm, tarball, sbom, binary (not by default)
#   REVISION=2        the Debian revision; apt upgrades only to a higher version or revision
#   APT_KEY=ID        see scripts/dist-apt.sh
#   OUT=FOLDER        in place of target/dist
#   ARCH=x86_64       for these architectures alone, of aarch64, x86_64
#
# The same commit, built by the same toolchain, gives the same packages.
set -euo pipefail
cd "$(dirname "$0")/.."

say() { echo "dist: $*" >&2; }
fail() { say "$*"; exit 1; }

# The machine that builds the packages often runs a node, and must not get the daemons that the tests use.
export BUILD_ONLY=1
built_for=$(scripts/toolchain.sh python3:python3 git:git | tail -n 1)

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
own=$(uname -m)
out=${OUT:-target/dist} package=target/package root=target/package/root tools=$PWD/target/tools
parts=${ONLY:-deb apt rpm tarball sbom} revision=${REVISION:-1}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH LC_ALL=C
umask 022

# tool NAME VERSION OPTIMISATION: a cargo subcommand, in target/tools. What runs for a second has no need of a long build.
tool() {
    ! grep -qs "^\"$1 $2 " "$tools/.crates.toml" || return 0
    say "building $1 $2, once"
    CARGO_PROFILE_RELEASE_OPT_LEVEL=$3 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 \
        CARGO_TARGET_DIR=target/tools/build cargo install --quiet --locked --root "$tools" "$1@$2"
    rm -rf target/tools/build
}

# Everything that goes into the packages, where Cargo.toml of hepto-node looks for it.
lay_out() {
    mkdir -p $root/completions $root/man1 $root/doc $root/deb
    install -m 0755 "${PROGRAM:-target/$target/release-lto/hepto-node}" $root/hepto-node
    local program=("$root/hepto-node")
    [ "$arch" = "$own" ] || program=("qemu-$arch-static" "${program[@]}")
    [ "$("${program[@]}" --version)" = "hepto-node $version" ] || fail "the program is not hepto-node $version"
    cp dist/hepto-node@.service dist/hepto-pull@.{service,timer} $root/
    "${program[@]}" man --out $root/man1
    "${program[@]}" completions bash >$root/completions/hepto-node.bash
    "${program[@]}" completions zsh >$root/completions/_hepto-node
    "${program[@]}" completions fish >$root/completions/hepto-node.fish
    scripts/book.py $root/pages
    cp CHANGELOG.md $root/doc/changelog
    scripts/notices.py "$target" >$root/doc/third-party
    debian_files
    gzip -9n $root/man1/* $root/doc/changelog $root/doc/third-party $root/deb/changelog.Debian
    chmod -R u=rwX,go=rX $root
}

# What Debian's policy asks for, from the files that say it already.
debian_files() {
    paragraph() { sed 's/^$/./; s/^/ /' "$1"; }
    {
        echo "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/"
        echo "Upstream-Name: hepto-node"
        echo "Comment: The licences of the libraries in the program are in third-party.gz beside this file."
        echo
        echo "Files: *"
        echo "Copyright: $(sed -n 's/^Copyright (c) //p' LICENSE-MIT)"
        echo "License: Expat or Apache-2.0"
        echo
        echo "License: Expat"
        sed '1,/^Copyright/d' LICENSE-MIT | sed '/./,$!d' >$root/deb/expat
        paragraph $root/deb/expat
        echo
        echo "License: Apache-2.0"
        echo " On Debian systems its text is in /usr/share/common-licenses/Apache-2.0."
    } >$root/deb/copyright
    rm $root/deb/expat
    {
        echo "hepto-node ($version-$revision) unstable; urgency=medium"
        echo
        echo "  * What has changed is in changelog.gz."
        echo
        echo " -- The hepto-node authors <>  $(date --utc --rfc-email --date="@$SOURCE_DATE_EPOCH")"
    } >$root/deb/changelog.Debian
}

# The packages' scripts, whole.
lay_out_scripts() {
    local file
    for file in dist/deb/post* dist/rpm/post*; do
        install -D -m 0755 /dev/null "$package/scripts/${file#dist/}"
        sed -e '/^#NODES#$/{r dist/package.sh' -e 'd}' "$file" >"$package/scripts/${file#dist/}"
    done
}

binary() {
    install -m 0755 $root/hepto-node "$out/hepto-node-$version-$arch"
}

deb() {
    tool cargo-deb 3.8.0 1
    "$tools/bin/cargo-deb" --no-build --no-strip --quiet --package hepto-node --target "$target" --output "$out/" \
        --deb-revision "$revision"
}

apt() {
    scripts/toolchain.sh gpg:gpg gpg-agent:gpg-agent dpkg-scanpackages:dpkg-dev >/dev/null
    scripts/dist-apt.sh "$out/apt" "$out"/*.deb
}

rpm() {
    tool cargo-generate-rpm 0.21.1 1
    # Neither zstd nor a digest that rpm before 4.14 does not know.
    "$tools/bin/cargo-generate-rpm" --package crates/hepto-node --target "$target" --payload-compress gzip --output "$out/"
}

tarball() {
    local name=hepto-node-$version-$arch-linux
    local folder=$out/$name
    mkdir -p "$folder/completions" "$folder/man1"
    cp $root/hepto-node $root/hepto-node@.service $root/hepto-pull@.{service,timer} CHANGELOG.md LICENSE-* "$folder/"
    cp -r $root/pages/. "$folder/"
    cp $root/completions/* "$folder/completions/"
    cp $root/man1/* "$folder/man1/"
    gzip -dc $root/doc/third-party.gz >"$folder/THIRD-PARTY"
    # As git has it: without what a run has left in it.
    git archive HEAD dist/ansible | tar -x -C "$folder" --strip-components=1
    tar -c --sort=name --format=ustar --owner=0 --group=0 --numeric-owner --mode='u=rwX,go=rX' \
        --mtime="@$SOURCE_DATE_EPOCH" -C "$out" "$name" | gzip -9n >"$folder.tar.gz"
    rm -r "$folder"
}

# CycloneDX, of what is linked into this program. The tool writes a file for each crate of the workspace, so it gets a copy.
sbom() {
    tool cargo-cyclonedx 0.5.9 0
    local source=$PWD/$package/source
    mkdir "$source"
    git archive HEAD Cargo.toml Cargo.lock bench crates tests | tar -x -C "$source"
    "$tools/bin/cargo-cyclonedx" cyclonedx --manifest-path "$source/Cargo.toml" --format json --spec-version 1.5 \
        --describe binaries --target "$target" --no-build-deps -qq
    scripts/sbom.py "$target" "$source/crates/hepto-node/hepto-node_bin.cdx.json" "$source" \
        >"$out/hepto-node-$version-$arch.cdx.json"
}

# Prints the default k3s version, so that a release does not ship an outdated one unnoticed.
tell_k3s() {
    say "new clusters get k3s $(sed -n 's/^K3S=//p' versions.env); compare versions.env with https://github.com/k3s-io/k3s/releases"
}

# The packages for one architecture.
pack() {
    arch=$1 target=$1-unknown-linux-musl
    if [ "$arch" != "$own" ]; then
        scripts/toolchain.sh "qemu-$arch-static:qemu-user-static" >/dev/null
    elif [ -z "${PROGRAM:-}" ] && [ "$built_for" != "$target" ]; then
        # glibc looks names up through libraries of the machine, which have to be the same glibc's.
        warning="this is no release build: made by this distribution's own Rust, it is for machines of the same distribution. \
Releases come from rustup's toolchain (docs/development/decisions/003-toolchain.md)"
        say "$warning"
        target=$built_for
    fi
    [ -n "${PROGRAM:-}" ] || PROFILE=release-lto TARGET=$target scripts/static.sh
    rm -rf "$package"
    mkdir -p "$package"
    lay_out
    lay_out_scripts
    for part in $parts; do $part; done
    rm -r "$package"
}

# Both, where this machine can build for the other one.
architectures() {
    if [ -n "${PROGRAM:-}${EMBED_K3S:-}" ]; then
        echo "$own"
    elif [ "$own" = x86_64 ] && command -v apt-get >/dev/null && rustup target add aarch64-unknown-linux-musl >/dev/null 2>&1; then
        # Its own comes last, and stays in target/hepto-node.
        echo aarch64 x86_64
    else
        say "for $own alone: both architectures take an x86_64 machine with apt and rustup"
        echo "$own"
    fi
}

rm -rf "$out"/hepto-node[_-]* "$out"/{SHA256SUMS,BUILD.json,RELEASE-NOTES.md}
mkdir -p "$out"
scripts/dist_manifest.py record "$out" $parts
for wanted in ${ARCH:-$(architectures)}; do pack "$wanted"; done
(cd "$out" && sha256sum -- hepto-node[_-]* BUILD.json >SHA256SUMS && cat SHA256SUMS)
tell_k3s
[ -z "${warning:-}" ] || say "$warning"
