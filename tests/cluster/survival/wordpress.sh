#!/bin/bash
# The tutorial's WordPress. An item is a post, and a file of the same name. See common.sh.
here=$(dirname "$0")
# shellcheck source=tests/cluster/survival/common.sh
source "$here/common.sh"
manifest=$here/../../../examples/wordpress.yaml
host=site.example.org

# visit PATH [OPTION...]
visit() { request --resolve "$host:80:$address" "${@:2}" "http://$host$1"; }

# call METHOD STRUCT_MEMBERS: XML-RPC, which checks the password.
call() {
    parameters=$(printf '<param><value>%s</value></param>' 1 tester test-password "<struct>$2</struct>")
    visit /xmlrpc.php --output "$work/response" \
        --data "<?xml version=\"1.0\"?><methodCall><methodName>$1</methodName><params>$parameters</params></methodCall>"
    grep -q '<params>' "$work/response" || fail "$(cat "$work/response")"
}

members() { printf '<member><name>%s</name><value>%s</value></member>' "$@"; }

wait_for_rollout() { kubectl rollout status deployment/wordpress --timeout 10m; }

deploy() {
    kubectl apply --filename - <"$manifest"
    kubectl create ingress wordpress --rule "$host/*=wordpress:80"
    wait_for_rollout
    address=$(pod_address app=wordpress)
    password=$(kubectl logs deployment/wordpress --container installer-password)
    visit '/wp-admin/install.php?step=2' --output /dev/null --user "admin:$password" \
        --data 'weblog_title=Acides&user_name=tester&admin_email=tester@example.org' \
        --data 'admin_password=test-password&admin_password2=test-password'
}

write() {
    address=$(pod_address app=wordpress)
    kubectl exec deployment/wordpress --container wordpress -- sh -c "echo $1 >/var/www/html/$1.txt"
    call wp.newPost "$(members post_title "$1" post_status publish)"
}

contents() {
    address=$(pod_address app=wordpress)
    call wp.getPosts "$(members number 1000)"
    names=$(grep -oP 'post_title</name><value><string>\Kitem-[^<]+' "$work/response")
    for name in $names; do
        [ "$(visit "/$name.txt")" = "$name" ] || fail "the file of $name is wrong"
    done
    echo "$names"
}

upgrade() {
    sed "s/memory: 192Mi/memory: $((196608 + RANDOM))Ki/" "$manifest" | kubectl apply --filename -
    wait_for_rollout
}

bad_upgrade() {
    kubectl exec deployment/wordpress --container mariadb -- \
        mariadb --host 127.0.0.1 --user wordpress --password=wordpress wordpress --execute 'RENAME TABLE wp_posts TO migrated'
    sed -e "s|image: wordpress:.*|image: $1|; s/= 256M/= 1M/" \
        -e 's/^        - name: wordpress$/&\n          command: [sh, -c, exit 1]/' "$manifest" | kubectl apply --filename -
}

uninstall() { kubectl delete --cascade=foreground deployment/wordpress service/wordpress configmap/php pvc/files pvc/database; }

site_path() { echo /; }

"$@"
