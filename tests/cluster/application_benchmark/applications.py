"""The applications: half of them on the master, and half on the agent that is lost."""

import hashlib
import json
from functools import cached_property
from pathlib import Path

from benchmark.cluster import Cluster, sandbox_root
from soak.processes import read, require, retry

from . import manifests
from .manifests import CLAIMS, LOG
from .pods import Pods

CUSTOM_KINDS = 80
BACKUP_NODES = 2
# By `NAMESPACE/CLAIM/FILE`: the text of a log, or the digest of any other file.
Contents = dict[str, str]


class Applications:
    def __init__(self, cluster: Cluster, count: int) -> None:
        self.cluster = cluster
        self.master = cluster.master
        self.namespaces = [f"site-{number:02}" for number in range(count)]
        self.lost = self.namespaces[1::2]

    @cached_property
    def pods(self) -> Pods:
        return Pods(self.master)

    @cached_property
    def _image(self) -> str:
        return manifests.busybox_image(self.master.kubectl)

    def _apply(self, objects: list[dict]) -> None:
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        retry(lambda: self.master.kubectl("apply --validate=false -f -", text))

    def _get(self, resource: str) -> list[dict]:
        return json.loads(self.master.kubectl(f"get --raw /api/v1/{resource}"))["items"]

    def deploy(self) -> None:
        self._apply([manifests.custom_kind(number) for number in range(CUSTOM_KINDS)])
        objects = []
        for namespace in self.namespaces:
            node = self.cluster.primary if namespace in self.lost else self.master
            objects += manifests.prerequisites(namespace, node.name)
        self._apply(objects)

        def check_claims() -> None:
            pending = sum(claim["status"]["phase"] != "Bound" for claim in self._get("persistentvolumeclaims"))
            require(not pending, f"{pending} claims are not bound")

        retry(check_claims, interval=5)
        self.scale(self.namespaces, 1)
        ready = self.pods.wait_until_ready(self.namespaces, self.cluster.nodes)
        require(len(ready) == len(self.namespaces), f"only {len(ready)} pods are Ready")

    def scale(self, namespaces: list[str], replicas: int) -> None:
        self._apply([manifests.deployment(namespace, self._image, replicas) for namespace in namespaces])

    def volume_list(self) -> dict:
        return json.loads(retry(lambda: self.master.run("volume list --json")))

    def snapshots(self) -> set[str]:
        """Returns the newest backup of each volume on each backup node."""
        backups = ((volume, backup) for volume in self.volume_list()["volumes"] for backup in volume["backups"])
        return {f"{volume['name']} {backup['node']} {backup['snapshot']}" for volume, backup in backups if backup.get("snapshot")}

    def diverged(self) -> list[str]:
        return [volume["name"] for volume in self.volume_list()["volumes"] if volume.get("diverged")]

    def enable_backups(self) -> None:
        self.master.kubectl(f"annotate namespace -l {manifests.SELECTOR} hepto-node/backup=true --overwrite")

        def check() -> None:
            missing = len(self.namespaces) * len(CLAIMS) * BACKUP_NODES - len(self.snapshots())
            require(missing <= 0, f"{missing} first backups are missing")

        retry(check, interval=5)

    def directories(self) -> dict[str, Path]:
        """Returns the host paths of the lost applications' volumes that are attached to a running node, by `NAMESPACE/CLAIM`."""
        roots = {node.name: sandbox_root(node) for node in self.cluster.nodes if node.supervisor()}
        directories = {}
        for spec in (volume["spec"] for volume in self._get("persistentvolumes")):
            claim = spec["claimRef"]
            term = spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0]
            node = (term.get("matchExpressions") or term["matchFields"])[0]["values"][0]
            if claim["namespace"] in self.lost and node in roots:
                path = (spec.get("local") or spec["hostPath"])["path"]
                directories[f"{claim['namespace']}/{claim['name']}"] = roots[node] / path.lstrip("/")
        return directories

    def contents(self) -> Contents:
        return {
            f"{volume}/{file.name}": read(file) if file.name == LOG else hashlib.sha256(file.read_bytes()).hexdigest()
            for volume, directory in self.directories().items()
            for file in directory.glob("*")
            if file.is_file()
        }


def differences(expected: Contents, found: Contents) -> list[str]:
    """Returns the files that are missing, changed or unexpected. A log may have grown."""
    changed = {name for name in expected.keys() & found.keys() if not found[name].startswith(expected[name])}
    return sorted(changed | (expected.keys() ^ found.keys()))
