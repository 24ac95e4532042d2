# what: a machine that has Wi-Fi alone joins a cluster, through a real access point and its station, and comes back after a restart
# on: bookworm
# limit: 1800
. /share/guest/steps.sh
. /share/guest/node.sh
. /share/guest/home.sh

reaches() { hepto-node exec --net --config "/etc/hepto/$1.toml" -- ping -q -c 1 -W 2 "$2"; }

is_well() { hepto-node status --check --config "/etc/hepto/$1.toml"; }

case $PHASE in
1)
    fresh_host
    rm -r /etc/hepto
    plug_box_in
    joins_home eth0
    step "one node is on the cable"
    hepto-node create acides --name mars --no-k3s --yes
    command=$(hepto-node invite venus)

    step "the machine itself changes to Wi-Fi, which takes no second hardware address"
    ip address flush dev eth0
    switch_wifi_on
    joins_home wlan0
    within 60 "the machine reaches the box" ping -q -c 1 -W 2 192.168.77.254
    ip link add second link wlan0 address 02:00:00:00:77:02 type macvlan mode bridge
    ip netns add second
    ip link set second netns second
    ip -n second link set second up
    ip -n second address add 192.168.77.2/24 dev second
    if ip netns exec second ping -c 3 -W 2 192.168.77.254; then fail "this is no access point as others are"; fi
    ip netns delete second

    step "a node joins over Wi-Fi by what it finds"
    $command --yes
    cat /etc/hepto/venus.toml
    grep '^interface = "wlan0"' /etc/hepto/venus.toml
    status venus '.network.uplink.kind == "ipvlan"'
    within 60 "venus hears mars" reaches venus mars
    within 60 "mars hears venus" reaches mars venus
    is_well venus

    step "preflight refuses what Wi-Fi does not carry"
    sed 's/^interface = .*/&\nmode = "macvlan"/' /etc/hepto/venus.toml >/srv/macvlan.toml
    hepto-node node preflight --config /srv/macvlan.toml >/srv/said || true
    grep E-PREFLIGHT-WIFI /srv/said
    exit 200
    ;;
2)
    step "after a restart, signed in later than the node begins"
    plug_box_in
    ip link set eth0 up
    switch_wifi_on
    joins_home wlan0
    within 180 "venus hears mars" reaches venus mars
    within 60 "venus is well" is_well venus

    step "the access point goes away and comes back"
    systemctl stop box-wifi
    within 60 "venus has lost mars" sh -c '! hepto-node exec --net --config /etc/hepto/venus.toml -- ping -q -c 1 -W 2 mars'
    runs_in_box wifi hostapd /run/hostapd.conf
    within 180 "venus hears mars" reaches venus mars
    systemctl -q disable hepto-node@mars hepto-node@venus
    unplug_box
    stop_all
    ;;
esac
