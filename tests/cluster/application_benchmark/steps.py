"""The steps of a run, and their targets."""

import json
import math
import os
import re
import tempfile
import time
from collections import Counter
from functools import cached_property
from pathlib import Path

from benchmark.cluster import DISK_BYTES, Cluster, sandbox_root
from benchmark.runner import Runner, Steps
from soak.processes import Namespaces, require, retry

from . import commands, meters
from .applications import Applications, differences
from .commands import Execution
from .manifests import CLAIMS, DATA_BYTES
from .meters import TICKS_PER_SECOND, breakdown
from .pods import Pod, wait_until
from .settings import Settings

MAX_IDLE_CPU_PERCENT = 1.5
MAX_IDLE_LISTS_PER_MINUTE = 100
MAX_RESIDENT_MIB = 48
MAX_GB_PER_MONTH = 6
MAX_STATUS_LINES = 40
MAX_FAILOVER_SECONDS = 120
MAX_PREDICTION_FACTOR = 1.5
MAX_FAILOVER_LISTS = 500
MAX_FAILOVER_CPU_SECONDS = 15

# All in seconds.
BACKUP_INTERVAL = 900
MONTH = 30 * 86_400
STATUS_DELAY = 100
SETTLE_POLL_INTERVAL = 10
SUMMARY_INTERVAL = 15
SCAN_INTERVAL = 60
SETTLE_TIMEOUT = 900
# The reports for `volume list` are a burst, after which the shaper sends probes.
PROBE_DELAY = 10
# For effects that may follow the end of a command.
EFFECT_TIMEOUT = 90

# A master also polls the list of snapshots on an agent.
MAX_SNAPSHOT_POLL_BYTES = 50_000

# The lost node writes this file after its last backup.
DIVERGED_FILE = "after-the-last-backup"
PROBLEM = re.compile(r"^\s*problem:? +\[([WE]-[A-Z0-9-]+)\]", re.MULTILINE)


class Benchmark(Runner):
    def __init__(self, cluster: Cluster, settings: Settings) -> None:
        super().__init__(settings.output)
        self.cluster = cluster
        self.settings = settings
        self.master = cluster.master
        self.primary = cluster.primary
        self.survivors = [cluster.master, cluster.successor]
        self.applications = Applications(cluster, settings.applications)
        self.lost = self.applications.lost

    def _steps(self) -> Steps:
        yield "disks", self._create_disks
        yield "cluster", self._create_cluster
        yield "description", self._describe
        yield "applications", self.applications.deploy
        yield "data", self._read_data
        yield "first backups", self.applications.enable_backups
        yield "settling", self._settle
        yield "idle", self._measure_idle
        yield "healthy status", self._read_healthy_status
        yield "power cut", self._cut_power
        yield "status after the loss", self._measure_status_after_loss
        yield "failover", self._measure_failover
        yield "data after the failover", lambda: self._verify_data("failover")
        yield "plain start", self._measure_plain_start
        yield "return", self._measure_return
        yield "data before the failback", self._read_data
        yield "failback", self._measure_failback
        yield "data after the failback", lambda: self._verify_data("failback")
        yield "diverged data", self._verify_diverged_data
        yield "discard", self._measure_discard
        yield "data after the discard", lambda: self._verify_data("discard")

    @cached_property
    def _has_node_commands(self) -> bool:
        return "--all-from" in self.master.machine.run("hepto-node volume failover --help")

    def _create_disks(self) -> None:
        for node in self.cluster.nodes:
            with tempfile.NamedTemporaryFile(dir=self.output) as image:
                image.truncate(DISK_BYTES)
                node.machine.storage.format(Path(image.name))

    def _create_cluster(self) -> None:
        seconds = self.settings.kubelet_sync_seconds
        self.cluster.create_cluster([f"--kubelet-arg=sync-frequency={seconds}s"] if seconds else None)

    def _settle(self) -> None:
        """Waits for a period without a master snapshot. The set-up causes many, each as large as ten minutes of idle traffic."""
        deadline = time.monotonic() + SETTLE_TIMEOUT
        last_snapshot = time.monotonic()
        while time.monotonic() < min(deadline, last_snapshot + self.settings.settle_seconds):
            meters.start_traffic_counters(self.primary)
            time.sleep(SETTLE_POLL_INTERVAL)
            if meters.traffic(self.primary)["snapshots received"] > MAX_SNAPSHOT_POLL_BYTES:
                last_snapshot = time.monotonic()

    def _describe(self) -> None:
        self._record("build", self.master.machine.run("hepto-node --version"))
        self._record("applications", f"{self.settings.applications}, of which {len(self.lost)} on {self.primary.name}")
        self._record("added round-trip time", f"{self.settings.round_trip_ms} ms")
        self._record("the agents' kubelet `sync-frequency`", f"{self.settings.kubelet_sync_seconds or 60} s")
        commands.run(self.master, "peers")

    def _read_data(self) -> None:
        self.state["contents"] = self.applications.contents()
        require(self.state["contents"], "the volumes have no files")

    def _verify_data(self, operation: str) -> None:
        expected = self.state["contents"]
        wrong = differences(expected, self.applications.contents())
        self._record(f"{operation}: files that differ", f"{len(wrong)} of {len(expected)} {' '.join(wrong[:5])}", not wrong)

    def _measure_idle(self) -> None:
        agents = self.cluster.nodes[1:]
        seconds = self.settings.idle_seconds
        for agent in agents:
            meters.start_traffic_counters(agent)
        snapshots = self.applications.snapshots()
        time.sleep(PROBE_DELAY)
        requests = meters.api_requests(self.master)
        traffic = {agent: meters.traffic(agent) for agent in agents}
        ticks = meters.cpu_ticks([self.master])
        time.sleep(seconds)
        ticks = meters.cpu_ticks([self.master]) - ticks
        traffic = {agent: meters.traffic(agent) - before for agent, before in traffic.items()}
        memory = meters.memory_mib(self.master)
        requests = meters.api_requests(self.master) - requests
        backups = len(self.applications.snapshots() - snapshots)

        def record(what: str, counts: Counter[str], scale: float, limit: float) -> None:
            is_met = counts.total() * scale <= limit
            if is_met and seconds < BACKUP_INTERVAL:
                self._record(what, f"{breakdown(counts, scale, 2)}; within the target, but not over a whole backup interval")
            else:
                self._record(what, breakdown(counts, scale, 2), is_met)

        self._record("idle: window", f"{seconds} s, with {backups} of an interval's {len(snapshots)} backups; {load()}")
        record("idle master: % of a core", ticks, 100 / TICKS_PER_SECOND / seconds, MAX_IDLE_CPU_PERCENT)
        record("idle master: lists a minute", meters.lists(requests), 60 / seconds, MAX_IDLE_LISTS_PER_MINUTE)
        self._record("idle master: all requests a minute", breakdown(requests, 60 / seconds))
        resident = f"{memory['VmRSS']:.1f} MiB, of which {memory['RssAnon']:.1f} anonymous"
        self._record("idle master: memory", resident, memory["VmRSS"] <= MAX_RESIDENT_MIB)
        for agent, counts in traffic.items():
            record(f"idle {agent.name}: GB a month", counts, MONTH / seconds / 1e9, MAX_GB_PER_MONTH)

    def _read_healthy_status(self) -> None:
        self.state["problems"] = PROBLEM.findall(commands.run(self.master, "status").stdout)
        lines = commands.run(self.master, "cluster status").stdout.splitlines()
        self._record("healthy: `cluster status`", f"{len(lines)} lines")
        assessments = self.applications.volume_list().get("applications", [])
        estimates = [assessment.get("estimate_s") or 0 for assessment in assessments if assessment["namespace"] in self.lost]
        self.state["estimate"] = max(estimates, default=0)

    def _cut_power(self) -> None:
        directories = list(self.applications.directories().values())
        self.state["volumes_path"] = str(directories[0].parent.relative_to(sandbox_root(self.primary)))
        # Without its Internet connection, no scheduled backup can include the files.
        self._set_uplink(is_connected=False)
        self.state["power_cut"] = time.monotonic()
        for directory in directories:
            with (directory / DIVERGED_FILE).open("wb", buffering=0) as file:
                file.write(b"diverged\n")
                os.fsync(file.fileno())
        # A machine that has run for long has written its images back.
        self.primary.machine.run(f"sync --file-system {directories[0]} {self.primary.directory}")
        self.primary.machine.power_off()
        self._set_uplink(is_connected=True)

    def _set_uplink(self, is_connected: bool) -> None:
        router = Namespaces(self.cluster.description["routers"][self.cluster.nodes.index(self.primary)])
        drop = "table inet offline { chain forward { type filter hook forward priority -1; policy drop; }; }\n"
        router.run("nft -f -", "delete table inet offline\n" if is_connected else drop)

    def _measure_status_after_loss(self) -> None:
        time.sleep(max(0, self.state["power_cut"] + STATUS_DELAY - time.monotonic()))
        lines = commands.run(self.master, "cluster status").stdout.splitlines()
        offer = next((number for number, line in enumerate(lines, 1) if "volume failover" in line), None)
        first_fix = next((number for number, line in enumerate(lines, 1) if "fix:" in line), None)
        result = f"{len(lines)} lines; " + (f"line {offer} offers a failover" if offer else "none offers a failover")
        is_met = len(lines) <= MAX_STATUS_LINES and offer is not None and offer == first_fix
        self._record(f"`cluster status` {STATUS_DELAY} s after the loss", result, is_met)
        if self._has_node_commands:
            commands.run(self.master, f"volume failover --all-from {self.primary.name} --dry-run")

    def _run_operation(self, name: str, for_node: str, *for_each: str) -> list[Execution]:
        """A build without the command `for_node` runs those of `for_each`, for all lost applications at once."""
        rounds = [[template.format(namespace) for namespace in self.lost] for template in for_each]
        if self._has_node_commands:
            rounds = [[for_node]]
        start = time.monotonic()
        executions = []
        for batch in rounds:
            executions += commands.run_concurrently(self.master, [f"volume {arguments} --yes" for arguments in batch])
        failures = sum(execution.code != 0 for execution in executions)
        result = f"{len(executions)}, of which {failures} failed; {time.monotonic() - start:.0f} s"
        self._record(f"{name}: commands", result, len(executions) == 1 and not failures)
        return executions

    def _record_start_times(self, what: str, pods: list[Pod], start: float, limit: float = math.inf) -> float:
        """Returns the seconds until the last pod was Ready."""
        times = sorted(pod.ready_since - start for pod in pods if pod.ready_since) or [math.inf]
        result = f"{len(pods)} of {len(self.lost)} after {times[-1]:.0f} s; the first after {times[0]:.0f} s; {load()}"
        self._record(what, result, len(pods) == len(self.lost) and times[-1] <= limit)
        return times[-1]

    def _measure_failover(self) -> None:
        watch = self.applications.pods
        requests = meters.api_requests(self.master)
        ticks = meters.cpu_ticks(self.survivors)
        start = time.monotonic()
        executions = self._run_operation("failover", f"failover --all-from {self.primary.name} --json", "failover {}")
        pods = watch.wait_until_ready(self.lost, self.survivors, EFFECT_TIMEOUT)
        seconds = self._record_start_times("failover: Ready", pods, start, MAX_FAILOVER_SECONDS)
        ticks = meters.cpu_ticks(self.survivors) - ticks
        ticks["commands"] = round(sum(execution.cpu_seconds for execution in executions) * TICKS_PER_SECOND)
        requests = meters.api_requests(self.master) - requests

        lists = meters.lists(requests)
        self._record("failover: lists", breakdown(lists), lists.total() <= MAX_FAILOVER_LISTS)
        self._record("failover: all requests", breakdown(requests))
        is_cheap = ticks.total() <= MAX_FAILOVER_CPU_SECONDS * TICKS_PER_SECOND
        self._record("failover: CPU-seconds", breakdown(ticks, 1 / TICKS_PER_SECOND, 1), is_cheap)
        self._record("failover: the master's peak memory so far", f"{meters.memory_mib(self.master)['VmHWM']:.1f} MiB")
        targets = Counter(str(pod.node) for pod in pods)
        # The master already runs as many applications as were lost.
        self._record("failover: targets", breakdown(targets), 2 * targets[self.cluster.successor.name] >= len(self.lost))
        self._record_prediction("`volume list` before the loss", self.state["estimate"], seconds)
        if self._has_node_commands:
            self._record_prediction("the command", json.loads(executions[0].stdout or "{}").get("estimate_s"), seconds)

    def _record_prediction(self, source: str, estimate: int | None, seconds: float) -> None:
        factor = max(estimate / seconds, seconds / estimate) if estimate else math.inf
        result = f"{estimate} s, off by a factor of {factor:.2f}" if estimate else "none"
        self._record(f"failover: prediction of {source}", result, factor <= MAX_PREDICTION_FACTOR)

    def _measure_plain_start(self) -> None:
        watch = self.applications.pods
        self.applications.scale(self.lost, 0)
        have_stopped = watch.wait_until_deleted(self.lost)
        start = time.monotonic()
        self.applications.scale(self.lost, 1)
        what = "the same pods without a failover: Ready"
        if have_stopped:
            self._record_start_times(what, watch.wait_until_ready(self.lost, self.survivors), start)
        else:
            self._record(what, "not measured: some pods did not stop", is_met=False)

    def _measure_return(self) -> None:
        # The last scan may have seen the sites that the plain start had stopped.
        time.sleep(SCAN_INTERVAL)
        self.primary.machine.power_on()
        retry(lambda: self.primary.run("wait --for ready --timeout 10m"), interval=2)
        # A master retries an offline node every minute.
        wait_until(lambda: len(self._diverged_files()) == len(self.lost) * len(CLAIMS), EFFECT_TIMEOUT, interval=3)
        time.sleep(2 * SUMMARY_INTERVAL)
        text = commands.run(self.master, "status").stdout
        problems = Counter(PROBLEM.findall(text)) - Counter(self.state["problems"])
        result = f"{len(text.splitlines())} lines; new problems: {breakdown(problems)}"
        has_commands = "volume failback" in text and "volume discard --all-from" in text
        self._record("`status` after the return", result, problems == {"W-VOLUME-DIVERGED": 1} and has_commands)
        commands.run(self.master, "cluster status")
        commands.run(self.primary, "status")

    def _measure_failback(self) -> None:
        name = self.primary.name
        watch = self.applications.pods
        meters.start_traffic_counters(self.primary)
        traffic = meters.traffic(self.primary)
        start = time.monotonic()
        self._run_operation("failback", f"failback {name}", f"move {{}} {name}")
        self._record_start_times("failback: Ready", watch.wait_until_ready(self.lost, [self.primary], EFFECT_TIMEOUT), start)
        traffic = meters.traffic(self.primary) - traffic
        is_incremental = traffic["requests received"] < len(self.lost) * DATA_BYTES / 2
        self._record(f"failback: MB of {name}", breakdown(traffic, 1e-6, 1), is_incremental)

    def _diverged_files(self) -> list[Path]:
        return list((sandbox_root(self.primary) / self.state["volumes_path"]).glob(f"*.old-*/{DIVERGED_FILE}"))

    def _verify_diverged_data(self) -> None:
        expected = len(self.lost) * len(CLAIMS)
        kept = len(self._diverged_files())
        listed = len(self.applications.diverged())
        self._record("failback: diverged writes", f"{kept} kept and {listed} listed, of {expected}", kept == listed == expected)

    def _measure_discard(self) -> None:
        for_each = (f"discard {{}}/{claim}" for claim in CLAIMS)
        self._run_operation("discard", f"discard --all-from {self.primary.name}", *for_each)
        is_gone = wait_until(lambda: not self._diverged_files() and not self.applications.diverged(), EFFECT_TIMEOUT, interval=3)
        self._record("discard: diverged data", "deleted" if is_gone else "some remains", is_gone)
        commands.run(self.master, "status")


def load() -> str:
    return f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores"
