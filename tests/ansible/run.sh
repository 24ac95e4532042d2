#!/bin/sh
# Tests the Ansible collection with ansible-core from PyPI, in an environment of its own below target/. As root on Debian also with
# packages and with nodes that run, in a view of this machine and a network that are gone at the end. `-k PATTERN` chooses.
set -eu
venv=target/ansible
# ansible-core supports each version of Python for a few years: the newest that this Python takes.
[ -x "$venv/bin/ansible-lint" ] || { python3 -m venv "$venv" && "$venv/bin/pip" -q install ansible-core ansible-lint; }
"$venv/bin/ansible" --version | sed -n 1p
export PATH="$PWD/$venv/bin:$PATH"
set -- python3 -m unittest discover --start-directory tests/ansible "$@"
case " ${EXCLUDE:-} " in
*" root "*) exec "$@" --pattern test_collection.py ;;
esac
if [ "$(id -u)" != 0 ] || ! /usr/bin/python3 -c 'import apt' 2>/dev/null; then
    echo "ansible: the tests of nodes and packages need root and Debian's python3-apt; to omit them, set EXCLUDE=root" >&2
    exit 1
fi
# A first process named as a shell: Ansible takes any other for the machine's init.
export HEPTO_ISOLATED=1
exec unshare --mount --propagation private --mount-proc --net --pid --fork sh -c 'ip link set lo up; "$@"; exit $?' sh "$@"
