"""`make bench-backup`: compares hepto-node's backups and restores with stock restic's. See bench/README.md."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import million
from backup_tools import Restic, Tools, running_watcher, size
from backups import measure_database, measure_first
from host import enter_mount_namespace, ext4, temporary_cgroup
from restores import check_stock_restore, measured_restore
from results import MB, Report
from stalls import measure_stalls
from workloads import FILES, VIDEOS, Previews, create_files, create_sqlite, create_videos, running_postgres


@contextmanager
def temporary_directory(parent: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="hepto-bench-", dir=parent) as name:
        # PostgreSQL runs as its own user.
        Path(name).chmod(0o755)
        yield Path(name)


def find_restic(state: Path) -> str:
    """Prefers conda-forge's, since Debian's is years older."""
    if "RESTIC" in os.environ or not shutil.which("micromamba"):
        return os.environ.get("RESTIC", "restic")
    subprocess.run(["micromamba", "create", "-qy", "-p", state / "conda", "-c", "conda-forge", "restic"], check=True)
    return str(state / "conda/bin/restic")


def announce(phase: str) -> None:
    print(f"== {phase} (load average {os.getloadavg()[0]:.1f})", file=sys.stderr, flush=True)


def measure_data_sets(tools: Tools, report: Report, root: Path) -> dict[str, Path]:
    """Returns the directories to restore, by label."""
    files, videos, sqlite = create_files(root / "mixed"), create_videos(root / "videos"), create_sqlite(root / "sqlite")
    return {
        measure_first(tools, report, f"{FILES:,} files", files): files,
        measure_first(tools, report, f"{VIDEOS} files", videos): videos,
        measure_database(tools, report, sqlite): sqlite.directory,
    }


def run(tools: Tools, report: Report, disk: Path, root: Path) -> None:
    """`disk` is the mount point of the volumes, and `root` a new directory in it."""
    announce("Preparation")
    few, many = Previews(root / "few", FILES), Previews(disk / "files", int(os.environ.get("FILES", "1000000")))
    restic = Restic(tools.restic_program, disk.with_name("restic-files"))
    few.create()
    if not restic.repository.exists():
        many.create()
        restic.back_up(many.directory)

    announce("CPU time and memory")
    data_sets = measure_data_sets(tools, report, root)
    with running_postgres(root / "postgres", tools.pod) as postgres:
        measure_database(tools, report, postgres)
    directories = [postgres.directory, few.directory]
    tools.commit(directories, tools.capture(directories, stores=2))
    million.compare_increment(report, many, restic, million.measure_backups(tools, report, many))
    report.notes.append(f"The repository of {many.files:,} files has {size(tools.store() / 'files') / MB:.0f} MB.")

    announce("Elapsed times, which need an idle machine")
    measure_stalls(tools, report, disk, postgres.directory, few, many)
    for data, directory in data_sets.items():
        with measured_restore(tools, report, data, directory, tools.restic(directory)):
            pass
    with ThreadPoolExecutor() as pool, measured_restore(tools, report, f"{many.files:,} files", many.directory, restic) as copy:
        announce("Other workers, and checks")
        store = pool.submit(million.measure_store, tools, report, many)
        million.measure_copy(tools, report, many, copy)
    store.result()
    tools.check(postgres.directory, store=1)
    for directory in (*data_sets.values(), few.directory):
        check_stock_restore(tools, directory)
    report.notes.append("Stock restic read every data set, and the restored copies equal their volumes.")


def main() -> None:
    if os.geteuid() != 0:
        raise SystemExit("the benchmark creates cgroups and mounts, and needs root; try: sudo -E make bench-backup")
    enter_mount_namespace()
    driver, report = sys.argv[1], Report()
    with (
        temporary_directory(Path(os.environ.get("TMPDIR", "/var/tmp"))) as state,
        ext4(Path(os.environ.get("KEEP", state)).resolve() / "million", keep=True) as disk,
        temporary_directory(disk) as root,
        temporary_cgroup() as pod,
        running_watcher(driver, state / "watcher") as watcher,
    ):
        restic = find_restic(state)
        print(f"{subprocess.check_output([restic, 'version'], text=True).strip()}; {os.cpu_count()} cores\n", flush=True)
        try:
            run(Tools(driver, restic, state, watcher, pod), report, disk, root)
        finally:
            report.print()
    if report.failures:
        raise SystemExit("\n".join(report.failures))


if __name__ == "__main__":
    main()
