"""Applies all rules to a history. It reads nothing else."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from . import applications, availability, growth, safety
from .history import Event, clock, faults, select


class Violation(NamedTuple):
    time: float
    rule: str
    text: str


def check_completeness(events: list[Event]) -> Iterator[tuple[float, str]]:
    """The other rules hold trivially for what was not observed."""
    end = events[-1]["time"]
    for error in select(events, "error"):
        yield error["time"], f"the run was aborted: {error['text']}"
    for event_type in ("fault", "status", "resources", "end"):
        if not select(events, event_type):
            yield end, f"the history has no {event_type} event"
    for application in applications.with_one_writer(events):
        if not any(period["homes"] for period in safety.writer_periods(events, application)):
            yield end, f"{application}: no writer was observed"
    for store in events[0]["stores"]:
        requests = [event["type"] for event in events if event.get("store") == store and event["ok"]]
        if "write" not in requests or requests[-1] != "read":
            yield end, f"{store}: no read follows the last confirmed write"


RULES = {
    "writes": safety.check_writes,
    "writers": safety.check_writers,
    "recovery": availability.check_recovery,
    "status": availability.check_status,
    "growth": growth.check_growth,
    "completeness": check_completeness,
}


def check(events: list[Event]) -> list[Violation]:
    return sorted(Violation(time, name, text) for name, rule in RULES.items() for time, text in rule(events))


def title(events: list[Event]) -> str:
    start = events[0]
    masters = "one master" if start["masters"] == 1 else "three masters"
    minutes = (events[-1]["time"] - start["time"]) / 60
    return f"Seed {start['seed']}, {masters}, {start['failover']} failover: {len(faults(events))} faults in {minutes:.0f} minutes"


def report(events: list[Event], violations: list[Violation]) -> str:
    """Returns a summary in Markdown."""
    kinds, loads = Counter(fault["kind"] for fault in faults(events)), select(events, "load")
    rows = {
        "faults": ", ".join(f"{count} {kind}" for kind, count in sorted(kinds.items())),
        "applications": len(applications.in_history(events)),
        "disks": events[0].get("disks", "plain"),
        "Gitea is deployed by": "Flux" if events[0]["flux"] else "kubectl",
        "confirmed writes": ", ".join(
            f"{len(select(events, 'write', ok=True, store=store))} {store}" for store in events[0]["stores"]
        ),
        "lost as announced": sum(len(loss.numbers) for loss in safety.losses(events) if loss.is_announced),
        "notifications": len(select(events, "notification")),
        "commands": f"{len(select(events, 'command'))}, of which {len(select(events, 'command', code=0))} succeeded",
    }
    for application, intervals in availability.outages_by_application(events).items():
        name = applications.label(application)
        outages = [end - start for start, end in intervals]
        rows[f"outages of {name}"] = f"{len(outages)}, {sum(outages):.0f} s in total, the longest {max(outages, default=0):.0f} s"
    for metric in growth.BOUNDS:
        peak = max((sample[metric] for sample in select(events, "resources")), default=0)
        rows[metric] = f"at most {peak}; {len(growth.series(events, metric))} series long enough for a trend"
    rows["mean load per core"] = f"{sum(load['per_core'] for load in loads) / max(len(loads), 1):.1f}"
    rows["violations"] = len(violations)
    lines = [
        f"# {title(events)}",
        "",
        "| measure | result |",
        "|---|---|",
        *(f"| {name} | {value} |" for name, value in rows.items()),
        "",
    ]
    for violation in violations:
        load = max((load["per_core"] for load in loads if abs(load["time"] - violation.time) < 120), default="unknown")
        lines.append(f"- {clock(violation.time)} **{violation.rule}**: {violation.text} (load per core: {load})")
    return "\n".join(lines) + "\n"
