"""Measures full restores, each from a cold repository into a new file system, until the data is on the disk."""

import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from backup_tools import Restic, Tools, Usage
from host import evict, ext4, sync
from million import MAX_WORKER_MB
from results import MB, Report

TABLE = "data | seconds | restic | restic without the sync | CPU s | restic | peak RSS, MB | restic"


def synced(repository: Path, disk: Path, restore: Callable[[], Usage]) -> tuple[Usage, float]:
    """Also returns the seconds including a sync, which restic leaves out."""
    evict(repository)
    start = time.monotonic()
    usage = restore()
    sync(disk)
    return usage, time.monotonic() - start


def require_equal(directory: Path, copy: Path) -> None:
    subprocess.run(["diff", "--recursive", "--brief", directory, copy], check=True)


@contextmanager
def measured_restore(tools: Tools, report: Report, data: str, directory: Path, restic: Restic) -> Iterator[Path]:
    """Yields the driver's copy, and then compares it with `directory`."""
    with ext4(tools.state / "target") as disk:
        theirs, their_seconds = synced(restic.repository, disk, lambda: restic.run("restore", "latest", "--target", disk))
    with ext4(tools.state / "target") as disk:
        copy = disk / "copy"
        ours, seconds = synced(tools.store() / directory.name, disk, lambda: tools.worker("restore", directory.name, copy))
        peaks = [usage.peak_rss_bytes // MB for usage in (ours, theirs)]
        report.row(TABLE, data, seconds, their_seconds, theirs.seconds, ours.cpu_seconds, theirs.cpu_seconds, *peaks)
        report.require(f"{data}: the time of a restore", seconds, their_seconds)
        report.require(f"{data}: the memory of a restore", peaks[0], MAX_WORKER_MB)
        yield copy
        require_equal(directory, copy)


def check_stock_restore(tools: Tools, directory: Path) -> None:
    """Has restic restore from the driver's repository."""
    with ext4(tools.state / "target") as disk:
        Restic(tools.restic_program, tools.store() / directory.name).run("--no-cache", "restore", "latest", "--target", disk)
        require_equal(directory, disk / "volume")
