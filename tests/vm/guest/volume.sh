# shellcheck shell=dash
# The volume blog/data and a pod that writes to it, on the master mars and the agent venus. Source steps.sh and node.sh first.
# tests/src/bin/k3s-stand-in/container.rs describes the pod's files.

on_master() { hepto-node "$@" --config /etc/hepto/mars.toml; }

# configure_pair CARD: two nodes in different zones that offer backup space. venus uses CARD.
configure_pair() {
    local name recipient
    node mars mars eth0 1
    node venus mars "$1" 2
    recipient=$(hepto-node keys generate operator --out /srv/operator.key)
    for name in mars venus; do
        rm "/srv/$name/rancher/stand-in.control"
        cat >>"/etc/hepto/$name.toml" <<CONFIG
args = ["--node-label=topology.kubernetes.io/zone=home-of-$name"]
[backup]
space = "1G"
[snapshot]
$recipient
every = "never"
CONFIG
    done
}

start_pair() {
    systemctl start hepto-node@mars hepto-node@venus
    within 120 "mars is ready" is_ready mars
    within 120 "venus is ready" is_ready venus
}

# create_object PATH: posts standard input to the API.
create_object() { hepto-node kubectl --config /etc/hepto/mars.toml raw POST "$1" "$(cat)" >/dev/null; }

# volume_directory NODE: where deploy creates the volume.
volume_directory() { echo "/srv/$1/rancher/storage/pvc-data_blog_data"; }

# deploy NODE ANNOTATIONS: creates the application, and waits for its first backup.
deploy() {
    local spec='"accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem", "storageClassName": "local-path"'
    mkdir -p "$(volume_directory "$1")"
    create_object /api/v1/namespaces <<JSON
{"metadata": {"name": "blog", "annotations": $2}}
JSON
    create_object /api/v1/namespaces/blog/persistentvolumeclaims <<JSON
{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "blog"},
 "spec": {$spec, "volumeName": "pvc-data", "resources": {"requests": {"storage": "1Gi"}}}}
JSON
    create_object /api/v1/persistentvolumes <<JSON
{"apiVersion": "v1", "kind": "PersistentVolume",
 "metadata": {"name": "pvc-data", "annotations": {"pv.kubernetes.io/provisioned-by": "rancher.io/local-path"}},
 "spec": {$spec, "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Delete",
  "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "blog", "name": "data"},
  "local": {"path": "/var/lib/rancher/k3s/storage/pvc-data_blog_data"},
  "nodeAffinity": {"required": {"nodeSelectorTerms": [
   {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["$1"]}]}]}}}}
JSON
    create_object /apis/apps/v1/namespaces/blog/statefulsets <<JSON
{"metadata": {"name": "writer"}, "spec": {"replicas": 1, "template": {"spec": {
 "containers": [{"name": "writer", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
 "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}}}}
JSON
    within 60 "the pod writes on $1" is_writing "$1"
    within 120 "the first backup exists" volume_status 'any(.backups[]; .snapshot)'
}

# volume_status FILTER: the volume's entry in `volume list`, through jq.
volume_status() {
    local list
    list=$(on_master volume list --json) || return
    echo "$list" | jq -e ".volumes[0] | ., ($1)"
}

# acknowledgements NODE: the file of the writes that the pod has acknowledged there.
acknowledgements() { echo "/srv/$1/rancher/stand-in.acknowledged.blog"; }

last_write() { tail -n 1 "$(acknowledgements "$1")"; }

is_writing() {
    local before
    before=$(last_write "$1") && sleep 1 && [ "$(last_write "$1")" != "$before" ]
}

pod_cgroup() { echo "/sys/fs/cgroup/hepto.slice/hepto-acides.$1-pods.scope/hepto/acides.$1/kubepods/besteffort"/pod*; }

is_frozen() { grep -qx 'frozen 1' "$(pod_cgroup "$1")/cgroup.events"; }

# Backs the volume up, extracts the backup to /srv/backup, and checks that it is of one instant.
verify_backup() {
    local ahead
    on_master volume backup blog
    rm -rf /srv/backup /srv/backup.tar
    mkdir /srv/backup
    on_master volume export blog/data --output /srv/backup.tar
    tar -xf /srv/backup.tar -C /srv/backup
    ahead=$(($(wc -l </srv/backup/journal) - $(sed 's/^0*//' /srv/backup/counter)))
    [ "$ahead" = 0 ] || [ "$ahead" = 1 ] || fail "the journal is $ahead transactions ahead of the counter"
}

# disable_restart NODE: its service stays down after a crash.
disable_restart() {
    mkdir -p "/run/systemd/system/hepto-node@$1.service.d"
    printf '[Service]\nRestart=no\n' >"/run/systemd/system/hepto-node@$1.service.d/restart.conf"
    systemctl daemon-reload
}

enable_restart() {
    rm -r "/run/systemd/system/hepto-node@$1.service.d"
    systemctl daemon-reload
}
