#!/bin/bash
# The disks of test nodes: ext4 on loop devices. disk.rs and the Python labs call this inside a test's mount namespace.
#
#   create MOUNT_POINT SIZE      mounts an empty disk, whose space is freed when the test ends
#   format MOUNT_POINT IMAGE     the same, in an existing file
#   shut-down MOUNT_POINT        drops the data and the journal entries that are not written yet, and fails all further I/O
#   fail MOUNT_POINT             raises a file system error, after which ext4 is read-only
#   remount MOUNT_POINT          unmounts it in every mount namespace, checks it as a boot would, and mounts it in this one
#   attach MOUNT_POINT DEVICE    mounts it in another mount namespace too, unless it is mounted there
set -euo pipefail

readonly LABEL=hepto-test
readonly OPTIONS=noatime,noinit_itable,errors=remount-ro
readonly RELEASE_TIMEOUT=120
readonly mount_point=$2

fail() {
    echo "disk: $*" >&2
    exit 1
}

format() {
    mkdir -p "$mount_point"
    mke2fs -q -t ext4 -b 4096 -L $LABEL -E lazy_itable_init=1,lazy_journal_init=1,nodiscard "$1"
    mount --no-mtab -o "loop,$OPTIONS" "$1" "$mount_point"
}

# Sets $device. A fault must never reach a file system of the host.
find_device() {
    device=$(findmnt --noheadings --output SOURCE --mountpoint "$mount_point") || fail "$mount_point is not a mount point"
    [[ $device == /dev/loop* && $(e2label "$device") == "$LABEL" ]] || fail "$mount_point is not a test disk"
}

remount() {
    # An unused loop device would detach itself.
    exec 3<"$device"
    umount --no-mtab --lazy "$mount_point"
    # Removing a mount point unmounts it in all other namespaces: see mount_namespaces(7).
    rmdir "$mount_point"
    # The loop devices of a node's images keep the old superblock alive, and a new mount would reuse it.
    while [ -e "/sys/fs/ext4/${device##*/}" ] || ! blockdev --setbsz 4096 "$device" 2>/dev/null; do
        ((SECONDS < RELEASE_TIMEOUT)) || fail "a process or a loop device still uses $mount_point: $(losetup --list)"
        sleep 0.1
    done
    # 1 means that errors were corrected.
    e2fsck -p "$device" || [ $? = 1 ]
    mkdir "$mount_point"
    mount --no-mtab -o $OPTIONS "$device" "$mount_point"
}

case $1 in
create)
    image=$(mktemp)
    trap 'rm "$image"' EXIT
    truncate --size "$3" "$image"
    format "$image"
    ;;
format) format "$3" ;;
shut-down)
    find_device
    # This is EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: ext4 shares the ioctl with XFS.
    xfs_io -x -c shutdown "$mount_point"
    ;;
fail)
    find_device
    echo "injected by a test" >"/sys/fs/ext4/${device##*/}/trigger_fs_error"
    ;;
remount)
    find_device
    remount
    ;;
attach) mountpoint -q "$mount_point" || mount --no-mtab -o $OPTIONS "$3" "$mount_point" ;;
*) fail "unknown command $1" ;;
esac
