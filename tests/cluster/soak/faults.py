"""Injects faults, and ends them."""

import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

from . import processes, provision
from .administrator import Administrator, run_command
from .applications import CLOUDNATIVE_PG, GITEA
from .history import Recorder, log
from .lab import PUBLIC_HOMES, Lab
from .machine import Machine, Node
from .observers import Observers
from .processes import require, retry
from .schedule import HOMES, LONG, Fault

VICTIMS: dict[str, Callable[[Node], list[int]]] = {
    "kill-node": lambda node: list(filter(None, [node.supervisor()])),
    "kill-k3s": lambda node: node.find("k3s"),
    "kill-database": lambda node: node.find("postgres"),
}
# From the repair to the new machine, so that the visitor sees whether the repair alone was enough.
REPLACEMENT_DELAY = 360


class Injector:
    def __init__(
        self, lab: Lab, recorder: Recorder, observers: Observers, administrator: Administrator, is_site_up: Callable[[], bool]
    ) -> None:
        self.lab, self.recorder, self.observers, self.administrator = lab, recorder, observers, administrator
        self.is_site_up = is_site_up
        self.ids = itertools.count(1)
        # In the order in which they are moved or restored.
        self.sites = list(lab.settings.sites)

    def inject(self, fault: Fault) -> None:
        """Returns when the fault has ended."""
        time.sleep(fault.delay)
        machine = self._select_machine(fault)
        if machine is None:
            log(f"skipping {fault}: it has no target now")
            return
        nodes = [node.name for node in machine.nodes()]
        if fault.kind == "destroy" and self.administrator.flapping.intersection(nodes):
            log(f"cutting the power instead of {fault}: its notification would take two hours")
            fault = Fault("power-cut", fault.target, LONG[0])
        with machine.power_lock if fault.kind in ("power-cut", "read-only-disk", "destroy", "upgrade") else nullcontext():
            fault_id = next(self.ids)
            applications = self._select_applications(fault, machine)
            self.recorder.record("fault", id=fault_id, kind=fault.kind, home=machine.home, nodes=nodes, applications=applications)
            self._apply(fault, machine, applications)
            self.recorder.record("fault-end", id=fault_id)

    def _select_machine(self, fault: Fault) -> Machine | None:
        """Returns the target, or else the next machine to which the fault applies."""
        primary = HOMES.index(self.observers.primaries[GITEA])
        master = next((HOMES.index(node.machine.home) for node in self.lab.nodes() if node.is_master()), 0)
        roles = {"primary": primary, "standby": primary + 1, "master": master}
        first = roles[fault.target] if fault.target in roles else HOMES.index(fault.target)

        def applies(machine: Machine) -> bool:
            if fault.kind in VICTIMS:
                return any(map(VICTIMS[fault.kind], machine.nodes()))
            if fault.kind == "new-address":
                return machine.home in PUBLIC_HOMES
            return machine.is_on or fault.kind == "upgrade"

        return next(filter(applies, (self.lab.machines[home] for home in HOMES[first:] + HOMES[:first])), None)

    def _select_applications(self, fault: Fault, machine: Machine) -> list[str]:
        """Returns the only applications that the fault may stop, or none if it may stop any."""
        if fault.kind == "kill-database":
            return [GITEA, CLOUDNATIVE_PG]
        if fault.kind not in ("move", "restore", "planted-bug"):
            return []
        selected = [site for site in self.sites if fault.kind != "move" or self.observers.primaries[site] != machine.home][:1]
        self.sites.sort(key=lambda site: site in selected)
        return [GITEA, *selected]

    def _operate(self, kind: str, machine: Machine, application: str) -> None:
        if kind == "planted-bug":
            # To the checker, this is a rollback that nothing has announced.
            provision.run_on_master(self.lab, f"volume restore {application} --yes")
        else:
            target = f" {machine.nodes()[-1].name}" if kind == "move" else ""
            run_command(self.recorder, retry(self.lab.master), f"volume {kind} {application}{target}")

    def _apply(self, fault: Fault, machine: Machine, applications: list[str]) -> None:
        match fault.kind:
            case "power-cut":
                machine.power_off()
                time.sleep(fault.duration)
                machine.power_on()
            case "offline" | "partition":
                with self.lab.disconnect(machine.home, keep_internet=fault.kind == "partition"):
                    time.sleep(fault.duration)
            case "new-address":
                self.lab.change_address(machine.home)
            case "full-disk":
                machine.storage.fill(fault.duration)
            case "read-only-disk":
                machine.storage.fail()
                time.sleep(fault.duration)
                # The owner resets the machine, and fsck repairs the disk.
                machine.power_off()
                machine.power_on()
            case "destroy":
                self._destroy(machine)
            case "upgrade":
                provision.upgrade(self.lab, machine)
            case "move" | "restore" | "planted-bug":
                with ThreadPoolExecutor() as pool:
                    list(pool.map(lambda application: self._operate(fault.kind, machine, application), applications))
            case _:
                processes.kill(pid for node in machine.nodes() for pid in VICTIMS[fault.kind](node))
                time.sleep(1)
                # No service restarts the master that a takeover has started.
                if machine.is_on:
                    machine.power_on()

    def _destroy(self, machine: Machine) -> None:
        nodes, destroyed = machine.nodes(), self.administrator.destroyed
        agents = [node.name for node in nodes if not node.is_master()]
        machine.power_off()
        machine.erase()
        destroyed.update(node.name for node in nodes)
        while destroyed:
            retry(lambda: require(self.administrator.pending or not destroyed, f"no notification reports {destroyed}"))
            time.sleep(1)
        deadline = time.monotonic() + REPLACEMENT_DELAY
        while time.monotonic() < deadline and not self.is_site_up():
            time.sleep(1)
        self.recorder.record("replacement", home=machine.home)
        self.lab.remove_port_forwards(machine.home)
        replacement = Node(machine, f"{machine.home}{next(self.ids)}")
        provision.revoke(self.lab, agents)
        provision.add_replacement(self.lab, replacement)
        if self.lab.settings.masters > 1:
            provision.move_master(self.lab, nodes[0].name, replacement)
            if self.lab.settings.cloudnative_pg:
                retry(self._replace_lost_instance)
            provision.revoke(self.lab, [nodes[0].name])

    def _replace_lost_instance(self) -> None:
        """See docs/apps/postgresql.md."""
        result = run_command(self.recorder, self.lab.master(), f"volume failover {CLOUDNATIVE_PG}")
        require(result.code == 0, result.text)
