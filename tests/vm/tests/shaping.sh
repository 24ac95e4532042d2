# what: automatic shaping with fq_codel on an ipvlan uplink drains the router's queue in both directions
# on: bookworm
# shellcheck shell=dash
# shellcheck source=tests/vm/guest/steps.sh
. /share/guest/steps.sh
# shellcheck source=tests/vm/guest/node.sh
. /share/guest/node.sh
# shellcheck source=tests/vm/guest/home.sh
. /share/guest/home.sh

in_node() {
    local name=$1
    shift
    ip netns exec "hepto-acides.$name" "$@"
}

# Puts mars behind the router, at a public address: traffic to private networks is never limited.
configure_nodes() {
    ip link add remote up type veth peer name wan netns box
    in_box ip link set wan up
    in_box ip address add 2001:db8:78::fe/64 dev wan nodad
    in_box sysctl -qw net.ipv6.conf.all.forwarding=1
    node mars mars remote 1
    node venus mars eth0 2
    sed -i 's/2001:db8:77:/2001:db8:78:/; s/192\.168\.77\./192.168.78./; /^mode = /a firewall = "none"' /etc/hepto/mars.toml
    sed -i 's/^anchors = .*/anchors = ["2001:db8:78::1:1"]/; s/^binary = .*/enabled = false/' /etc/hepto/mars.toml /etc/hepto/venus.toml
    printf '[limits]\nauto_shaping = false\n' >>/etc/hepto/mars.toml
}

has_idle_rtt() { hepto-node peers --config /etc/hepto/venus.toml --json | grep '"rtt_ms": *[0-9]'; }

is_shaped() { in_node venus tc qdisc show | grep htb; }

is_unshaped() { ! is_shaped; }

fq_codel_bytes() { in_node venus tc -s qdisc show | awk '/^qdisc fq_codel.* parent 1:/ { getline; sum += $2 } END { print sum + 0 }'; }

# is_fast_and_busy MBITS: another device in the home sees a mean delay below 100 ms, while the node uses over half of that rate.
is_fast_and_busy() {
    local before start delay rate
    before=$(fq_codel_bytes) start=$(now)
    delay=$(ping -q -c 40 -i 0.25 2001:db8:78::1:1 | awk -F/ '/^rtt/ { print int($5) }')
    rate=$((($(fq_codel_bytes) - before) / ($(now) - start) / 125))
    step "$delay ms at $rate kbit/s"
    [ "$delay" -lt 100 ] && [ "$rate" -gt $(($1 * 500)) ]
}

# check_direction up|down ROUTER_LINK MBITS IPERF_OPTION...
check_direction() {
    local direction=$1 mbits=$3
    in_box tc qdisc replace dev "$2" root tbf rate "${mbits}mbit" burst 16k latency 500ms
    shift 3
    step "a transfer saturates the ${direction}link"
    systemd-run --quiet --collect --unit=transfer ip netns exec hepto-acides.venus iperf3 -t 600 -C cubic "$@"
    within 60 "a limit is installed" is_shaped
    within 60 "the router's queue drains" is_fast_and_busy "$mbits"
    status venus ".limits.shaping | ., .$direction.limit_bits_s"
    in_node venus tc -s qdisc show
    systemctl stop transfer
    within 90 "the limit is removed" is_unshaped
}

fresh_host
plug_box_in
joins_home eth0
configure_nodes
systemctl start hepto-node@mars hepto-node@venus
within 120 "the idle round-trip time is known" has_idle_rtt
check "an idle node is not limited" is_unshaped
server=$(status mars '.mesh.addresses[0]' | tr -d '"')
systemd-run --quiet --collect --unit=iperf ip netns exec hepto-acides.mars iperf3 -s
within 30 "iperf3 listens" in_node venus iperf3 -c "$server" -n 1K -l 1K

check_direction up wan 4 -c "$server"
# Outside the tunnel, like an image pull: a download from the only peer is left to its sender.
check_direction down eth1 8 -c 2001:db8:78::1:1 --reverse

systemctl stop iperf hepto-node@mars hepto-node@venus
unplug_box
stop_all
