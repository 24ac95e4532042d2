# what: takeover starts and enables a unit beside the agent's, both return after a reboot, and the old master's unit stays down
# on: bookworm
# shellcheck shell=dash
# shellcheck source=tests/vm/guest/steps.sh
. /share/guest/steps.sh
# shellcheck source=tests/vm/guest/node.sh
. /share/guest/node.sh
# shellcheck source=tests/vm/guest/home.sh
. /share/guest/home.sh
# shellcheck source=tests/vm/guest/volume.sh
. /share/guest/volume.sh

check_limits() {
    check "the master has its share" test "$(systemctl show --value -p TasksMax hepto-acides.mars-pods.scope)" = 1000
    check "the agent has the rest" test "$(systemctl show --value -p TasksMax hepto-acides.venus-pods.scope)" = 2000
}

check_application() {
    local primary
    within 120 "the volume has a primary" volume_status .primary
    primary=$(on_master volume list --json | jq -r '.volumes[0].primary')
    within 120 "the pod writes on $primary" is_writing "$primary"
    check "the backup's writes are restored" grep -qxFf /srv/last-write "/srv/$primary"/rancher/storage/*/journal
}

case $PHASE in
1)
    fresh_host
    plug_box_in
    joins_home eth0
    configure_pair eth0
    printf '[limits]\npids = 3000\n' >>/etc/hepto/venus.toml
    systemctl -q enable hepto-node@venus
    start_pair
    deploy mars '{}'
    on_master snapshot now
    within 60 "venus has the snapshot" status mars '.snapshot.on == ["venus"]'
    last_write mars >/srv/last-write
    on_master volume backup blog

    step "the master is lost"
    disable_restart mars
    kill_supervisor mars
    systemctl stop hepto-acides.mars-pods.scope
    on_master stop
    enable_restart mars
    systemctl reset-failed
    mkdir /srv/lost
    mv /srv/mars /etc/hepto/mars.toml /srv/lost/

    step "the agent's machine takes over"
    agent=$(property venus MainPID)
    hepto-node master takeover --identity /srv/operator.key --yes
    check "the unit is active" systemctl is-active hepto-node@mars
    check "the unit is enabled" systemctl is-enabled hepto-node@mars
    check "the agent was not restarted" test "$(property venus MainPID)" = "$agent"
    check_limits
    check_application
    exit 200
    ;;
2)
    step "both nodes and the application return after a reboot"
    modprobe br_netfilter
    plug_box_in
    joins_home eth0
    within 180 "mars is ready" is_ready mars
    within 180 "venus is ready" is_ready venus
    check_limits
    check_application

    step "the old master exits, and systemd does not restart it"
    # One host cannot run two nodes of the same name.
    systemctl -q disable --now hepto-node@mars
    sed 's|^storage = .*|storage = "/srv/lost"|' /srv/lost/mars.toml >/etc/hepto/old.toml
    systemctl start --no-block hepto-node@old
    within 120 "the unit fails" systemctl is-failed hepto-node@old
    journalctl -b --no-pager -u hepto-node@old | grep E-MESH-MOVED
    check "it was not restarted" test "$(property old NRestarts)" = 0
    systemctl reset-failed
    systemctl -q disable --now hepto-node@venus
    unplug_box
    stop_all
    ;;
esac
