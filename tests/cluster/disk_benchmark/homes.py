"""Three machines with two rotating disks each, and their cluster."""

import json
import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from soak.disk import Disk
from soak.lab import read_description
from soak.machine import Machine, Node
from soak.processes import retry
from soak.schedule import HOMES

from .settings import MB, Settings

DISK_BYTES = 500_000 * MB
SECTOR_BYTES = 512
# Fields of /sys/block/DEVICE/stat; see block/stat.rst in the kernel documentation.
SECTORS_READ = 2
SECTORS_WRITTEN = 6
# The kernel's latency target for writeback throttling on rotating disks. A loop device has that of an SSD.
ROTATING_WBT_MICROSECONDS = 75_000
DEFAULT_WBT = -1


class Homes:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.description = read_description()
        self.directory = Path(os.environ["HEPTO_LAB"])
        self.no_delay_file = self.directory / "no-delay"
        self.nodes = []
        for name, pid, directory in zip(HOMES, self.description["machines"], self.description["directories"], strict=True):
            machine = Machine(name, pid, Path(directory), self.description["cluster"], settings.output)
            machine.disks.append(Disk(machine.directory / "bulk", machine))
            self.nodes.append(Node(machine, name))
        self.master, self.primary, self.successor = self.nodes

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
            model = disk.path.with_suffix(".img")
            model.touch()
            with tempfile.NamedTemporaryFile(dir=self.settings.output) as image:
                image.truncate(DISK_BYTES)
                # A real disk does not wait for a CPU.
                subprocess.run(
                    ["nice", "-n", "-15", os.environ["HEPTO_ROTATING_DISK"], image.name, model, self.no_delay_file], check=True
                )
            disk.format(model)
            set_writeback_latency(disk, ROTATING_WBT_MICROSECONDS)

    def stop(self) -> None:
        for node in self.nodes:
            for disk in node.machine.disks:
                # A loop device keeps this setting for its next user.
                set_writeback_latency(disk, DEFAULT_WBT)
            node.machine.save_logs()
            node.machine.power_off()

    def create_cluster(self) -> None:
        for node in self.nodes:
            node.machine.install(self.description["program"])
            if not node.config.exists():
                self._configure(node)
            node.install_images()
            node.start()
        for node in self.nodes:
            retry(lambda node=node: node.run("wait --for ready --timeout 10m"), interval=2)
        # The lab does not need its image.
        retry(lambda: self.master.kubectl("-n kube-system scale deployment metrics-server --replicas 0"))

    def _configure(self, node: Node) -> None:
        machine = node.machine
        if node == self.master:
            recipient = machine.run("rm -f operator.key; hepto-node keys generate operator --out operator.key").split('"')[1]
            options = f"--name {node.name} --anchor {self.description['anchor']} --snapshot-recipient {recipient}"
            command = f"hepto-node create {machine.cluster} {options}"
        else:
            invitation = retry(lambda: self.master.run(f"invite {node.name} 2>&1"), interval=2)
            command = re.findall(r"^hepto-node join .*", invitation, re.MULTILINE)[0]
        storage, bulk = machine.disks
        paths = f"--out {node.config.parent} --storage {storage.path} --bulk-storage {bulk.path}"
        machine.run(f"{command} --yes {paths} --k3s {shlex.quote(os.environ['HEPTO_K3S'])} --backup-space 200G")
        limit = f'memory = "{self.settings.memory_mb}M"'
        text = re.sub(r"^memory = .*\n", "", node.config.read_text(), flags=re.MULTILINE)
        before, _, after = text.partition("\n[limits]\n")
        node.config.write_text(f"{before}\n[limits]\n{limit}\n{after}")


def set_writeback_latency(disk: Disk, microseconds: int) -> None:
    setting = Path("/sys/block", disk.device().name, "queue/wbt_lat_usec")
    if setting.exists():
        setting.write_text(str(microseconds))


def transferred_bytes(node: Node, field: int) -> int:
    """Counts all I/O of the machine's disks, including that of the application and of k3s."""
    statistics = (Path("/sys/block", disk.device().name, "stat").read_text() for disk in node.machine.disks)
    return sum(int(line.split()[field]) for line in statistics) * SECTOR_BYTES


def sync(node: Node) -> None:
    node.machine.run("sync --file-system " + " ".join(str(disk.path) for disk in node.machine.disks))


def sandbox_root(node: Node) -> Path:
    return Path(f"/proc/{json.loads(node.run('status --json'))['k3s']['pid']}/root")


def evict_from_page_cache(files: list[Path]) -> None:
    for path in files:
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
