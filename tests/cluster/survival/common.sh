# shellcheck shell=bash
# Shared by gitea.sh and wordpress.sh, which act as an application's administrator and user, in the master's home.
#
# Usage: NAMESPACE=NAME bash SCRIPT ACTION [ARGUMENT]. Both have these actions:
#
#   deploy           install the application, and create its user
#   write NAME       log in, and create an item that is partly in the database and partly in a file
#   contents         log in, verify every item, and print their names
#   upgrade          change a setting with the tool that installed the application
#   bad_upgrade IMG  change the image, a setting and the database schema; the application then crashes
#   uninstall        delete the application, but not its namespace
#   site_path        print the path of a page that shows the newest items
set -euo pipefail
shopt -s inherit_errexit

kubectl() { hepto-node kubectl --namespace "$NAMESPACE" "$@"; }

# Runs a program in the master's network namespace, without the caller's proxy and Git settings.
in_cluster() { hepto-node exec --net -- env --ignore-environment PATH="$PATH" HOME="$HOME" "$@"; }

request() { in_cluster curl --silent --show-error --fail --globoff --max-time 120 "$@"; }

# Prints the IPv4 address of the running pod with this label. A Service's rules lag behind a pod's readiness.
pod_address() {
    kubectl get pods --selector "$1" --field-selector status.phase=Running --output go-template \
        --template '{{range .items}}{{if not .metadata.deletionTimestamp}}{{.status.podIPs}}{{end}}{{end}}' | grep -oP '(\d+\.){3}\d+'
}

fail() { echo "$*" >&2; exit 1; }

work=$(mktemp -d -p "$HOME")
trap 'rm -rf "$work"' EXIT
