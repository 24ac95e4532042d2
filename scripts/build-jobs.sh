#!/bin/bash
# Prints how many compilers fit in the available memory, at most one for each core.
# The argument, for tests, is a directory that stands for the root of the file system.
set -euo pipefail

# The peak of rustc on the largest crates.
JOB_BYTES=$((1700 * 1000 * 1000))

root=${1:-}

# Prints the available memory and the limit of every enclosing cgroup, in bytes. Some lines are not numbers.
limits() {
    local controllers path
    echo $(($(sed -n 's/^MemAvailable: *\([0-9]*\) kB/\1/p' "$root/proc/meminfo") * 1024))
    while IFS=: read -r _ controllers path; do
        while [[ $controllers =~ ^(memory)?$ ]]; do
            cat "$root/sys/fs/cgroup$path/memory.max" "$root/sys/fs/cgroup/memory$path/memory.limit_in_bytes" 2>/dev/null || true
            [ -n "$path" ] || break
            path=${path%/*}
        done
    done <"$root/proc/self/cgroup"
}

jobs=$(nproc)
for limit in $(limits); do
    [[ $limit =~ ^[0-9]+$ ]] || continue
    jobs=$((limit / JOB_BYTES < jobs ? limit / JOB_BYTES : jobs))
done
echo $((jobs > 0 ? jobs : 1))
