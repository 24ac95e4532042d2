"""Measures the CPU time and the memory of every kind of worker on a volume with very many files."""

import time
from pathlib import Path

from backup_tools import SETTLE_SECONDS, Restic, Tools, Usage
from results import MB, Report
from workloads import Previews

MAX_WORKER_MB = 200
MAX_CPU_RATIO = 1 / 20
TABLE = "task | CPU s | peak RSS, MB"


def record(report: Report, task: str, *workers: Usage, watcher_seconds: float = 0) -> float:
    """Reports the workers' total CPU time, which it returns, and the memory of the largest."""
    cpu_seconds = sum(usage.cpu_seconds for usage in workers) + watcher_seconds
    peak = max(usage.peak_rss_bytes for usage in workers) // MB
    report.row(TABLE, task, cpu_seconds, peak)
    report.require(f"The memory of '{task}'", peak, MAX_WORKER_MB)
    return cpu_seconds


def measure_increment(tools: Tools, report: Report, files: Previews, task: str, stores: int, *, change: bool = True) -> float:
    """Includes the watcher and the commits."""
    before = tools.watcher.cpu_seconds()
    if change:
        files.change_ten()
    time.sleep(SETTLE_SECONDS)
    captures = tools.capture([files.directory], stores)
    commits = tools.commit([files.directory], captures)
    return record(report, task, *captures, *commits, watcher_seconds=tools.watcher.cpu_seconds() - before)


def measure_backups(tools: Tools, report: Report, files: Previews) -> float:
    """Returns the CPU time for ten changed files."""
    captures = tools.capture([files.directory], stores=2)
    record(report, "first backup, two repositories", *captures)
    record(report, "its commit, on each backup node", tools.commit([files.directory], captures)[0])
    measure_increment(tools, report, files, "second backup, two repositories", 2)
    measure_increment(tools, report, files, "no change, two repositories", 2, change=False)
    measure_increment(tools, report, files, "ten changed files, two repositories", 2)
    return measure_increment(tools, report, files, "ten changed files, one repository", 1)


def compare_increment(report: Report, files: Previews, restic: Restic, cpu_seconds: float) -> None:
    usage = restic.back_up(files.directory)
    report.row(TABLE, "the same with restic", usage.cpu_seconds, usage.peak_rss_bytes // MB)
    report.require("The CPU time for ten changed files", cpu_seconds, MAX_CPU_RATIO * usage.cpu_seconds)


def measure_copy(tools: Tools, report: Report, files: Previews, copy: Path) -> None:
    """`copy` is the result of a restore. At the end, it must equal the volume."""
    volume = files.directory.name
    files.change_ten()
    tools.commit([files.directory], tools.capture([files.directory], stores=1))
    record(report, "check before a restore in place", tools.worker("check", volume, copy))
    record(report, "update of a standby copy, ten changed files", tools.worker("update", volume, copy))
    record(report, "inspection of a standby copy at a failover", tools.worker("restore", volume, copy))


def measure_store(tools: Tools, report: Report, files: Previews) -> None:
    record(report, "maintenance", tools.worker("maintain", files.directory.name, store=1))
    record(report, "scrub", tools.worker("scrub", files.directory.name, store=1))
    tools.check(files.directory, store=1)
