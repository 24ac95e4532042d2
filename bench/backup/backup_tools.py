"""Runs hepto-node's workers and restic, and measures them."""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

ENVIRONMENT = {**os.environ, "RESTIC_PASSWORD": "0123456789abcdef" * 4}
# Longer than the capture's settle time. Files that changed more recently would be staged instead of copied in advance.
SETTLE_SECONDS = 2.5


class Usage(NamedTuple):
    """What one process cost, and what it printed."""

    seconds: float
    cpu_seconds: float
    peak_rss_bytes: int
    read_bytes: int
    output: str


def size(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def measure(command: list[str], variables: dict[str, str]) -> Usage:
    # A child of this process would inherit its peak RSS. GNU time's is small.
    timed = ["/usr/bin/time", "--format", "%e %U %S %M %I", *command]
    result = subprocess.run(timed, env=ENVIRONMENT | variables, text=True, capture_output=True, check=False)
    if result.returncode != 0:
        raise SystemExit(f"{' '.join(command)} failed:\n{result.stderr}")
    seconds, user, system, peak_kib, sectors = result.stderr.splitlines()[-1].split()
    return Usage(float(seconds), float(user) + float(system), int(peak_kib) * 1024, int(sectors) * 512, result.stdout)


class Restic(NamedTuple):
    """Stock restic with its default settings, and a repository."""

    program: str
    repository: Path

    def run(self, *arguments: str | Path) -> Usage:
        options = ["--quiet", "--repo", str(self.repository), "--cache-dir", f"{self.repository}.cache"]
        return measure([self.program, *options, *map(str, arguments)], {})

    def back_up(self, directory: Path) -> Usage:
        if not self.repository.exists():
            self.run("init")
        return self.run("backup", directory)


class Watcher(NamedTuple):
    """The process that tracks changes between backups."""

    pid: int
    socket: Path

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def peak_rss_bytes(self) -> int:
        return int(Path(f"/proc/{self.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


@contextmanager
def running_watcher(driver: str, socket: Path) -> Iterator[Watcher]:
    with subprocess.Popen([driver, "watch", socket]) as process:
        try:
            while not socket.exists():
                if process.poll() is not None:
                    raise SystemExit("the watcher did not start")
                time.sleep(0.05)
            yield Watcher(process.pid, socket)
        finally:
            process.terminate()


class Tools(NamedTuple):
    """The programs, the directory for their repositories and caches, and the pod's cgroup."""

    driver: str
    restic_program: str
    state: Path
    watcher: Watcher
    pod: Path

    def store(self, number: int = 0) -> Path:
        return self.state / f"store-{number}"

    def restic(self, directory: Path) -> Restic:
        return Restic(self.restic_program, self.state / "restic" / directory.name)

    def worker(self, task: str, *arguments: str | Path, store: int = 0, variables: dict[str, str] | None = None) -> Usage:
        command = [self.driver, task, str(self.store(store)), *map(str, arguments)]
        return measure(command, variables or {})

    def capture(self, directories: list[Path], stores: int) -> list[Usage]:
        """Runs one backup worker for each of one or two stores, at the same time."""
        variables = {"FREEZE_CGROUP": str(self.pod), "WATCH_SOCKET": str(self.watcher.socket)}
        with tempfile.TemporaryDirectory(dir=self.state) as shared, ThreadPoolExecutor() as pool:

            def run(store: int) -> Usage:
                peer = {"ROUND": shared, "PEER_STORE": str(self.store(1 - store))} if stores > 1 else {}
                usage = self.worker("capture", *directories, store=store, variables=variables | peer)
                result = json.loads(usage.output)
                if result["consistency"] != "crash" or result.get("missed_change"):
                    raise SystemExit(f"the capture is not crash-consistent, or missed a change: {result}")
                return usage

            return list(pool.map(run, range(stores)))

    def commit(self, directories: list[Path], captures: list[Usage]) -> list[Usage]:
        return [
            self.worker("commit", directory.name, snapshot["id"], store=store)
            for store, capture in enumerate(captures)
            for directory, snapshot in zip(directories, json.loads(capture.output)["snapshots"], strict=True)
        ]

    def check(self, directory: Path, store: int = 0) -> None:
        """Has restic verify all data in the driver's repository."""
        Restic(self.restic_program, self.store(store) / directory.name).run("--no-cache", "check", "--read-data")
