# what: backups under the unit: the cgroup v2 freezer, change tracking with fanotify, and a crash during a freeze
# on: bookworm
# shellcheck shell=dash
# shellcheck source=tests/vm/guest/steps.sh
. /share/guest/steps.sh
# shellcheck source=tests/vm/guest/node.sh
. /share/guest/node.sh
# shellcheck source=tests/vm/guest/volume.sh
. /share/guest/volume.sh

# The watchdog of each freeze creates this file.
freeze_lock=/run/hepto/acides.venus/volume-freeze.lock
data=$(volume_directory venus)

backs_up_without_freeze() { rm -f "$freeze_lock" && on_master volume backup blog && [ ! -e "$freeze_lock" ]; }

# Reads venus's journal through the master.
count_full_listings() { on_master logs venus --lines 1000 | grep -c 'listing all files of a volume'; }

fresh_host
configure_pair eth1
start_pair

step "the first backup lists all files"
mkdir -p "$data/notes" "$data/before"
echo old | tee "$data/notes/changed" "$data/notes/deleted" "$data/before/moved"
deploy venus '{}'
pod=$(pod_cgroup venus)
writer=$(cat "$pod/writer/cgroup.procs")
listings=$(count_full_listings)

step "an unchanged volume is not frozen"
kill -STOP "$writer"
within 60 "a backup needs no freeze" backs_up_without_freeze

step "changes are found without a full listing"
kill -CONT "$writer"
echo new >"$data/notes/changed"
rm "$data/notes/deleted"
mv "$data/before" "$data/after"
check "the pod continues" is_writing venus
acknowledged=$(last_write venus)
verify_backup
check "the pod was frozen" test -e "$freeze_lock"
check "the pod was thawed" is_writing venus
check "the backup is current" grep -qxF "$acknowledged" /srv/backup/journal
diff -r --exclude=journal --exclude=counter "$data" /srv/backup
check "no further full listing" test "$(count_full_listings)" = "$listings"

step "the watchdog thaws the pod when the service is killed during a freeze"
# A later backup would thaw the pod too.
disable_restart venus
# With real-time priority, this preempts the worker as soon as the pod is frozen.
chrt --fifo 1 python3 - "$pod" "/sys/fs/cgroup$(property venus ControlGroup)" <<'PYTHON' &
import os, signal, sys, time
from pathlib import Path

pod, service = map(Path, sys.argv[1:])
Path("/srv/armed").touch()
while (pod / "cgroup.freeze").read_text() != "1\n":
    time.sleep(0.001)
for pid in (pod.parents[2] / "exec/cgroup.procs").read_text().split():
    if Path(f"/proc/{pid}/comm").read_text() == "hepto-worker\n":
        os.kill(int(pid), signal.SIGSTOP)
(service / "cgroup.kill").write_text("1")
PYTHON
killer=$!
within 30 "the script waits for a freeze" test -e /srv/armed
on_master volume backup blog --no-wait
wait "$killer"
within 10 "the pod is thawed" is_writing venus
check "the service is down" test "$(property venus ActiveState)" = failed

step "a change while the service was down is backed up"
echo offline >"$data/notes/changed"
enable_restart venus
start_pair
within 120 "backups resume" on_master volume backup blog
verify_backup
diff -r --exclude=journal --exclude=counter "$data" /srv/backup
check "the pod was never restarted" test "$(cat "$pod/writer/cgroup.procs")" = "$writer"
stop_all
