#!/bin/bash
# `make vm`: boots Debian in virtual machines and runs there what the host's kernel or init may lack.
# VM="bookworm bullseye" and TEST="unit deb" choose, and EXCLUDE="k3s" omits tests; README.md beside this says how it works and how to add a test.
set -eu -o pipefail
cd "$(dirname "$0")/../.."

vms=${VM:-bookworm bullseye noipv6 hybrid moved arm pi5}
# moved gets the data disk that trixie has written.
if [[ " $vms " == *" moved "* ]]; then
    vms=${vms/trixie/}
    vms=${vms/moved/trixie moved}
fi
place=target/vm

say() { echo "vm: $*" >&2; }
fail() { say "$*"; exit 1; }

machine_of() { case $1 in arm | pi5) echo aarch64 ;; *) echo x86_64 ;; esac; }

install_tools() {
    local missing=() pair
    local tools=(qemu-system-x86_64:qemu-system-x86 mmdebstrap:mmdebstrap mke2fs:e2fsprogs cpio:cpio depmod:kmod
        busybox:busybox-static strip:binutils jq:jq xz:xz-utils)
    [[ ! " $vms " =~ \ (arm|pi5)\  ]] || tools+=(qemu-system-aarch64:qemu-system-arm qemu-aarch64-static:qemu-user-static arch-test:arch-test)
    [ -z "${HEPTO_VM_NATIVE:-}" ] || tools+=(patchelf:patchelf)
    for pair in "${tools[@]}"; do
        command -v "${pair%%:*}" >/dev/null || missing+=("${pair##*:}")
    done
    # Debian has a busybox that needs libraries, too.
    ! ldd /bin/busybox >/dev/null 2>&1 || missing+=(busybox-static)
    [ ${#missing[@]} = 0 ] && return
    command -v apt-get >/dev/null || fail "install these with your package manager, then try again: ${missing[*]}"
    say "installing Debian packages: ${missing[*]}"
    apt-get -qq update >&2
    DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "${missing[@]}" >/dev/null
}

is_native() { [ -n "${HEPTO_VM_NATIVE:-}" ] && [ "$1" = "$(uname -m)" ]; }

needs_test_programs() {
    local name
    for name in $selected; do
        ! grep -qE 'run_tests|folder/tests' "tests/vm/tests/$name.sh" || return 0
    done
    return 1
}

# The program, the stand-in for k3s and the test programs, static: they run whatever C library a VM has. No more of the test
# programs than the tests in a VM run: each takes half a minute to link.
build_programs() (
    target=$1-unknown-linux-musl
    say "building the programs for $1"
    options=()
    if ! is_native "$1"; then
        . scripts/cross.sh
        options=(--target "$target")
    fi
    # --examples enables the features of the dev-dependencies, so that the tests reuse this build.
    cargo build --workspace --bin hepto-node --bin k3s-stand-in --examples --locked "${options[@]}"
    : >"$place/built.json"
    needs_test_programs || exit 0
    cargo test --no-run --workspace --test cluster --test e2e --test k3s --test lab --test network --test sandbox --test tunnel --locked \
        "${options[@]}" --message-format=json-render-diagnostics >"$place/built.json"
)

# Makes native programs use a copy of the host's libraries, because the guest's C library may be older.
bundle_libraries() {
    local share=$1 program
    mkdir "$share/lib"
    find "$share/programs" -type f | while read -r program; do
        ldd "$program" | grep -o '/[^ ]*' | xargs cp --dereference --target-directory="$share/lib"
        patchelf --set-interpreter /share/lib/ld-linux-x86-64.so.2 --force-rpath --set-rpath /share/lib "$program"
    done
}

gather() {
    local share=$place/share built=target/$1-unknown-linux-musl/debug program name strip=strip
    [ "$1" = "$(uname -m)" ] || strip=$1-linux-gnu-strip
    ! is_native "$1" || built=target/debug
    rm -rf "$share"
    mkdir -p "$share/programs/tests" "$share/tests"
    cp -r tests/vm/guest "$share/"
    cp tests/vm/tests/*.sh "$share/tests/"
    [ ! -d dist ] || cp -r dist "$share/"
    # Where programs and schemas will lie is known to the test programs from their build.
    realpath "$built" >"$share/folder"
    cp -r docs/reference/schema "$share/"
    realpath . >"$share/repository"
    for program in hepto-node k3s-stand-in; do
        $strip -o "$share/programs/$program" "$built/$program"
    done
    jq -r 'select(.profile.test and .executable) | [.target.name, .executable] | @tsv' "$place/built.json" |
        while read -r name program; do $strip -o "$share/programs/tests/$name" "$program"; done
    ! is_native "$1" || bundle_libraries "$share"
    [ ! -d $place/k3s ] || cp -r $place/k3s "$share/"
    # The package of this very program.
    if grep -qx deb <<<"$selected"; then
        ARCH=$1 PROGRAM=$share/programs/hepto-node ONLY=deb OUT=$share/packages scripts/dist.sh >/dev/null
    fi
}

# noipv6 is started without IPv6, and hybrid with the control groups of older distributions.
image_of() { case $1 in noipv6) echo bookworm ;; hybrid | moved) echo bullseye ;; *) echo "$1" ;; esac; }

# The tests for one VM, those that may take longest last, so that they keep no other from being seen; a test without a line
# `# on:` is for bookworm and bullseye.
tests_of() {
    local file name on limit
    for file in tests/vm/tests/*.sh; do
        name=$(basename "$file" .sh)
        on=$(sed -n 's/^# on: //p' "$file")
        limit=$(sed -n 's/^# limit: //p' "$file")
        [[ " ${on:-bookworm bullseye} " == *" $1 "* ]] || continue
        [[ -z ${TEST:-} || " $TEST " == *" $name "* ]] || continue
        [[ " ${EXCLUDE:-} " != *" $name "* ]] || continue
        echo "${limit:-900} $name"
    done | sort -n | cut -d' ' -f2
}

# The processor's help, where it has some. Elsewhere the clock counts instructions (1 ns each, as on a machine of 1 GHz): what is
# slow here is slow for the world inside too, and no deadline there is missed because this machine is busy.
accelerator() {
    if [ "$(machine_of "$1")" = "$(uname -m)" ] && [ -w /dev/kvm ] && grep -qwE 'vmx|svm' /proc/cpuinfo; then
        echo "-accel kvm"
    else
        echo "-accel tcg,thread=single -icount shift=0,sleep=on"
    fi
}

# Whether a node of this machine's own is to be on the VM's cable.
has_peer() { grep -qx x86-peer "$place/share/list"; }

# Runs one VM with its tests, and writes what it tells to $place/NAME.told. Nothing of its disk is kept.
boot() {
    local vm=$1 told=$place/$1.told said
    tests_of "$vm" >"$place/share/list"
    if has_peer; then
        cargo build --workspace --bins --test e2e --locked
        rm -rf "$place/peer" "$place/share/peer.key"
        target/debug/hepto-node keys generate overlay --out "$place/share/peer.key"
    fi
    rm -f "$place/share.disk" "$place/card"
    truncate -s 64M "$place/card"
    if [ "$vm" = trixie ]; then
        rm -f "$place/data.disk"
        truncate -s 8G "$place/data.disk"
    fi
    truncate -s 3G "$place/share.disk"
    mke2fs -q -t ext4 -O ^has_journal -d "$place/share" "$place/share.disk"
    cp --sparse=always "$place/$(image_of "$vm")/disk" "$place/$vm.disk"
    : >"$told"
    : >"$place/$vm.console"
    # Each start is a new qemu's: a machine that one qemu resets is ten times as slow from then on.
    while ! grep -q '^end' "$told"; do
        said=$(wc -c <"$told")
        start "$vm" || { say "$vm: qemu ended with $?"; break; }
        [ "$(wc -c <"$told")" -gt "$said" ] || break
    done
    rm "$place/$vm.disk"
}

# Has a VM run until it is switched off, or starts anew.
start() {
    local vm=$1 image append=${HEPTO_VM_APPEND:-} memory=2048 machine console=ttyS0 second="-serial chardev:told"
    # Its disks of nodes are in memory.
    ! grep -qx k3s "$place/share/list" || memory=8192
    image=$place/$(image_of "$vm")
    [ "$vm" != noipv6 ] || append="ipv6.disable=1 $append"
    [ "$vm" != hybrid ] || append="systemd.unified_cgroup_hierarchy=0 $append"
    case $vm in
        # The processors of a Raspberry Pi 4 and 5.
        arm) machine="virt,gic-version=2 -cpu cortex-a72" ;;
        pi5) machine="virt,gic-version=2 -cpu cortex-a76
            -drive id=card,file=$place/card,if=none,format=raw -device sdhci-pci -device sd-card,drive=card" ;;
        # Emulation is slow at bytewise string instructions, five-level paging and the kernel's hardening.
        *) machine="q35 -cpu max,erms=off,fsrm=off,la57=off" append="mitigations=off init_on_alloc=0 $append" ;;
    esac
    # That machine has one serial line of its own.
    [ "$(machine_of "$vm")" != aarch64 ] || console=ttyAMA0 second="-device pci-serial,chardev=told"
    local data_disk=()
    [[ $vm != trixie && $vm != moved ]] || data_disk=(-drive "file=$place/data.disk,if=virtio,format=raw,cache=unsafe")
    local beside=()
    ! has_peer || beside=(unshare --mount --net --pid --fork --kill-child --mount-proc tests/vm/peer.sh)
    # Two network cards on one cable.
    # shellcheck disable=SC2086  # words on purpose
    timeout --kill-after=10 "${HEPTO_VM_LIMIT:-10800}" "${beside[@]}" "qemu-system-$(machine_of "$vm")" \
        ${HEPTO_VM_ACCEL:-$(accelerator "$vm")} \
        -machine $machine -smp 1 -m "$memory" -display none -nodefaults -monitor none -no-reboot \
        -kernel "$image/vmlinuz" -initrd "$image/initrd" \
        -append "console=$console panic=-1 quiet net.ifnames=0 systemd.show_status=0 $append" \
        -drive "file=$place/$vm.disk,if=virtio,format=raw,cache=unsafe" \
        -drive "file=$place/share.disk,if=virtio,format=raw,readonly=on" "${data_disk[@]}" \
        -netdev hubport,id=cable0,hubid=0 -device virtio-net-pci,netdev=cable0,mac=52:54:00:00:00:01 \
        -netdev hubport,id=cable1,hubid=0 -device virtio-net-pci,netdev=cable1,mac=52:54:00:00:00:02 \
        -chardev "file,id=console,path=$place/$vm.console,append=on" -serial chardev:console \
        -chardev "file,id=told,path=$place/$vm.told,append=on" $second </dev/null
}

# Reads what a VM told: rows of the table, and the logs of what failed.
report() {
    local vm=$1 told=$place/$1.told kernel systemd test word
    tr -d '\r' <"$told" >"$told.clean"
    read -r _ kernel systemd _ < <(grep '^up ' "$told.clean") || { kernel=$(cat "$place/$(image_of "$vm")/kernel") systemd=-; }
    while read -r test; do
        read -r _ _ word took < <(grep "^result $test " "$told.clean") || { word="did not end" took=-; }
        row "$vm" "$kernel" "$systemd" "$test" "$word" "$took"
        [ "$word" = passed ] || failed=1
        sed -n "s/^log \($test\) /\1: /p" "$told.clean" >&2
    done < <(tests_of "$vm")
    grep -q '^end' "$told.clean" || { say "$vm ended early; its console:"; tail -n 40 "$place/$vm.console" >&2; failed=1; }
}

row() { printf '%-9s  %-26s  %-7s  %-16s  %-11s  %7s\n' "$@" >>"$place/table"; }

[ "$(id -u)" = 0 ] || fail "make vm needs root: it builds disk images of Debian; try: sudo -E make vm"
[ "$(uname -m)" = x86_64 ] || fail "it builds its VMs on an amd64 machine alone"
mkdir -p $place
selected=$(for vm in $vms; do tests_of "$vm"; done)
[ -n "$selected" ] || fail "no test is selected; check VM, TEST and EXCLUDE"
for name in ${TEST:-}; do
    grep -qxF "$name" <<<"$selected" || fail "the test $name runs on none of: $vms"
done
if [ -n "${HEPTO_VM_NATIVE:-}" ] && grep -qx deb <<<"$selected"; then
    fail "the test deb needs a static binary; unset HEPTO_VM_NATIVE, or set EXCLUDE=deb"
fi
rm -rf $place/k3s
if grep -qx k3s <<<"$selected"; then
    mkdir $place/k3s
    scripts/cluster.sh images $place/k3s || fail "the test k3s cannot run; to omit it, set EXCLUDE=k3s"
fi
install_tools
built=
failed=0
rm -f $place/table
row VM kernel systemd test result seconds
for vm in $vms; do
    [ -n "$(tests_of "$vm")" ] || { say "$vm has none of the selected tests"; continue; }
    machine=$(machine_of "$vm")
    if [ "$built" != "$machine" ]; then
        build_programs "$machine"
        gather "$machine"
        built=$machine
    fi
    tests/vm/image.sh "$(image_of "$vm")"
    say "$vm: $(tests_of "$vm" | tr '\n' ' ')"
    boot "$vm"
    report "$vm"
done
cat $place/table
[ -z "${EXCLUDE:-}" ] || say "excluded: $EXCLUDE"
exit $failed
