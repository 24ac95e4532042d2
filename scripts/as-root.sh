#!/bin/sh
# Runs a command as root, through sudo if necessary. It keeps the caller's PATH and variables, such as proxies and test filters,
# but gets root's home directory, so that it leaves no files of root in the caller's.
set -eu

[ "$(id -u)" != 0 ] || exec "$@"
if ! command -v sudo >/dev/null; then
    echo "this step needs root, and sudo is not installed; install sudo, or run make as root: $*" >&2
    exit 1
fi
exec sudo --preserve-env --set-home env "PATH=$PATH:/usr/sbin:/sbin" "$@"
