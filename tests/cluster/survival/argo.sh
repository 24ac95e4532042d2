#!/bin/bash
# Deploys Gitea with Argo CD's application controller and repository server, from a local Git repository.
# It has the actions of flux.sh.
here=$(dirname "$0")
# shellcheck source=tests/cluster/survival/gitops.sh
source "$here/gitops.sh"

redis=127.0.0.1:16379
system() { hepto-node kubectl --namespace argocd "$@"; }

objects() {
    cat <<END
{apiVersion: v1, kind: ConfigMap, metadata: {name: argocd-cm, labels: {app.kubernetes.io/part-of: argocd}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: argocd-secret}, stringData: {server.secretkey: test}}
---
apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata: {name: default}
spec:
  sourceRepos: ["*"]
  destinations: [{namespace: "*", server: "*"}]
  clusterResourceWhitelist: [{group: "*", kind: "*"}]
---
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: gitea}
spec:
  project: default
  source: {repoURL: "file://$state/git", path: ., targetRevision: main}
  destination: {server: "https://kubernetes.default.svc", namespace: $NAMESPACE}
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    retry: {limit: 1, backoff: {duration: 5s}}
END
}

start() {
    prepare
    git init --quiet --initial-branch main "$state/git"
    namespace_manifest >"$state/git/namespace.yaml"
    commit 1
    for file in "$HEPTO_ARGO"/*.yaml; do system apply --server-side --filename - <"$file"; done
    system wait --for=condition=Established crd --all
    system create namespace argocd
    objects >"$work/objects"
    system apply --filename - <"$work/objects"
    settings=(PATH="$PATH:$HEPTO_ARGO" HOME="$state" TMPDIR="$state" ARGOCD_FAKE_IN_CLUSTER=true ARGOCD_GPG_ENABLED=false ARGOCD_ASK_PASS_SOCK="$state/pass")
    in_background redis redis-server --bind "${redis%:*}" --port "${redis#*:}" --save ''
    in_background repository "${settings[@]}" ARGOCD_BINARY_NAME=argocd-repo-server "$HEPTO_ARGO/argocd" \
        --redis $redis --address 127.0.0.1 --port 18081 --metrics-address 127.0.0.1 --disable-tls --client-ca-path= \
        --revision-cache-expiration 5s
    in_background controller "${settings[@]}" ARGOCD_BINARY_NAME=argocd-application-controller "$HEPTO_ARGO/argocd" \
        --redis $redis --namespace argocd --repo-server 127.0.0.1:18081 --repo-server-plaintext --app-resync 10 --app-resync-jitter 0
}

commit() {
    cp "$state/version-$1.yaml" "$state/git/gitea.yaml"
    git -C "$state/git" add .
    git -C "$state/git" -c user.name=test -c user.email=test@git.test commit --quiet --message "Version $1"
}

wait() {
    revision=$(git -C "$state/git" rev-parse HEAD)
    until [ "$(system get application gitea --output 'jsonpath={.status.sync.revision} {.status.sync.status}')" = "$revision Synced" ] &&
        kubectl get deployment/gitea &>/dev/null; do
        ((SECONDS < 180)) || fail "$(system get application gitea --output 'jsonpath={.status.conditions}{.status.operationState.message}'; tail "$state"/*.log | cut -c -400)"
        # A sync fails while the namespace terminates, and Argo CD then waits for a person.
        if [[ $(system get application gitea --output 'jsonpath={.operation}{.status.operationState.phase}') =~ ^(Failed|Error)$ ]]; then
            system patch application gitea --type merge --patch '{"operation": {"sync": {}}}'
        fi
        sleep 2
    done
    kubectl rollout status deployment/gitea --timeout 10m
}

stop() {
    for name in controller repository redis; do kill -- "-$(cat "$state/$name.pid")"; done
    system delete namespace argocd "$NAMESPACE" --ignore-not-found --timeout=5m
}

"$@"
