# shellcheck shell=bash
# Shared by flux.sh and argo.sh.
# shellcheck source=tests/cluster/survival/common.sh
source "$(dirname "$0")/common.sh"

state=$HOME/$(basename "$0" .sh)

# in_background NAME [VARIABLE=VALUE...] COMMAND...
in_background() {
    # shellcheck disable=SC2016
    setsid --fork sh -c 'echo $$ >"$0"; exec "$@"' "$state/$1.pid" hepto-node exec --net -- \
        env --ignore-environment PATH="$PATH" KUBECONFIG="$state/kubeconfig" "${@:2}" >"$state/$1.log" 2>&1 </dev/null
}

namespace_manifest() {
    printf 'apiVersion: v1\nkind: Namespace\nmetadata: {name: %s, annotations: {hepto-node/backup-interval: 1d}}\n' "$NAMESPACE"
}

# Writes the controller's kubeconfig, and the manifests of both versions.
prepare() {
    mkdir -p "$state"
    (umask 077; hepto-node exec -- cat /etc/rancher/k3s/k3s.yaml >"$state/kubeconfig")
    "${HEPTO_HELM:-helm}" template gitea "$(dirname "$0")/chart" --namespace "$NAMESPACE" \
        --set gitea.admin.username=tester,gitea.admin.password=test-password >"$state/version-1.yaml"
    sed 's|^\( *\)exec gitea web|\1touch /data/migrated\n&|' "$state/version-1.yaml" >"$state/version-2.yaml"
}
