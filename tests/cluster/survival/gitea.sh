#!/bin/bash
# Gitea and PostgreSQL, installed by Helm. An item is a repository. See common.sh.
here=$(dirname "$0")
# shellcheck source=tests/cluster/survival/common.sh
source "$here/common.sh"

helm() {
    (umask 077; hepto-node exec -- cat /etc/rancher/k3s/k3s.yaml >"$work/kubeconfig")
    in_cluster "${HEPTO_HELM:-helm}" --kubeconfig "$work/kubeconfig" --namespace "$NAMESPACE" "$@"
}

# release install|upgrade [OPTION...]
# By default the upstream chart resets the password at each start, so a login would prove nothing.
# The preset requests ephemeral storage, of which the kubelet sees none: the disks are mounted below the masked key directory.
release() {
    helm "$1" gitea "${HEPTO_GITEA_CHART:-$here/chart}" --values "${HEPTO_GITEA_VALUES:-/dev/null}" --timeout 10m \
        --set gitea.admin.username=tester,gitea.admin.password=test-password,gitea.admin.passwordMode=initialOnlyNoReset \
        --set postgresql.primary.resourcesPreset=none "${@:2}" >/dev/null
}

url() {
    address=$(pod_address app.kubernetes.io/name=gitea)
    echo "http://tester:test-password@$address:3000"
}

wait_for_rollout() { kubectl rollout status deployment/gitea --timeout 10m; }

deploy() {
    release install --create-namespace
    wait_for_rollout
}

# The pods are scheduled, but never start.
deploy_without_images() { release install --set global.imageRegistry=missing.test,global.security.allowInsecureImages=true; }

write() {
    url=$(url)
    request --output /dev/null --json "{\"name\": \"$1\"}" "$url/api/v1/user/repos"
    git init --quiet --initial-branch main "$work"
    echo "$1" >"$work/README"
    git -C "$work" add README
    git -C "$work" -c user.name=tester -c user.email=tester@example.org commit --quiet --message README
    in_cluster git -C "$work" push --quiet "$url/tester/$1.git" main
}

contents() {
    url=$(url)
    for ((page = 1; ; page++)); do
        request --output "$work/page" "$url/api/v1/user/repos?page=$page"
        grep -oP '"full_name":"tester/\K[^"]+' "$work/page" >>"$work/names" || break
    done
    mapfile -t names <"$work/names"
    in_cluster git clone --quiet "$url/tester/${names[-1]}.git" "$work/clone"
    # shellcheck disable=SC2016
    kubectl exec deployment/gitea --container gitea -- sh -ec '
        cd /data/git/gitea-repositories/tester
        for repository in *.git; do git -C "$repository" fsck --full --no-dangling; done
        for name; do [ "$(git -C "$name.git" cat-file blob main:README)" = "$name" ]; done' sh "${names[@]}"
    cat "$work/names"
}

upgrade() {
    name=Forge$RANDOM
    release upgrade --set "gitea.config.APP_NAME=$name"
    wait_for_rollout
    url=$(url)
    request --output "$work/page" "$url"
    grep -q "$name" "$work/page" || fail "the upgrade has not changed the title"
}

# Gitea exits if the schema is newer than it knows.
bad_upgrade() {
    # shellcheck disable=SC2016
    kubectl exec gitea-postgresql-0 --container postgresql -- sh -ec \
        'PGPASSWORD=${POSTGRES_PASSWORD:-$(cat "$POSTGRES_PASSWORD_FILE")} psql --host 127.0.0.1 --username gitea --command "$0"' \
        'ALTER TABLE repository RENAME TO migrated; UPDATE version SET version = version + 1000'
    release upgrade --set "image.fullOverride=$1,gitea.config.APP_NAME=Next"
}

# Its hook holds Helm's lock for most of a minute.
slow_upgrade() { release upgrade --set upgradeSeconds=45 --wait; }

uninstall() { helm uninstall gitea --wait --cascade foreground; }

site_path() { echo /explore/repos; }

"$@"
