#!/bin/sh
# Runs the qemu of its arguments with the node jupiter on the VM's cable, for the test x86-peer. That node runs on this machine's
# own processor, and sends back what comes to its TCP port 7. To be the first process of namespaces of its own: all ends with it.
set -eu
[ $$ = 1 ] || { echo "peer.sh is started by run.sh, in namespaces of its own" >&2; exit 2; }
place=$PWD/target/vm/peer
mkdir -p "$place"
mount -t tmpfs -o mode=755 tmpfs /run
mount -t sysfs sysfs /sys
ip link set lo up
ip tuntap add cable mode tap
ip link set cable up
cat >"$place/jupiter.toml" <<CONFIG
[node]
name = "jupiter"
storage = "$place"
[network]
interface = "cable"
mode = "macvlan"
addresses = ["192.168.77.109/24", "2001:db8:77::1:9/64"]
gateways = ["192.168.77.254", "2001:db8:77::fe"]
dns = ["192.168.77.254"]
[cluster]
name = "acides"
master = "saturn"
anchors = ["192.168.77.108", "2001:db8:77::1:8"]
overlay_key_file = "$PWD/target/vm/share/peer.key"
[k3s]
enabled = false
CONFIG
target/debug/hepto-node run --config "$place/jupiter.toml" >>"$place/log" 2>&1 &
until target/debug/hepto-node exec --net --config "$place/jupiter.toml" -- busybox nc -ll -p 7 -e cat; do sleep 1; done >/dev/null 2>&1 &
"$@" -netdev tap,id=tap,ifname=cable,script=no,downscript=no -netdev hubport,id=peer,hubid=0,netdev=tap
