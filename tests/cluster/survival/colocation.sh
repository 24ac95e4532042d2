# shellcheck shell=bash
# Checks the colocation policies on three nodes. Usage: NAMESPACE=NAME bash colocation.sh
# shellcheck source=tests/cluster/survival/common.sh
source "${BASH_SOURCE%/*}/common.sh"

CLAIM='{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}'
TEMPLATES="volumeClaimTemplates: [{metadata: {name: data}, spec: $CLAIM}]"
POD='terminationGracePeriodSeconds: 1, containers: [{name: pod, image: "hepto.test/pod:1", imagePullPolicy: Never, args: [serve, "8080"]}]'

# Arguments: kind, name, replicas, more fields of its spec, more fields of the pod's spec.
workload() {
    local labels="{app.kubernetes.io/component: $2}"
    cat <<YAML
---
apiVersion: apps/v1
kind: $1
metadata: {name: $2}
spec: {replicas: $3, selector: {matchLabels: $labels}, template: {metadata: {labels: $labels}, spec: {$POD, ${5-}}}, ${4-}}
YAML
}

anti_affinity() {
    echo "affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm:" \
        "{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app.kubernetes.io/component: $1}}}}]}}"
}

settle() { kubectl rollout status deployments,statefulsets --timeout=5m >/dev/null; }
apply() { kubectl apply --filename - >/dev/null && settle; }

# Prints the distinct values of a template for the pods of these workloads.
query() {
    kubectl get pods --selector "app.kubernetes.io/component in ($1)" --output go-template \
        --template "{{range .items}}{{if not .metadata.deletionTimestamp}}$2{{println}}{{end}}{{end}}" | sort -u | xargs
}
nodes() { query "$1" '{{.spec.nodeName}}'; }
weights() { query "$1" '{{range .spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution}}{{.weight}},{{end}}'; }
expect() { [[ $2 == "$3" ]] || fail "$1: expected '$3', got '$2'"; }

kubectl create namespace "$NAMESPACE" >/dev/null
workload Deployment stateless 1 | apply
expect "without claims, a pod has only the term that matches nothing" "$(weights stateless)" 30,
kubectl delete deployment stateless --cascade=foreground >/dev/null

# The worst order: the pods without a claim are scheduled first.
{
    printf '%s\n' 'apiVersion: v1' 'kind: PersistentVolumeClaim' 'metadata: {name: files}' "spec: $CLAIM"
    workload Deployment php 1 '' "$(anti_affinity php)"
    workload StatefulSet cache 1
} | apply
{
    workload Deployment web 1 '' "$(anti_affinity web), volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]"
    workload StatefulSet db 1 "$TEMPLATES" "$(anti_affinity db)"
} | apply
home=$(nodes db)
expect "installation" "$(nodes php,cache,web)" "$home"
expect "terms of a follower" "$(weights cache)" 30,1,

kubectl rollout restart deployment/php >/dev/null
kubectl apply --filename - >/dev/null <<YAML
apiVersion: batch/v1
kind: Job
metadata: {name: cron}
spec: {template: {metadata: {labels: {app.kubernetes.io/component: cron}}, spec: {$POD, restartPolicy: Never}}}
YAML
kubectl wait job/cron --for=jsonpath='{.status.ready}'=1 --timeout=5m >/dev/null
settle
expect "rolling update and Job" "$(nodes php,cron)" "$home"

target=$(kubectl get nodes --output name | cut -d/ -f2 | grep -vx "$home" | tail -n 1)
# A move is refused until the volumes have backup nodes.
for _ in {1..60}; do
    hepto-node volume backup "$NAMESPACE" &>/dev/null && break
    sleep 2
done
hepto-node volume move "$NAMESPACE" "$target" --yes >&2
expect "move" "$(nodes php,cache,web,db)" "$target"
expect "a running Job after the move" "$(nodes cron)" "$home"

kubectl annotate namespace "$NAMESPACE" hepto-node/backup=false >/dev/null
{
    workload Deployment pool 2
    workload StatefulSet galera 2 "podManagementPolicy: Parallel, $TEMPLATES"
    workload StatefulSet read 1
} | apply
expect "terms of replicas" "$(weights pool,galera,read)" ''
expect "nodes of replicas" "$(nodes pool | wc -w) $(nodes galera | wc -w)" '2 2'

kubectl annotate namespace "$NAMESPACE" hepto-node/colocate=false >/dev/null
workload Deployment free 1 | apply
expect "opt-out" "$(weights free)" ''
expect "system pods" "$(kubectl get pods --namespace kube-system --selector hepto-node/colocated --output name)" ''

kubectl delete namespace "$NAMESPACE" --timeout=5m >/dev/null
for claim in files data-db-0; do
    hepto-node volume discard "$NAMESPACE/$claim" --yes >/dev/null
done
echo "installed on $home, and moved to $target"
