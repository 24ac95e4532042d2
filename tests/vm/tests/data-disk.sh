# what: images that a node creates on Debian 13 work on Debian 11, and those with Debian 13's default features are explained
# on: trixie moved
# shellcheck shell=dash
# shellcheck source=tests/vm/guest/steps.sh
. /share/guest/steps.sh
# shellcheck source=tests/vm/guest/node.sh
. /share/guest/node.sh

config=/etc/hepto/mars.toml
volume_image=/srv/mars/rancher/storage/volumes.img
disk_image=/srv/mars/disk.img
# One file for each image, in the node.
files="/var/lib/rancher/k3s/storage/data /var/lib/rancher/k3s/agent/containerd/data"

in_node() { hepto-node exec --config $config -- sh -ec "$1"; }

# configure [LIMIT]: with a disk limit, the node uses both images, and otherwise none.
configure() {
    node mars mars eth0 1
    [ $# = 1 ] || return 0
    sed -i '/^storage = /a volume_image = true' $config
    printf '[limits]\ndisk = "%s"\n' "$1" >>$config
}

start_node() {
    systemctl start hepto-node@mars
    within 120 "the node is ready" is_ready mars
}

# Starts the node, verifies its files, and stops it.
verify_data() {
    start_node
    in_node "sha256sum --check /dev/stdin" </srv/checksums
    stop_all
}

has_problem() {
    hepto-node status --config $config --json | jq -r '.problems[] | "\(.code): \(.what); \(.fix)"' >/tmp/problems
    grep "^$1: " /tmp/problems
}

fingerprint() { stat --format=%i,%s "$1" && head -c 1M "$1" | cksum; }

# expect_unsupported IMAGE REPLACEMENT CODE TEXT
expect_unsupported() {
    local before
    mv "$1" /srv/portable
    mv "$2" "$1"
    before=$(fingerprint "$1")
    systemctl start --no-block hepto-node@mars
    within 120 "the status has $3" has_problem "$3"
    step "$(has_problem "$3")"
    check "the feature is named" grep -F "$4" /tmp/problems
    if grep -E 'damaged|repair|fsck' /tmp/problems; then fail "a feature is reported as damage"; fi
    stop_all
    check "the image is unchanged" test "$(fingerprint "$1")" = "$before"
    mv "$1" "$2"
    mv /srv/portable "$1"
}

on_debian_13() {
    mkfs.ext4 -q /dev/vdc
    mount /dev/vdc /srv
    cp -a /etc/hepto /srv/keys

    step "existing images with the default features work: $(mkfs.xfs -V), $(mke2fs -V 2>&1 | head -n 1)"
    configure 2G
    mkdir "${volume_image%/*}"
    truncate -s 2G $volume_image $disk_image
    mkfs.xfs -q $volume_image
    mkfs.ext4 -q $disk_image
    start_node
    in_node "for file in $files; do head -c 100K /dev/urandom >\$file; done; sync; sha256sum $files" >/srv/checksums
    cp --sparse=always $disk_image /srv/power-cut.ext4
    stop_all
    cp --sparse=always $volume_image /srv/default.xfs
    cp --sparse=always $disk_image /srv/default.ext4

    step "the fix that the messages give replaces both images"
    configure
    verify_data
    check "the images are gone" test ! -e $volume_image -a ! -e $disk_image
    configure 2G
    verify_data
    check "the node has created images" test -s $volume_image -a -s $disk_image
}

on_debian_11() {
    mount /dev/vdc /srv
    cp -a /srv/keys/. /etc/hepto/

    step "Linux $(uname -r) and $(e2fsck -V 2>&1 | head -n 1) mount, check and grow the node's images"
    configure 3G
    verify_data
    check "the image has grown" test "$(stat --format=%s $disk_image)" = $((3 << 30))

    step "images with the default features are refused"
    expect_unsupported $volume_image /srv/default.xfs E-VOLUME-STORAGE ": nrext64 (needs Linux 5.19)"
    expect_unsupported $disk_image /srv/default.ext4 E-LIMITS-DISK-FEATURES ": orphan_file (needs e2fsprogs 1.47)"
    expect_unsupported $disk_image /srv/power-cut.ext4 E-LIMITS-DISK-FEATURES ": orphan_file (needs e2fsprogs 1.47)"
}

fresh_host
case $(cat /etc/debian_version) in
    13.*) on_debian_13 ;;
    11.*) on_debian_11 ;;
    *) fail "this is neither Debian 13 nor Debian 11" ;;
esac
umount /srv
