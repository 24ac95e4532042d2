"""Measures how long a backup to two repositories stalls a pod with a busy database and many files."""

import json
import random
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from backup_tools import Tools
from host import evict, evict_metadata, in_cgroup, remount, thaw
from million import MAX_WORKER_MB
from results import MB, Report
from workloads import Database, Previews, running_postgres

TRANSACTION_INTERVAL_SECONDS = 0.02
MAX_STALL_SECONDS = 0.5
MAX_STALL_RATIO = 2
# The number of backups for each state of the cache. A remount ends the watch, as a reboot does.
BACKUPS = {"remounted": 3, "warm": 5, "cold": 3}
TABLE = "files | cache | backups | median stall, s | maximum | median freeze, s | backup, s | read, MB | peak RSS, MB"


@contextmanager
def busy(database: Database, pod: Path) -> Iterator[None]:
    """Commits transactions. Constant checkpoints keep the database's large files changing."""
    stop = threading.Event()
    with subprocess.Popen(database.client, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd="/") as client:

        def write() -> None:
            assert client.stdin is not None
            assert client.stdout is not None
            rng = random.Random(3)
            while not stop.wait(TRANSACTION_INTERVAL_SECONDS):
                print(database.transaction(rng), database.checkpoint, r"\echo", file=client.stdin, flush=True)
                client.stdout.readline()

        writer = threading.Thread(target=write)
        writer.start()
        try:
            time.sleep(1)
            yield
        finally:
            stop.set()
            thaw(pod)
            writer.join()
    if client.returncode != 0:
        raise SystemExit(f"the {database.name} client failed")


@contextmanager
def running_probe(pod: Path) -> Iterator[Callable[[], float]]:
    command = in_cgroup(pod, [sys.executable, str(Path(__file__).with_name("stall_probe.py"))])
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as probe:

        def take_stall() -> float:
            assert probe.stdout is not None
            print(file=probe.stdin, flush=True)
            return float(probe.stdout.readline())

        yield take_stall


def running_pods(tools: Tools, disk: Path, database: Path, cache: str) -> Generator[Callable[[], float], None, None]:
    """Yields the probe of a running pod once for each backup."""
    starts = BACKUPS[cache] if cache == "remounted" else 1
    for _ in range(starts):
        if cache == "remounted":
            remount(disk)
        with running_postgres(database, tools.pod) as postgres, running_probe(tools.pod) as probe, busy(postgres, tools.pod):
            yield from [probe] * (BACKUPS[cache] // starts)


def measure_series(tools: Tools, report: Report, files: Previews, disk: Path, database: Path, cache: str) -> float:
    """Returns the median stall."""
    directories = [database, files.directory]
    stalls, backups = [], []
    with closing(running_pods(tools, disk, database, cache)) as probes:
        for take_stall in probes:
            files.change_ten()
            if cache == "cold":
                for directory in (*tools.state.glob("store-*"), database):
                    evict(directory)
                evict_metadata(database)
            take_stall()
            backups.append(tools.capture(directories, stores=2))
            stalls.append(take_stall())
            tools.commit(directories, backups[-1])
    freezes = [[json.loads(usage.output)["frozen_for"] for usage in backup] for backup in backups]
    peak = max(usage.peak_rss_bytes for backup in backups for usage in backup) // MB
    report.row(
        TABLE,
        f"{files.files:,}",
        cache,
        len(stalls),
        statistics.median(stalls),
        max(stalls),
        statistics.median(sum(span["secs"] + span["nanos"] / 1e9 for span in spans) for spans in freezes),
        statistics.median(max(usage.seconds for usage in backup) for backup in backups),
        statistics.median_low(sum(usage.read_bytes for usage in backup) for backup in backups) // MB,
        peak,
    )
    report.require(f"The stall with {files.files:,} files, {cache},", max(stalls), MAX_STALL_SECONDS)
    report.require(f"The memory with {files.files:,} files, {cache},", peak, MAX_WORKER_MB)
    return statistics.median(stalls)


def measure_stalls(tools: Tools, report: Report, disk: Path, database: Path, few: Previews, many: Previews) -> None:
    medians = {}
    start, cpu_before = time.monotonic(), tools.watcher.cpu_seconds()
    for files in (few, many):
        for cache in BACKUPS:
            medians[files, cache] = measure_series(tools, report, files, disk, database, cache)
    for cache in BACKUPS:
        report.require(f"The median stall, {cache},", medians[many, cache], MAX_STALL_RATIO * medians[few, cache])
    share = (tools.watcher.cpu_seconds() - cpu_before) / (time.monotonic() - start)
    memory = tools.watcher.peak_rss_bytes() / MB
    report.notes.append(f"Beside the busy database, the watcher used {share:.2%} of a core and {memory:.1f} MB.")
