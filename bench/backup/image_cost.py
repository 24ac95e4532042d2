"""Measures pgbench on a rotating disk: on plain ext4, and on a sparse XFS image on ext4 before and after many backups."""

import argparse
import fcntl
import json
import os
import random
import re
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from backup_tools import Tools, running_watcher
from host import CGROUPS, enter_mount_namespace, evict, in_cgroup, mount, sync, temporary_cgroup
from results import MB, Report

FICLONE = 0x40049409
PAGE_BYTES = 8192
BYTES_PER_SCALE = 15 << 20
# A database of 5 GB with 2 GB of memory.
MEMORY_SHARE = 0.4
# 25 pages per second during a backup of 5 GB that takes a minute.
REWRITTEN_SHARE = 0.0025
# Transactions per second during the backups: more than the disk sustains with its delays.
MAX_RATE = 100
# The kernel's default for a rotating disk.
ROTATING_LATENCY_MICROSECONDS = 75_000
HEADER = "volumes on | transactions/s | on ext4 | relative | extents | clone, ms"
BACKUP_HEADER = "backup | freeze, ms | time, s | plain read, s | read, MB | extents"


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, cwd="/", env={**os.environ, "LC_ALL": "C"})


def postgres(program: str, *arguments: str | Path) -> list[str]:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
    return ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", str(programs / program), *map(str, arguments)]


def set_writeback_latency(stack: ExitStack, mount_point: Path, microseconds: int) -> None:
    """Sets the target of a loop device's writeback throttling, which is that of an SSD by default. Zero turns it off."""
    device = mount_point.stat().st_dev
    setting = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/queue/wbt_lat_usec")
    stack.callback(setting.write_text, setting.read_text())
    setting.write_text(str(microseconds))


class Bench:
    """One disk, which has its delays only during a measurement, and a cgroup that limits the server's memory."""

    def __init__(self, stack: ExitStack, options: argparse.Namespace) -> None:
        self.options = options
        self.work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp"))))
        shutil.chown(self.work, "postgres")
        self.no_delay = self.work / "disk.fast"
        self.ext4 = self.work / "ext4"
        self.xfs = self.ext4 / "volumes"
        self.mount_file_systems(stack)
        self.pod = stack.enter_context(temporary_cgroup())
        limit = self.pod / "memory.max"
        if (CGROUPS / "memory").is_dir():
            limit = CGROUPS / "memory" / self.pod.name / "memory.limit_in_bytes"
            limit.parent.mkdir()
            stack.callback(limit.parent.rmdir)
        self.memory = limit.parent
        limit.write_text(str(int(options.scale * BYTES_PER_SCALE * MEMORY_SHARE)))

    def mount_file_systems(self, stack: ExitStack) -> None:
        disk = self.work / "disk"
        device = self.ext4.with_suffix(".img")
        self.no_delay.touch()
        device.touch()
        run("truncate", "--size=40G", disk)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", disk)
        run(self.options.model.resolve(), disk, device, self.no_delay)
        stack.callback(run, "umount", "--lazy", device)
        self.ext4.mkdir()
        run("mount", "-o", "loop", device, self.ext4)
        stack.callback(run, "umount", "--lazy", self.ext4)
        image = self.xfs.with_suffix(".img")
        run("truncate", "--size=30G", image)
        run("mkfs.xfs", "-q", *shlex.split(self.options.mkfs), image)
        self.xfs.mkdir()
        mount(self.xfs, self.options.mount)
        stack.callback(run, "umount", self.xfs)
        set_writeback_latency(stack, self.ext4, ROTATING_LATENCY_MICROSECONDS)
        set_writeback_latency(stack, self.xfs, 0)

    @contextmanager
    def server(self, data: Path, *, is_limited: bool = True) -> Iterator[None]:
        settings = f"-c listen_addresses= -c unix_socket_directories={self.work} -c shared_buffers=16MB -c autovacuum=off"
        start = postgres("pg_ctl", "start", "-D", data, "-l", self.work / "log", "-o", settings)
        run(*(in_cgroup(self.pod, in_cgroup(self.memory, start)) if is_limited else start))
        try:
            yield
        finally:
            self.no_delay.touch()
            run(*postgres("pg_ctl", "stop", "-D", data, "-m", "fast"))

    def pgbench(self, *arguments: str) -> str:
        return run(*postgres("pgbench", "-h", self.work, *arguments))

    def create_databases(self) -> None:
        data = self.work / "data"
        run(*postgres("initdb", "--no-sync", "--auth=trust", data))
        with self.server(data, is_limited=False):
            self.pgbench("--initialize", "--quiet", f"--scale={self.options.scale}")
        for target in (self.ext4, self.xfs):
            run("cp", "-a", "--sparse=never", data, target)
            sync(target)
        shutil.rmtree(data)

    def warm_up(self) -> None:
        self.pgbench("--no-vacuum", "--select-only", f"--transactions={self.options.scale * 300}")
        self.no_delay.unlink()

    def transactions_per_second(self, data: Path) -> float:
        evict(data)
        with self.server(data):
            self.warm_up()
            output = self.pgbench("--no-vacuum", f"--client={self.options.clients}", f"--time={self.options.seconds}")
        return float(re.findall(r"tps = ([\d.]+)", output)[0])


def tables(data: Path) -> list[Path]:
    return [path for path in data.glob("base/*/*") if path.stat().st_size >= 1 << 20]


def count_extents(data: Path) -> int:
    return sum(map(int, re.findall(r"(\d+) extents? found", run("filefrag", *tables(data)))))


@contextmanager
def cloned(data: Path) -> Iterator[float]:
    """Holds a clone of each table, and yields the seconds that cloning took."""
    paths = tables(data)
    with ExitStack() as stack:
        start = time.monotonic()
        for path in paths:
            clone = stack.enter_context(tempfile.TemporaryFile(dir=data.parent))
            with path.open("rb") as source:
                fcntl.ioctl(clone, FICLONE, source.fileno())
        yield time.monotonic() - start


def rewrite_pages(data: Path, rng: random.Random) -> None:
    """Overwrites random pages of a stopped database with their own content."""
    for path in tables(data):
        pages = path.stat().st_size // PAGE_BYTES
        with path.open("r+b") as file:
            for page in rng.sample(range(pages), round(pages * REWRITTEN_SHARE)):
                offset = page * PAGE_BYTES
                os.pwrite(file.fileno(), os.pread(file.fileno(), PAGE_BYTES, offset), offset)
            os.fdatasync(file)


def plain_read_seconds(data: Path) -> float:
    """Bypasses the page cache, which would hold a small database but not a large one."""
    start = time.monotonic()
    for path in tables(data):
        run("dd", f"if={path}", "of=/dev/null", "bs=4M", "iflag=direct", "status=none")
    return time.monotonic() - start


def back_up_under_load(bench: Bench, data: Path, report: Report) -> None:
    """Runs the engine beside pgbench. The two repositories and the caches are on the machine's own disk.

    Only the first and the last backup are measured. The others age the image, without the disk's delays.
    """
    options = bench.options
    with ExitStack() as stack:
        watcher = stack.enter_context(running_watcher(options.driver, bench.work / "watch"))
        tools = Tools(options.driver, "restic", bench.work, watcher, bench.pod)
        tools.commit([data], tools.capture([data], stores=2))
        evict(data)
        stack.enter_context(bench.server(data))
        bench.warm_up()
        command = postgres("pgbench", "-h", bench.work, "--no-vacuum", f"--client={options.clients}", "--time=86400")
        command.append(f"--rate={MAX_RATE}")
        load = stack.enter_context(subprocess.Popen(command, cwd="/", stdout=subprocess.DEVNULL))
        stack.callback(load.terminate)
        for number in range(1, options.backups + 1):
            if number not in (1, options.backups):
                bench.no_delay.touch()
                tools.commit([data], tools.capture([data], stores=2))
                continue
            bench.no_delay.unlink(missing_ok=True)
            plain = plain_read_seconds(data)
            captures = tools.capture([data], stores=2)
            tools.commit([data], captures)
            freezes = [json.loads(capture.output)["frozen_for"] for capture in captures]
            freeze_ms = max(freeze["secs"] * 1000 + freeze["nanos"] // 1_000_000 for freeze in freezes)
            seconds = max(capture.seconds for capture in captures)
            read_bytes = sum(capture.read_bytes for capture in captures)
            report.row(BACKUP_HEADER, number, freeze_ms, seconds, plain, read_bytes // MB, count_extents(data))
            report.require(f"the freeze of backup {number} in ms", freeze_ms, 1000)
        load.terminate()
        bench.no_delay.touch()
        run(*postgres("pg_amcheck", "-h", bench.work, "--install-missing"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path, help="the compiled tests/cluster/disk_benchmark/rotating-disk.c")
    parser.add_argument("--scale", type=int, default=30, help="pgbench's scale factor")
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--seconds", type=int, default=60, help="the duration of each measurement")
    parser.add_argument("--cycles", type=int, default=200, help="clone, write and delete cycles, which do not defragment")
    parser.add_argument("--driver", default="target/release/backup-driver")
    parser.add_argument("--backups", type=int, default=200, help="real backups, which precede the cycles")
    parser.add_argument("--mount", default="discard,noatime", help="the image's mount options")
    parser.add_argument(
        "--mkfs", default="-m reflink=1,rmapbt=0 -d cowextsize=1 -s size=4096 -l size=64m", help="the options of mkfs.xfs"
    )
    options = parser.parse_args()
    enter_mount_namespace()
    report = Report()
    with ExitStack() as stack:
        bench = Bench(stack, options)
        bench.create_databases()
        data = bench.xfs / "data"

        def measure(name: str) -> None:
            # This order cancels a steady change of the machine's load.
            rates = [bench.transactions_per_second(root / "data") for root in (bench.ext4, bench.xfs, bench.xfs, bench.ext4)]
            plain = (rates[0] + rates[3]) / 2
            rate = (rates[1] + rates[2]) / 2
            with cloned(data) as seconds:
                report.row(HEADER, name, rate, plain, rate / plain, count_extents(data), round(seconds * 1000))
            report.require(f"the slowdown of {name}", 1 - rate / plain, 0.2)

        measure("the new image")
        if options.backups:
            back_up_under_load(bench, data, report)
            measure(f"the image after {options.backups} backups")
        if options.cycles:
            rng = random.Random(1)
            for _ in range(options.cycles):
                with cloned(data):
                    rewrite_pages(data, rng)
            measure(f"the image after {options.cycles} cycles")
    report.print()
    raise SystemExit("\n".join(report.failures) or 0)


if __name__ == "__main__":
    main()
