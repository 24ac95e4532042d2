"""Three machines with two rotating disks each, and their cluster."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmark.cluster import DISK_BYTES, Cluster
from soak.disk import Disk
from soak.machine import Node

from .settings import Settings

SECTOR_BYTES = 512
# Fields of /sys/block/DEVICE/stat; see block/stat.rst in the kernel documentation.
SECTORS_READ = 2
SECTORS_WRITTEN = 6


class Homes(Cluster):
    def __init__(self, settings: Settings) -> None:
        super().__init__(settings.output)
        self.settings = settings
        self.no_delay_file = self.directory / "no-delay"
        for node in self.nodes:
            node.machine.disks.append(Disk(node.machine.directory / "bulk", node.machine))

    @contextmanager
    def delays(self) -> Iterator[None]:
        """Outside of this, the disks are as fast as the host's."""
        self.no_delay_file.unlink(missing_ok=True)
        try:
            yield
        finally:
            self.no_delay_file.touch()

    def create_disks(self) -> None:
        self.no_delay_file.touch()
        for disk in (disk for node in self.nodes for disk in node.machine.disks):
            disk.create_rotating(DISK_BYTES, self.settings.output, self.no_delay_file)

    def stop(self) -> None:
        for node in self.nodes:
            for disk in node.machine.disks:
                disk.reset_writeback_latency()
        super().stop()

    def _configure(self, node: Node) -> None:
        super()._configure(node)
        limit = f'memory = "{self.settings.memory_mb}M"'
        text = re.sub(r"^memory = .*\n", "", node.config.read_text(), flags=re.MULTILINE)
        before, _, after = text.partition("\n[limits]\n")
        node.config.write_text(f"{before}\n[limits]\n{limit}\n{after}")


def transferred_bytes(node: Node, field: int) -> int:
    """Counts all I/O of the machine's disks, including that of the application and of k3s."""
    statistics = (Path("/sys/block", disk.device().name, "stat").read_text() for disk in node.machine.disks)
    return sum(int(line.split()[field]) for line in statistics) * SECTOR_BYTES


def sync(node: Node) -> None:
    node.machine.run("sync --file-system " + " ".join(str(disk.path) for disk in node.machine.disks))


def evict_from_page_cache(files: list[Path]) -> None:
    for path in files:
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
