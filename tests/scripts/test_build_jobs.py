"""Tests scripts/build-jobs.sh with made-up /proc and /sys, on a machine with eight cores."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GIB = 1 << 30


def jobs(available: int, cgroups: str = "0::/", limits: dict[str, object] | None = None) -> int:
    files = {"proc/meminfo": f"MemAvailable:   {available // 1024} kB", "proc/self/cgroup": cgroups}
    files |= {f"sys/fs/cgroup/{path}": limit for path, limit in (limits or {}).items()}
    with tempfile.TemporaryDirectory() as directory:
        for name, text in files.items():
            path = Path(directory, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{text}\n")
        env = {"PATH": os.environ["PATH"], "OMP_NUM_THREADS": "8"}
        return int(subprocess.check_output([ROOT / "scripts/build-jobs.sh", directory], env=env))


class BuildJobsTest(unittest.TestCase):
    def test_available_memory_limits_the_jobs(self) -> None:
        self.assertEqual([jobs(size * GIB) for size in (1, 2, 4, 64)], [1, 1, 2, 8])

    def test_limit_of_a_parent_cgroup_applies(self) -> None:
        limits = {"user/memory.max": 2 * GIB, "user/shell/memory.max": "max"}
        self.assertEqual(jobs(64 * GIB, "0::/user/shell", limits), 1)

    def test_limit_of_a_container_applies(self) -> None:
        self.assertEqual(jobs(64 * GIB, "0::/", {"memory.max": 4 * GIB}), 2)

    def test_cgroup_v1_limit_applies(self) -> None:
        limits = {"memory/memory.limit_in_bytes": (1 << 63) - 4096, "memory/build/memory.limit_in_bytes": 2 * GIB}
        self.assertEqual(jobs(64 * GIB, "5:pids:/\n4:memory:/build\n0::/", limits), 1)
