"""Tests the systemd unit's wait for mounts, with a stub systemctl."""

import shlex
import subprocess
import tempfile
import unittest
from pathlib import Path

UNIT = Path(__file__).resolve().parents[2] / "dist/hepto-node@.service"
# With the dash, systemd starts the node after a timeout too.
PREFIX = "ExecStartPre=-"
STUB_SYSTEMCTL = """#!/bin/sh
case $1 in
    is-system-running) echo "$STATE"; [ "$STATE" = running ] ;;
    list-jobs) echo >>polls; [ "$(wc -l <polls)" -gt "$PENDING" ] || echo '42 mnt-large.mount start waiting' ;;
esac
"""


def count_polls(state: str, pending_polls: int) -> int:
    """Runs the command while a mount job is listed that many times. Returns how often it listed the jobs."""
    [line] = [line for line in UNIT.read_text().splitlines() if line.startswith(PREFIX)]
    with tempfile.TemporaryDirectory() as directory:
        stub = Path(directory, "systemctl")
        stub.write_text(STUB_SYSTEMCTL)
        stub.chmod(0o755)
        polls = Path(directory, "polls")
        polls.touch()
        environment = {"PATH": f"{directory}:/usr/bin:/bin", "STATE": state, "PENDING": str(pending_polls)}
        subprocess.run(shlex.split(line.removeprefix(PREFIX)), cwd=directory, env=environment, check=True)
        return len(polls.read_text())


class MountWaitTest(unittest.TestCase):
    def test_boot_waits_until_no_mount_is_pending(self) -> None:
        self.assertEqual(count_polls("starting", 0), 1)
        self.assertEqual(count_polls("starting", 2), 3)

    def test_later_start_does_not_wait(self) -> None:
        for state in ["running", "degraded"]:
            self.assertEqual(count_polls(state, 2), 0)
