"""Injects faults, and ends them."""

import itertools
import time
from collections.abc import Callable
from contextlib import nullcontext

from . import alerts, processes, provision
from .administrator import Administrator, run_command
from .history import Recorder, log
from .lab import NAMESPACE, PUBLIC_HOMES, Lab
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
            self.recorder.record("fault", id=fault_id, kind=fault.kind, home=machine.home, nodes=nodes)
            self._apply(fault, machine)
            self.recorder.record("fault-end", id=fault_id)

    def _select_machine(self, fault: Fault) -> Machine | None:
        """Returns the target, or else the next machine to which the fault applies."""
        primary = HOMES.index(self.observers.primary)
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

    def _apply(self, fault: Fault, machine: Machine) -> None:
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
            case "move":
                run_command(self.recorder, retry(self.lab.master), f"volume move {NAMESPACE} {machine.nodes()[-1].name}")
            case "restore":
                run_command(self.recorder, retry(self.lab.master), f"volume restore {NAMESPACE}")
            case "planted-bug":
                # To the checker, this is a rollback that nothing has announced.
                retry(lambda: self.lab.master().run(f"volume restore {NAMESPACE} --yes"))
            case _:
                processes.kill(pid for node in machine.nodes() for pid in VICTIMS[fault.kind](node))
                time.sleep(1)
                # No service restarts the master that a takeover has started.
                if machine.is_on:
                    machine.power_on()

    def _destroy(self, machine: Machine) -> None:
        nodes, destroyed = machine.nodes(), self.administrator.destroyed
        agents = [node.name for node in nodes if not node.is_master()]
        if self.lab.settings.masters > 1:
            provision.back_up_identity(nodes[0])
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
        if self.lab.settings.masters > 1:
            provision.replace_master_disk(self.lab, nodes[0])
            if self.lab.settings.cloudnative_pg:
                retry(self._replace_lost_instance)
        else:
            provision.replace_agent(self.lab, agents, Node(machine, f"{machine.home}{next(self.ids)}"))

    def _replace_lost_instance(self) -> None:
        """The last step of replacing a master's disk: the fix of W-VOLUME-MISSING."""
        master = self.lab.master()
        status = master.machine.try_run(master.command("status --all")).text
        repairs = alerts.REPAIR.findall(status.partition("[W-VOLUME-MISSING]")[2])
        require(repairs, "status reports no missing volume")
        result = run_command(self.recorder, master, repairs[0])
        require(result.code == 0, result.text)
