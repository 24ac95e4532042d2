"""Measures first backups and increments of files and databases, beside restic's."""

import random
import time
from pathlib import Path

from backup_tools import SETTLE_SECONDS, Tools, size
from host import evict
from results import MB, Report
from workloads import Database

TRANSACTIONS = 90
MAX_BYTES_RATIO = 0.25
MAX_CPU_RATIO = 1.5
TABLE = "data | backup | CPU s | restic | peak RSS, MB | restic | added, MB | restic | commit, CPU s"


def measure_backup(tools: Tools, report: Report, data: str, backup: str, directory: Path) -> list[float]:
    """Returns the megabytes that the driver and restic added."""
    restic = tools.restic(directory)
    before = {repository: size(repository) for repository in (tools.store() / directory.name, restic.repository)}
    time.sleep(SETTLE_SECONDS)
    evict(directory)
    [ours] = tools.capture([directory], stores=1)
    [commit] = tools.commit([directory], [ours])
    evict(directory)
    theirs = restic.back_up(directory)
    added = [(size(repository) - earlier) / MB for repository, earlier in before.items()]
    peaks = [usage.peak_rss_bytes // MB for usage in (ours, theirs)]
    report.row(TABLE, data, backup, ours.cpu_seconds, theirs.cpu_seconds, *peaks, *added, commit.cpu_seconds)
    report.require(f"{data}, {backup}: memory", *peaks)
    report.require(f"{data}, {backup}: CPU time", ours.cpu_seconds, MAX_CPU_RATIO * theirs.cpu_seconds)
    return added


def measure_first(tools: Tools, report: Report, name: str, directory: Path) -> str:
    """Returns the label of the data set."""
    data = f"{name}, {size(directory) / MB:,.0f} MB"
    measure_backup(tools, report, data, "first", directory)
    return data


def measure_database(tools: Tools, report: Report, database: Database) -> str:
    """Returns the label of the data set."""
    data = measure_first(tools, report, database.name, database.directory)
    rng = random.Random(2)
    database.execute("".join(database.transaction(rng) for _ in range(TRANSACTIONS)) + database.checkpoint)
    ours, theirs = measure_backup(tools, report, data, f"{TRANSACTIONS} transactions", database.directory)
    report.require(f"{data}: the increment", ours, MAX_BYTES_RATIO * theirs)
    return data
