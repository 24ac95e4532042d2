"""Runs in the pod's cgroup. For each line of input, it prints how many seconds it has stalled since the previous one."""

import os
import select
import time

TICK_SECONDS = 0.002
# Shorter gaps are scheduling noise.
MIN_STALL_SECONDS = 0.01


def main() -> None:
    # Waiting for a core is not a stall. A container may forbid real-time scheduling.
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        os.nice(-20)
    stalled, previous = 0.0, time.monotonic()
    while True:
        readable, _, _ = select.select([0], [], [], TICK_SECONDS)
        now = time.monotonic()
        if now - previous >= MIN_STALL_SECONDS:
            stalled += now - previous
        previous = now
        if readable:
            if not os.read(0, 1):
                return
            print(stalled, flush=True)
            stalled = 0.0


if __name__ == "__main__":
    main()
