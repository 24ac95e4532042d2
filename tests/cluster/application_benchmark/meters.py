"""Counters of requests, CPU time and traffic. The difference of two samples is the usage between them."""

import json
import os
import re
from collections import Counter

from benchmark.cluster import network_namespace
from soak import processes
from soak.machine import Node
from soak.processes import read, require, retry

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
PORTS = {"kubernetes": "{ 6443, 10250 }", "requests": "{ 7949, 7950 }", "snapshots": "7948", "gossip": "7947"}
MAX_BREAKDOWN_ENTRIES = 12


def api_requests(master: Node) -> Counter[str]:
    """Returns the completed requests of all clients, by `VERB RESOURCE`."""
    counts: Counter[str] = Counter()
    metrics = retry(lambda: master.kubectl("get --raw /metrics"))
    for text, value in re.findall(r"^apiserver_request_total\{(.*)\} (\S+)$", metrics, re.MULTILINE):
        labels = dict(re.findall(r'(\w+)="([^"]*)"', text))
        resource = "custom kinds" if labels["group"].endswith(".example.org") else labels["resource"] or "other"
        counts[f"{labels['verb']} {resource}"] += int(float(value))
    require(counts, "the API server does not export apiserver_request_total")
    return counts


def lists(requests: Counter[str]) -> Counter[str]:
    return Counter({name.removeprefix("LIST "): count for name, count in requests.items() if name.startswith("LIST ")})


def cpu_ticks(nodes: list[Node]) -> Counter[str]:
    """Returns the CPU time of each node's supervisor, and of its running and exited workers."""
    # The fields after the name; see proc_pid_stat(5).
    statistics = {pid: read(f"/proc/{pid}/stat").rpartition(")")[2].split() for pid in processes.pids()}
    ticks: Counter[str] = Counter()
    for node in nodes:
        supervisor = node.supervisor()
        require(supervisor, f"{node.name} is not running")
        for pid, fields in statistics.items():
            if pid == supervisor:
                ticks[f"{node.name} supervisor"] += sum(map(int, fields[11:13]))
                ticks[f"{node.name} workers"] += sum(map(int, fields[13:15]))
            elif fields and int(fields[1]) == supervisor:
                ticks[f"{node.name} workers"] += sum(map(int, fields[11:15]))
    return ticks


def memory_mib(node: Node) -> dict[str, float]:
    """Returns the sizes in the supervisor's /proc/PID/status."""
    sizes = re.findall(r"(\w+):\s+(\d+) kB", read(f"/proc/{node.supervisor()}/status"))
    return {name: int(size) / 1024 for name, size in sizes}


def start_traffic_counters(node: Node) -> None:
    lines = ["table inet benchmark", "delete table inet benchmark", "table inet benchmark {"]
    for hook, link, direction in (("prerouting", "iifname", "received"), ("postrouting", "oifname", "sent")):
        lines += [f"counter {name}_{direction} {{}}" for name in PORTS]
        lines += [f"chain {hook} {{", f"type filter hook {hook} priority 0"]
        lines += [
            f"{link} hepto0 meta l4proto {{ tcp, udp }} th {side} {ports} counter name {name}_{direction} accept"
            for name, ports in PORTS.items()
            for side in ("sport", "dport")
        ]
        lines.append("}")
    node.machine.run(f"nsenter --net={network_namespace(node)} nft -f -", "\n".join([*lines, "}\n"]))


def traffic(node: Node) -> Counter[str]:
    """Returns the bytes that the uplink has sent and received, by their source."""
    enter = f"nsenter --net={network_namespace(node)}"
    listing = json.loads(node.machine.run(f"{enter} nft --json list counters table inet benchmark"))
    counters = [item["counter"] for item in listing["nftables"] if "counter" in item]
    counts = Counter({counter["name"].replace("_", " "): counter["bytes"] for counter in counters})
    uplink = json.loads(node.machine.run(f"{enter} ip -json -stats link show uplink"))[0]["stats64"]
    counts["tunnel headers and the rest"] = uplink["rx"]["bytes"] + uplink["tx"]["bytes"] - counts.total()
    return counts


def breakdown(counts: Counter[str], scale: float = 1, decimals: int = 0) -> str:
    """Formats the total and its largest parts."""
    parts = ", ".join(f"{name} {count * scale:.{decimals}f}" for name, count in counts.most_common(MAX_BREAKDOWN_ENTRIES))
    return f"{counts.total() * scale:.{decimals}f} ({parts})" if parts else "0"
