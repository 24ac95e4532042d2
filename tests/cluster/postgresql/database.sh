#!/bin/bash
# Acts as the administrator and the client of examples/postgresql.yaml, in a master's home.
#
#   operator        install CloudNativePG as the guide does
#   deploy          apply the example
#   healthy N       wait until N instances are Ready, and all replicas stream from the primary one
#   sql STATEMENT   run it through the Service of the primary instance
#   client_command  print the psql command that does so
#   write           insert rows until the file ~/writing is deleted, and log each confirmed one to ~/confirmed
#   verify          check that every instance has the same rows, and all that ~/confirmed lists
#   switch_over [I] promote the instance I, or any replica
#   one_home        continue with one instance, as the guide says
#   asynchronous    continue with two instances and the operator's default replication
here=$(dirname "$0")
NAMESPACE=database
# shellcheck source=tests/cluster/survival/common.sh
source "$here/../survival/common.sh"

major=$(basename "$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -n 1)")
psql=("/usr/lib/postgresql/$major/bin/psql" --no-psqlrc --quiet --tuples-only --no-align)
system() { hepto-node kubectl --namespace cnpg-system "$@"; }

operator() {
    sed -E 's|[a-z.]+/cloudnative-pg/cloudnative-pg:[0-9.]+$|hepto.test/cloudnative-pg:1|; s|imagePullPolicy: Always|imagePullPolicy: Never|' \
        "$HEPTO_CNPG"/cnpg*.yaml >"$work/operator"
    hepto-node kubectl apply --server-side --filename - <"$work/operator" >/dev/null
    system patch deployment cnpg-controller-manager --patch "$(cat "$here/../../../examples/postgresql-operator.yaml")"
    system rollout status deployment/cnpg-controller-manager --timeout=5m
}

deploy() {
    { cat "$here/../../../examples/postgresql.yaml"; echo "  imageName: hepto.test/instance:$major"; } >"$work/example"
    until kubectl apply --filename - <"$work/example"; do
        ((SECONDS < 120)) || fail "the example is not accepted"
        sleep 3
    done
}

# Sets `connection`. The password changes with the namespace.
connect() {
    address=$(kubectl get service db-rw --output 'jsonpath={.spec.clusterIP}')
    password=$(kubectl get secret db-app --output 'jsonpath={.data.password}' | base64 --decode)
    connection="host=$address user=app password=$password connect_timeout=2"
}

sql() {
    connect
    in_cluster timeout 60 "${psql[@]}" "$connection" --command "$1"
}

client_command() {
    connect
    echo "${psql[*]} ${connection@Q}"
}

in_instance() { kubectl exec "$1" --container postgres -- psql --dbname app --tuples-only --no-align --command "$2"; }
primary() { kubectl get cluster db --output 'jsonpath={.status.currentPrimary}'; }

ready_instances() {
    kubectl get pods --selector cnpg.io/podRole=instance \
        --output 'jsonpath={range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}' |
        awk '$2 == "True" { print $1 }'
}

healthy() {
    mode=quorum
    [ ! -e ~/asynchronous ] || mode=async
    # The status and the replication connections may still include an instance that was just deleted.
    until [ "$(kubectl get cluster db --output 'jsonpath={.status.readyInstances}')" = "$1" ] &&
        [ "$(ready_instances | wc -l)" = "$1" ] &&
        [ "$(in_instance "$(primary)" "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = '$mode'")" = $(($1 - 1)) ]; do
        ((SECONDS < 420)) || fail "$(kubectl get cluster,pods,pvc --output wide; kubectl logs --selector cnpg.io/cluster=db --tail 15 | cut -c -400)"
        sleep 3
    done
}

write() {
    connect
    # shellcheck disable=SC2016
    in_cluster bash -c 'while [ -e ~/writing ]; do
        id=${EPOCHREALTIME/./}
        if timeout 3 "$0" --no-psqlrc --quiet "$1" --command "INSERT INTO rows VALUES ($id)" 2>/dev/null; then
            echo "$id $EPOCHREALTIME" >>~/confirmed
        fi
        sleep 0.3
    done' "/usr/lib/postgresql/$major/bin/psql" "$connection"
}

verify() {
    # A replica has replayed everything once it has this row.
    marker=${EPOCHREALTIME/./}
    sql "INSERT INTO rows VALUES ($marker)"
    sql "SELECT id FROM rows" | sort >"$work/expected"
    missing=$(cut -d ' ' -f 1 ~/confirmed | sort | comm -23 - "$work/expected")
    [ -z "$missing" ] || fail "confirmed rows are missing: $missing"
    kubectl get pods --selector cnpg.io/podRole=instance --no-headers >"$work/pods"
    instances=$(awk '$2 == "1/1" { print $1 }' "$work/pods" | while read -r pod; do
        [ "$(kubectl get pod "$pod" --output 'jsonpath={.status.conditions[?(@.type=="Ready")].status}')" != True ] || echo "$pod"
    done)
    primaries=0
    for pod in $instances; do
        until in_instance "$pod" "SELECT id FROM rows" | sort | cmp --quiet - "$work/expected"; do
            ((SECONDS < 90)) || fail "$pod has other rows than the primary instance"
            sleep 1
        done
        [ "$(in_instance "$pod" "SELECT pg_is_in_recovery()")" = t ] || primaries=$((primaries + 1))
    done
    [ "$primaries" = 1 ] || fail "$primaries instances are primary ones"
    echo "$(wc -l <"$work/expected") rows in each of $(wc -w <<<"$instances") instances"
}

switch_over() {
    target=${1:-$(kubectl get pods --selector cnpg.io/instanceRole=replica --output 'jsonpath={.items[0].metadata.name}')}
    kubectl patch cluster db --subresource status --type merge --patch "{\"status\": {\"targetPrimary\": \"$target\"}}"
    kubectl wait --for='jsonpath={.metadata.labels.cnpg\.io/instanceRole}=primary' "pvc/$target" --timeout=3m
    healthy 3
}

asynchronous() {
    touch ~/asynchronous
    kubectl patch cluster db --type merge --patch '{"spec": {"instances": 2, "postgresql": {"synchronous": null}}}'
    # The masters poll a node three times in each interval.
    kubectl annotate namespace database hepto-node/backup-interval=1m --overwrite
    healthy 2
}

one_home() {
    eval "$(grep -F 'patch cluster db' "$here/../../../docs/apps/postgresql.md")"
}

"$@"
