"""A master and two agents, each in a home of its own."""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

from soak.lab import read_description
from soak.machine import Machine, Node
from soak.processes import BIN, retry
from soak.schedule import HOMES

DISK_BYTES = 500_000_000_000


class Cluster:
    def __init__(self, output: Path) -> None:
        self.description = read_description()
        self.directory = Path(os.environ["HEPTO_LAB"])
        self.nodes = []
        for name, pid, directory in zip(HOMES, self.description["machines"], self.description["directories"], strict=True):
            machine = Machine(name, pid, Path(directory), self.description["cluster"], output)
            self.nodes.append(Node(machine, name))
        self.master, self.primary, self.successor = self.nodes

    def stop(self) -> None:
        for node in self.nodes:
            node.machine.save_logs()
            node.machine.power_off()
            shutil.rmtree(node.machine.logs / node.machine.home, ignore_errors=True)

    def create_cluster(self, agent_arguments: list[str] | None = None) -> None:
        for node in self.nodes:
            self._install_program(node.machine)
            if not node.config.exists():
                self._configure(node)
                if agent_arguments and node != self.master:
                    before, after = node.config.read_text().split("\n[k3s]\n")
                    node.config.write_text(f"{before}\n[k3s]\nargs = {json.dumps(agent_arguments)}\n{after}")
            node.install_images()
            node.start()
        for node in self.nodes:
            retry(lambda node=node: node.run("wait --for ready --timeout 10m"), interval=2)
        # The lab does not need its image.
        retry(lambda: self.master.kubectl("-n kube-system scale deployment metrics-server --replicas 0"))

    def _install_program(self, machine: Machine) -> None:
        """The node reads it from a disk, as after a reboot. Just after a write, unused code would count as resident."""
        copy = machine.logs / machine.home / "hepto-node"
        copy.parent.mkdir(exist_ok=True)
        # After `resume`, a node may be running the earlier copy.
        copy.unlink(missing_ok=True)
        shutil.copy(self.description["program"], copy)
        with copy.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        machine.run(f"mkdir -p {BIN}; ln -sf {shlex.quote(str(copy))} {BIN}/hepto-node")

    def _configure(self, node: Node) -> None:
        machine = node.machine
        if node == self.master:
            recipient = machine.run("rm -f operator.key; hepto-node keys generate operator --out operator.key").split('"')[1]
            options = f"--name {node.name} --anchor {self.description['anchor']} --snapshot-recipient {recipient}"
            command = f"hepto-node create {machine.cluster} {options}"
        else:
            invitation = retry(lambda: self.master.run(f"invite {node.name} 2>&1"), interval=2)
            command = re.findall(r"^hepto-node join .*", invitation, re.MULTILINE)[0]
        paths = f"--out {node.config.parent} --storage {machine.storage.path}"
        if len(machine.disks) > 1:
            paths += f" --bulk-storage {machine.disks[1].path}"
        machine.run(f"{command} --yes {paths} --k3s {shlex.quote(os.environ['HEPTO_K3S'])} --backup-space 200G")


def sandbox_root(node: Node) -> Path:
    return Path(f"/proc/{json.loads(node.run('status --json'))['k3s']['pid']}/root")


def network_namespace(node: Node) -> str:
    """Returns its path on the node's machine."""
    return f"/run/netns/hepto-{node.machine.cluster}.{node.name}"
