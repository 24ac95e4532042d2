# what: a fence holds through a reboot and without the service, and an automatic failover never has two writers
# on: bookworm
# shellcheck shell=dash
# shellcheck source=tests/vm/guest/steps.sh
. /share/guest/steps.sh
# shellcheck source=tests/vm/guest/node.sh
. /share/guest/node.sh
# shellcheck source=tests/vm/guest/volume.sh
. /share/guest/volume.sh

data=$(volume_directory venus)

is_hidden() { [ -d "$data.fenced" ] && [ -f "$data" ]; }

is_lease_confirmed() {
    hepto-node kubectl --config /etc/hepto/mars.toml raw GET /api/v1/namespaces/kube-system/configmaps/hepto-volumes.blog |
        grep 'is_lease_confirmed\\": *true'
}

case $PHASE in
1)
    fresh_host
    configure_pair eth1
    start_pair
    deploy venus '{"hepto-node/failover": "automatic", "hepto-node/failover-delay": "20s"}'
    within 60 "the lease is confirmed" is_lease_confirmed

    step "the primary fences the volume when no node renews its lease"
    systemctl stop hepto-node@mars
    within 30 "the pod is frozen" is_frozen venus
    within 10 "the directory is hidden" is_hidden
    last_write venus >/srv/last-write
    exit 200
    ;;
2)
    step "the frozen pod neither ran nor blocked the shutdown"
    check "no write after the fence" test "$(last_write venus)" = "$(cat /srv/last-write)"
    journalctl -b -1 --no-pager -u hepto-node@venus -u hepto-acides.venus-pods.scope >/tmp/journal
    check "the service stopped cleanly" grep 'venus.service: Deactivated successfully' /tmp/journal
    if grep 'Failed with result' /tmp/journal; then fail "a unit did not stop cleanly"; fi

    step "the volume stays fenced until the lease is renewed"
    modprobe br_netfilter
    ip link set eth0 up
    ip link set eth1 up
    systemctl start hepto-node@venus
    sleep 5
    check "the directory is hidden" is_hidden
    start_pair
    within 120 "the pod resumes" is_writing venus
    acknowledged=$(last_write venus)
    within 60 "backups resume" on_master volume backup blog

    step "the guard fences the volume without the service, before mars takes over"
    disable_restart venus
    writer=$(cat "$(pod_cgroup venus)/writer/cgroup.procs")
    kill_supervisor venus
    ip link set eth1 down
    within 180 "the pod writes on mars" is_writing mars
    check "the old pod is frozen" is_frozen venus
    check "the directory is hidden" is_hidden

    step "a start and a reload keep the fence"
    enable_restart venus
    systemctl start hepto-node@venus
    hepto-node reload --config /etc/hepto/venus.toml
    sleep 5
    check "the old pod is frozen" is_frozen venus

    step "the old primary returns, kills its pod and keeps its last writes"
    ip link set eth1 up
    within 180 "the old pod is killed" test ! -e "/proc/$writer"
    within 120 "the copy has diverged" volume_status '.diverged == ["venus"]'
    read -r _ _ first_on_mars <"$(acknowledgements mars)"
    check "the writers never overlapped" test "$(last_write venus | cut -d' ' -f3)" -lt "$first_on_mars"
    check "mars has the backup's writes" grep -qxF "$acknowledged" /srv/mars/rancher/storage/*/journal
    stop_all
    ;;
esac
