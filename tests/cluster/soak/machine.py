"""A home's machine and its nodes. Their state is on the disk, so a later step finds it again."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path

from . import processes
from .disk import Disk
from .processes import BIN, Namespaces, read, require, retry

# The restart policy of dist/hepto-node@.service.
SERVICE = """until hepto-node run --log-format text --config {config}; do
    code=$?; echo "$(date -u +%FT%TZ) exit code $code"; case $code in 2|75|77|78) exit;; esac; sleep 1
done"""
# Orphaned sockets keep a namespace alive for minutes, and with it the uplink's MAC address.
CLEAR_RUNTIME_STATE = """ip -all netns exec sh -c 'ip -brief link | grep @ | cut -d@ -f1 | xargs -rn1 ip link delete'
ip -all netns delete; rm -rf /run/hepto"""


class Machine(Namespaces):
    def __init__(self, home: str, pid: int, directory: Path, cluster: str, logs: Path) -> None:
        super().__init__(pid)
        self.home = home
        self.directory = directory
        self.cluster = cluster
        self.logs = logs
        self.storage = Disk(directory / "srv", self)
        self.disks = [self.storage]
        self.is_on = True
        # Held by the faults that switch it off, or need it to stay on.
        self.power_lock = threading.Lock()

    def nodes(self) -> list["Node"]:
        """After a takeover, a machine has two."""
        return [Node(self, config.stem) for config in sorted(self.directory.glob("etc/*.toml"))]

    def install(self, program: str) -> None:
        self.run(f"install -D {shlex.quote(program)} {BIN}/new; mv {BIN}/new {BIN}/hepto-node")

    def power_on(self) -> None:
        for node in self.nodes():
            # An interrupted takeover may have written a config without starting its node.
            if (node.directory / "log").exists():
                node.start()
        self.is_on = True

    def power_off(self) -> None:
        """The disks lose their unwritten data, and are mounted again."""
        self.is_on = False
        nodes, mounts = self.nodes(), processes.mount_namespace(self.pid)

        def is_own_cgroup(path: str) -> bool:
            return any(node.owns_cgroup(path) for node in nodes)

        def is_own(pid: int) -> bool:
            namespace = processes.mount_namespace(pid)
            return namespace is not None and (namespace == mounts or is_own_cgroup(read(f"/proc/{pid}/cgroup")))

        def own_pids() -> list[int]:
            return [pid for pid in processes.pids() if pid != self.pid and is_own(pid)]

        def kill_all() -> None:
            victims = own_pids()
            processes.kill(victims)
            require(processes.remove_cgroups(is_own_cgroup) and not victims, f"{self.home} still has processes")

        # A running process would see I/O errors, and a killed sandbox would unmount its images cleanly.
        processes.send_signal(own_pids(), signal.SIGSTOP)
        for disk in self.disks:
            disk.shut_down()
        retry(kill_all, interval=0.2)
        self.run(CLEAR_RUNTIME_STATE)
        for disk in self.disks:
            disk.remount()

    def erase(self) -> None:
        self.save_logs()
        self.run(
            f"cd {self.directory}; rm -rf etc; find srv -mindepth 1 ! -name lost+found -delete; sync -f srv; fstrim srv || true"
        )

    def save_logs(self) -> None:
        for node in self.nodes():
            for log in [*node.directory.glob("log/k3s.log*"), *node.directory.glob("hepto-node.log")]:
                with (self.logs / f"{node.name}.{log.name}").open("ab") as copy:
                    copy.write(log.read_bytes())


@dataclass(frozen=True)
class Node:
    machine: Machine
    name: str

    @property
    def config(self) -> Path:
        return self.machine.directory / "etc" / f"{self.name}.toml"

    @property
    def directory(self) -> Path:
        return self.machine.directory / "srv" / self.name

    def is_master(self) -> bool:
        """A promotion leaves the config as it is."""
        if lists := json.loads(read(self.directory / "masters.json") or "{}").get("lists"):
            return any(master["name"] == self.name for master in lists[-1]["masters"])
        return "\ncluster_key_file" in read(self.config)

    def command(self, arguments: str) -> str:
        return f"hepto-node {arguments} --config {self.config}"

    def run(self, arguments: str) -> str:
        return self.machine.run(self.command(arguments))

    def kubectl(self, arguments: str, stdin: str = "") -> str:
        return self.machine.run(f"{self.command('kubectl')} {arguments}", stdin, timeout=300)

    def replace_setting(self, key: str, line: str) -> None:
        text, count = re.subn(rf"^{key} = (\[\n[\s\S]*?\n\]|.*)$", line, self.config.read_text(), flags=re.MULTILINE)
        require(count == 1, f"{self.config} has no {key}")
        self.config.write_text(text)

    def install_images(self) -> None:
        """The lab has no registry."""
        images = self.directory / "rancher/agent/images"
        images.mkdir(parents=True, exist_ok=True)
        if not (self.directory / "cluster").exists():
            (self.directory / "cluster").write_text(self.machine.cluster)
        directories = [Path(os.environ[name]) for name in ("HEPTO_K3S_IMAGES", "HEPTO_APP_IMAGES") if name in os.environ]
        for archive in [Path(os.environ["HEPTO_TEST_IMAGES"]), *(file for path in directories for file in path.iterdir())]:
            if not (images / archive.name).exists():
                # k3s watches the directory.
                Path(shutil.copy(archive, images.parent)).rename(images / archive.name)
        # They must survive a power cut. The disk may be full.
        self.machine.try_run(f"sync --file-system {images}")

    def start(self) -> None:
        """Does nothing if the service is active."""
        script = SERVICE.format(config=self.config)
        if self.supervisor() or any(script in read(f"/proc/{pid}/cmdline") for pid in processes.pids()):
            return
        with (self.machine.logs / f"{self.name}.log").open("ab") as log:
            subprocess.Popen(self.machine.command(script), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def supervisor(self) -> int | None:
        for pid in processes.pids():
            words = read(f"/proc/{pid}/cmdline").split("\0")
            if words[1:2] == ["run"] and any(word.endswith(str(self.config)) for word in words):
                return pid
        return None

    def owns_cgroup(self, path: str) -> bool:
        return re.search(rf"/(hepto-)?{self.machine.cluster}\.{self.name}\b", path) is not None

    def find(self, *prefixes: str) -> list[int]:
        """Returns its processes whose name starts with one of `prefixes`."""
        named = (pid for pid in processes.pids() if read(f"/proc/{pid}/comm").startswith(prefixes))
        return [pid for pid in named if self.owns_cgroup(read(f"/proc/{pid}/cgroup"))]
