"""Follows the applications' pods with a watch. Polling would add to the lists and the load that are measured."""

import json
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import quote

from soak.machine import Node

from .manifests import SELECTOR

TIMEOUT = 300


@dataclass(frozen=True)
class Pod:
    namespace: str
    node: str | None
    # By the monotonic clock.
    ready_since: float | None


class Pods:
    def __init__(self, master: Node) -> None:
        self._by_uid: dict[str, Pod] = {}
        path = f"/api/v1/pods?watch=true&timeoutSeconds=86400&labelSelector={quote(SELECTOR)}"
        self._command = master.machine.command(f"{master.command('kubectl')} get --raw '{path}'")
        threading.Thread(target=self._watch, daemon=True).start()

    def _watch(self) -> None:
        while True:
            with subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            ) as process:
                for line in process.stdout or []:
                    if line.endswith(b"}\n"):
                        self._apply(json.loads(line))
            # The next watch starts with the pods that exist.
            self._by_uid.clear()
            time.sleep(1)

    def _apply(self, event: dict) -> None:
        pod = event["object"]
        metadata = pod["metadata"]
        if event["type"] == "DELETED":
            self._by_uid.pop(metadata["uid"], None)
        elif event["type"] in ("ADDED", "MODIFIED"):
            conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
            ready_since = None
            if conditions.get("Ready") == "True" and "deletionTimestamp" not in metadata:
                previous = self._by_uid.get(metadata["uid"])
                ready_since = previous.ready_since if previous and previous.ready_since else time.monotonic()
            self._by_uid[metadata["uid"]] = Pod(metadata["namespace"], pod["spec"].get("nodeName"), ready_since)

    def _select(self, namespaces: list[str]) -> list[Pod]:
        return [pod for pod in self._by_uid.copy().values() if pod.namespace in namespaces]

    def wait_until_ready(self, namespaces: list[str], nodes: list[Node], timeout: int = TIMEOUT) -> list[Pod]:
        """Returns the pods that are Ready on these nodes, also after a timeout."""
        names = [node.name for node in nodes]

        def ready() -> list[Pod]:
            return [pod for pod in self._select(namespaces) if pod.ready_since and pod.node in names]

        wait_until(lambda: len(ready()) == len(namespaces), timeout)
        return ready()

    def wait_until_deleted(self, namespaces: list[str]) -> bool:
        return wait_until(lambda: not self._select(namespaces))


def wait_until(condition: Callable[[], bool], timeout: int = TIMEOUT, interval: float = 0.5) -> bool:
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True
