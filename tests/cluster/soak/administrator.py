"""Reacts only to notifications, and only with the commands that they name.

As the notifications request, it also asks the owner whether a machine is back or destroyed.
"""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from . import alerts
from .alerts import Alert
from .announcements import is_takeover
from .history import Recorder
from .lab import WEBHOOK, Lab
from .machine import Node
from .processes import Result, StepError

RETRY_INTERVAL = 30
MAX_ATTEMPTS = 12
FOLLOW_UP_INTERVAL = 300
# Until then, it waits for the other nodes. The short faults end earlier.
ATTEMPTS_BEFORE_FORCE = 5
NOTHING_TO_DO = ("is still reachable and has the data", "has no diverged data", "no operation is in progress")


def run_command(recorder: Recorder, node: Node, arguments: str, repairs: str | None = None) -> Result:
    """Runs and records a command. `repairs` is the offline node that it replaces."""
    start = time.time()
    result = node.machine.try_run(node.command(f"{arguments} --yes"))
    recorder.record(
        "command", start=start, node=node.name, command=arguments, repairs=repairs, code=result.code, text=result.text
    )
    return result


@dataclass
class Outage:
    """A node that was reported as offline, and not yet as online again."""

    alerts: list[Alert]
    checked_at: float


class Administrator:
    def __init__(self, lab: Lab, recorder: Recorder) -> None:
        self.lab, self.recorder = lab, recorder
        self.pending: list[Alert] = []
        # These wait for their node to return.
        self.deferred: list[Alert] = []
        # Destroyed nodes whose notification has not been handled yet.
        self.destroyed: set[str] = set()
        self.flapping: set[str] = set()
        self.outages: dict[str, Outage] = {}

    def listen(self) -> None:
        receive = self.receive

        class Webhook(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                receive(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["message"])
                self.send_response_only(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

        threading.Thread(target=ThreadingHTTPServer(WEBHOOK, Webhook).serve_forever, daemon=True).start()

    def receive(self, message: str) -> None:
        self.recorder.record("notification", text=message)
        received = alerts.parse(message)
        for node in alerts.returned_nodes(message):
            self.outages.pop(node, None)
        for node in {alert.offline_node for alert in received if alert.offline_node}:
            self.outages[node] = Outage([alert for alert in received if alert.offline_node == node], time.monotonic())
        self._enqueue(received)

    def _enqueue(self, new: list[Alert]) -> None:
        # The other repairs need a master.
        self.pending += sorted(new, key=lambda alert: "takeover" not in (alert.repair or ""))

    def _follow_up(self) -> None:
        """A node that returns too briefly to resolve its alert is not reported again."""
        now = time.monotonic()
        unresolved = []
        for node, outage in list(self.outages.items()):
            if now >= outage.checked_at + FOLLOW_UP_INTERVAL:
                outage.checked_at = now
                if node in self.destroyed:
                    unresolved += outage.alerts
        self._enqueue(unresolved)

    def handle_alerts(self) -> None:
        if not self.pending:
            self._follow_up()
        for alert in [alert for alert in self.deferred if not self._must_wait(alert)]:
            self.deferred.remove(alert)
            self.pending.append(alert)
        while self.pending:
            alert = self.pending[0]
            if alert.repair:
                self._repair(alert, alert.repair)
            if alert.offline_node:
                self.destroyed.discard(alert.offline_node)
                if alert.is_flapping:
                    self.flapping.add(alert.offline_node)
            self.pending.pop(0)

    def _must_wait(self, alert: Alert) -> bool:
        return alert.returning_node is not None and not self.lab.is_in_service(alert.returning_node)

    def _repair(self, alert: Alert, command: str) -> None:
        offline_node = alert.offline_node
        for attempt in range(1, MAX_ATTEMPTS + 1):
            if self._must_wait(alert):
                self.deferred.append(alert)
                return
            # No suitable node may be online.
            with suppress(StepError):
                result = self._attempt(command, offline_node)
                if result is None or result.code == 0 or any(text in result.text for text in NOTHING_TO_DO):
                    return
                if attempt >= ATTEMPTS_BEFORE_FORCE and "pass --force" in result.text and offline_node in self.destroyed:
                    command = command.removesuffix(" --force") + " --force"
            time.sleep(RETRY_INTERVAL)

    def _attempt(self, command: str, offline_node: str | None) -> Result | None:
        if is_takeover(command):
            return self._take_over(command, offline_node) if offline_node and offline_node in self.destroyed else None
        if offline_node and self.lab.is_in_service(offline_node):
            return None
        return run_command(self.recorder, self.lab.master(), command, offline_node)

    def _take_over(self, command: str, name: str) -> Result:
        # Always the same agent, so that a retry continues. The one behind CGNAT comes last.
        agent = next(node for node in self.lab.nodes() if node.name != name)
        if agent not in self.lab.online_nodes():
            raise StepError(f"{agent.name} is offline")
        master = Node(agent.machine, name)
        with ThreadPoolExecutor() as pool:
            takeover = pool.submit(run_command, self.recorder, agent, command, name)
            while wait([takeover], timeout=1).not_done:
                # k3s unpacks itself long before it imports images. The disk may be full.
                if (master.directory / "rancher/data").exists():
                    with suppress(OSError):
                        master.install_images()
        return takeover.result()
