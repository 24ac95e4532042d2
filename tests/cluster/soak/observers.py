"""Samples what the checker needs besides the visitor's requests."""

import json
import os
import re
from contextlib import suppress
from pathlib import Path

from . import processes
from .applications import GITEA
from .history import Recorder
from .lab import Lab
from .machine import Node
from .processes import read

# These grow with the application's data, or belong to k3s.
NOT_STATE = {"rancher", "backups", "snapshots", "log", "kubelet", "cni", "opt-cni", "hepto-node.log"}
# See ../survival/chart.
APPLICATION_UID = 1000


class Observers:
    def __init__(self, lab: Lab, recorder: Recorder) -> None:
        self.lab, self.recorder = lab, recorder
        self.writers: dict[str, list[str]] = {}
        # The home that last ran each application alone.
        self.primaries: dict[str, str] = {}
        self.status_count = 0

    def sample_writers(self) -> None:
        """Finds the homes in which each application can write, from the kernel's view of its processes."""
        cgroups = dict.fromkeys([GITEA, *self.lab.settings.sites], "")
        for pid, application in [(pid, application_of(pid)) for pid in processes.pids()]:
            if application in cgroups and not processes.is_frozen(pid) and processes.mount_namespace(pid):
                cgroups[application] += read(f"/proc/{pid}/cgroup")
        nodes = self.lab.nodes()
        for application, paths in cgroups.items():
            homes = [node.machine.home for node in nodes if node.owns_cgroup(paths)]
            if homes != self.writers.get(application):
                self.recorder.record("writers", application=application, homes=homes)
            self.writers[application] = homes
            if len(homes) == 1:
                self.primaries[application] = homes[0]

    def sample_status(self) -> None:
        """Queries the online nodes in turn."""
        nodes = self.lab.online_nodes()
        if not nodes:
            return
        self.status_count += 1
        node = nodes[self.status_count % len(nodes)]
        result = node.machine.try_run(node.command("cluster status --check --json"), timeout=60)
        if "unrecognized subcommand" in result.stderr:
            return  # The earlier release.
        messages: dict[str, set[str]] = {}
        with suppress(json.JSONDecodeError):
            status = json.loads(result.stdout)
            for source in [status, *(member.get("summary") or {} for member in status.get("nodes", []))]:
                for item in source.get("problems", []):
                    if not item.get("hint"):
                        messages.setdefault(item["code"], set()).add(item["what"])
        problems = {code: "\n".join(sorted(lines)) for code, lines in messages.items()}
        self.recorder.record("status", node=node.name, code=result.code, problems=problems)

    def sample_resources(self) -> None:
        self.recorder.record("load", per_core=round(os.getloadavg()[0] / (os.cpu_count() or 1), 1))
        for node in self.lab.nodes():
            # The process can exit at any point.
            with suppress(OSError, KeyError):
                if pid := node.supervisor():
                    self.recorder.record("resources", node=node.name, pid=pid, **usage(node, pid))


def application_of(pid: int) -> str | None:
    name = read(f"/proc/{pid}/comm").strip()
    if name == "httpd":
        # See sites.SCRIPT.
        return read(f"/proc/{pid}/cmdline").rstrip("\0").rpartition("/")[2]
    # The instances of the replicated database run in every home, as another user.
    if name in ("gitea", "postgres") and f"\nUid:\t{APPLICATION_UID}\t" in read(f"/proc/{pid}/status"):
        return GITEA
    return None


def usage(node: Node, pid: int) -> dict[str, int]:
    status = dict(re.findall(r"(\w+):\s+(\d+)", read(f"/proc/{pid}/status")))
    runtime = Path(f"/proc/{node.machine.pid}/root/run/hepto/{node.machine.cluster}.{node.name}")
    roots = [runtime, *(path for path in node.directory.iterdir() if path.name not in NOT_STATE)]
    sizes = [path.lstat().st_size for root in roots for path in [root, *root.rglob("*")] if path.is_file()]
    return {
        "memory_kib": int(status["RssAnon"]),
        "threads": int(status["Threads"]),
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "state_files": len(sizes),
        "state_kib": sum(sizes) // 1024,
    }
