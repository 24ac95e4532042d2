"""The steps of a run, and their targets."""

import json
import re
import shlex
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmark.runner import Runner, Steps
from soak.history import log
from soak.lab import NAMESPACE
from soak.processes import StepError, require, retry

from .application import CLAIMS, COMMAND_TIMEOUT, GITEA, Application
from .homes import SECTORS_READ, SECTORS_WRITTEN, Homes, evict_from_page_cache, sync, transferred_bytes
from .settings import MB

MAX_FREEZE_MS = 1000
MAX_WRITTEN_SHARE = 0.1
MAX_TIME_RATIO = 1.5
BACKUP_NODES = 2


class Benchmark(Runner):
    def __init__(self, homes: Homes) -> None:
        super().__init__(homes.settings.output)
        self.homes = homes
        self.settings = homes.settings
        self.application = Application(homes)

    def _steps(self) -> Steps:
        yield "disks", self.homes.create_disks
        yield "cluster", self.homes.create_cluster
        yield "application", self.application.deploy
        yield "data", self.application.fill
        yield "sizes", self._measure_sizes
        yield "load", self.application.start_load
        yield "first backup", self._take_first_backup
        for number in range(1, self.settings.backups + 1):
            yield f"backup {number}", partial(self._measure_backup, f"backup {number}")
            if number in (1, self.settings.backups):
                yield f"plain read {number}", partial(self._measure_plain_read, f"backup {number}")
        yield "power cut", self._cut_power
        yield "failover", self._measure_failover
        yield "integrity", self._check_integrity
        yield "boot", self._measure_boot

    def _volume(self, arguments: str) -> str:
        master = self.homes.master
        return master.machine.run(master.command(f"volume {arguments}"), timeout=COMMAND_TIMEOUT)

    def _measure_sizes(self) -> None:
        directory = self.application.directory(GITEA)
        require(directory.parent.name == "bulk", f"{directory} is not on the bulk disk")
        files = sum(files_changed_since(directory, 0).values())
        database = self.state["database_bytes"] = self.application.database_bytes()
        self._record("Gitea's files", megabytes(files), files >= self.settings.files_mb * MB)
        self._record("the database", megabytes(database), database >= self.settings.database_mb * MB)

    def _take_first_backup(self) -> None:
        start = time.monotonic()
        self.application.kubectl(f"annotate namespace {NAMESPACE} hepto-node/backup=true --overwrite")

        def check() -> None:
            volumes = json.loads(self._volume("list --json"))["volumes"]
            counts = [len(volume["backups"]) for volume in volumes]
            require(counts == [BACKUP_NODES] * len(CLAIMS), f"the claims have {counts} backup nodes")

        retry(check, interval=3)
        self.state["previous_backup"] = time.time()
        self._volume(f"backup {NAMESPACE}")
        self._record("first backup, without the disks' delays", seconds_since(start))

    def _history(self) -> dict[str, dict]:
        """Returns the backups of both claims on both backup nodes."""
        histories = (json.loads(self._volume(f"history {NAMESPACE}/{claim} --json")) for claim in CLAIMS.values())
        return {f"{backup['node']}/{backup['snapshot']}": backup for history in histories for backup in history}

    def _freezes(self) -> list[int]:
        text = (self.settings.output / f"{self.homes.primary.name}.log").read_text()
        return [int(milliseconds) for milliseconds in re.findall(r"frozen_ms=(\d+)", text)]

    def _written_bytes(self) -> dict[str, int]:
        for node in self.homes.nodes:
            sync(node)
        return {node.name: transferred_bytes(node, SECTORS_WRITTEN) for node in self.homes.nodes}

    def _measure_backup(self, name: str) -> None:
        primary = self.homes.primary
        marker = f"marker-{int(time.time())}"
        self.application.write_marker(marker)
        # At the default intervals, there are checkpoints between two backups, so every large file has changed.
        self.application.query("CHECKPOINT")
        directories = {pod: self.application.directory(pod) for pod in CLAIMS}
        changed = {pod: files_changed_since(directory, self.state["previous_backup"]) for pod, directory in directories.items()}
        history = self._history()
        freeze_count = len(self._freezes())
        written_before = self._written_bytes()
        read_before = transferred_bytes(primary, SECTORS_READ)
        transactions = self.application.transactions()
        self.state["previous_backup"] = time.time()
        start = time.monotonic()
        with self.homes.delays():
            self._volume(f"backup {NAMESPACE}")
            seconds = time.monotonic() - start
            rate = (self.application.transactions() - transactions) / (time.monotonic() - start)
        read = transferred_bytes(primary, SECTORS_READ) - read_before
        written = {node: count - written_before[node] for node, count in self._written_bytes().items()}
        backups = [backup for key, backup in self._history().items() if key not in history]
        freezes = self._freezes()[freeze_count:]
        require(backups and freezes, "no new backup is in the history and in the primary's log")

        changed_bytes = sum(size for files in changed.values() for size in files.values())
        self._record(f"{name}: time", f"{seconds:.0f} s; {megabytes(changed_bytes)} in changed files, {megabytes(read)} read")
        self._record(f"{name}: load", f"{rate:.1f} transactions/s", rate > 0)
        consistent = sum(backup["consistent"] for backup in backups)
        expected = max(len(backups), BACKUP_NODES * len(CLAIMS))
        self._record(f"{name}: consistent", f"{consistent} of {expected} copies", consistent == expected)
        self._record(f"{name}: freeze", f"{max(freezes)} ms", max(freezes) < MAX_FREEZE_MS)
        by_node = ", ".join(f"{node} {megabytes(count)}" for node, count in written.items())
        self._record(f"{name}: written", by_node, sum(written.values()) < MAX_WRITTEN_SHARE * self.state["database_bytes"])
        self.state.update(marker=marker, changed=changed, seconds=seconds, transactions=transactions)

    def _measure_plain_read(self, name: str) -> None:
        """Reads in the pods, so with the same memory limit and under the same load as the backup."""
        seconds = 0.0
        for pod, files in self.state["changed"].items():
            directory = self.application.directory(pod)
            evict_from_page_cache([directory / file for file in files])
            # PostgreSQL recycles its WAL segments.
            existing = f'for file in {shlex.join(files)}; do [ ! -e "$file" ] || files+=("$file"); done'
            script = f'cd /data; {existing}; TIMEFORMAT=%R; {{ time cat "${{files[@]}}" </dev/null >/dev/null; }} 2>&1'
            with self.homes.delays():
                seconds += float(self.application.execute(pod, script))
        ratio = self.state["seconds"] / seconds
        self._record(f"{name}: beside a plain read", f"{ratio:.2f} times {seconds:.0f} s", ratio <= MAX_TIME_RATIO)

    def _cut_power(self) -> None:
        # The supervisor receives backups outside of the memory limit.
        for node in (self.homes.master, self.homes.successor):
            paths = (path for disk in node.machine.disks for path in disk.path.glob("*/backups/**/*"))
            evict_from_page_cache([path for path in paths if path.is_file()])
        self.state["power_cut"] = time.monotonic()
        self.homes.primary.machine.power_off()

    def _wait_for_site(self) -> None:
        retry(lambda: self.application.check_marker(self.state["marker"]), interval=1)

    def _measure_failover(self) -> None:
        with self.homes.delays():
            # It is refused until the other nodes have lost the primary.
            log(retry(lambda: self._volume(f"failover {NAMESPACE} --to {self.homes.successor.name} --yes 2>&1"), interval=3))
            self._wait_for_site()
        self._record("from the power cut to a working site", seconds_since(self.state["power_cut"]))

    def _check_integrity(self) -> None:
        def check(name: str, run: Callable[[], None]) -> None:
            try:
                run()
            except StepError as error:
                self._record(name, str(error), is_met=False)
            else:
                self._record(name, "passes", is_met=True)

        checks = {
            "pg_amcheck": self.application.check_database,
            "git fsck": self.application.check_repository,
            "pgbench's balances": self.application.check_balances,
        }
        with ThreadPoolExecutor(max_workers=2) as pool:
            list(pool.map(check, checks, checks.values()))
        found = self.application.transactions()
        expected = self.state["transactions"]
        self._record("transactions", f"{found}; {expected} preceded the last backup", found >= expected)

    def _measure_boot(self) -> None:
        machines = [self.homes.master.machine, self.homes.successor.machine]
        self._wait_for_site()
        for machine in machines:
            machine.power_off()
        start = time.monotonic()
        with self.homes.delays():
            for machine in machines:
                machine.power_on()
            self._wait_for_site()
        self._record("from the boot of the master and the primary to a working site", seconds_since(start))


def files_changed_since(directory: Path, instant: float) -> dict[str, int]:
    """Returns their relative paths and sizes."""
    sizes = {}
    for path in sorted(directory.rglob("*")):
        try:
            status = path.lstat()
        except FileNotFoundError:
            continue
        if path.is_file() and status.st_mtime >= instant:
            sizes[str(path.relative_to(directory))] = status.st_size
    return sizes


def megabytes(count: int) -> str:
    return f"{count / MB:,.0f} MB"


def seconds_since(start: float) -> str:
    return f"{time.monotonic() - start:.0f} s"
