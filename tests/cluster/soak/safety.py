"""The rules about data: no unannounced loss, and no second writer."""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from . import applications
from .announcements import command_backup, has_ended, is_takeover, notified_backups
from .applications import GITEA, REPLICATED
from .history import Event, clock, faults, from_ranges, select, to_ranges

# Seconds for a reconnected primary to learn that it has been replaced.
DEMOTION_TIMEOUT = 120
# Seconds by which the notification of a loss may follow it.
NOTIFICATION_TIMEOUT = 900
# Git confirms a push without syncing its reference's directory. The kernel writes it back within this many seconds.
GIT_WRITEBACK_SECONDS = 35


@dataclass(frozen=True)
class Window:
    """Between `start` and `end`, the writes that were confirmed after `backup` may disappear."""

    backup: float
    start: float
    end: float


@dataclass(frozen=True)
class Loss:
    time: float
    store: str
    numbers: list[int]
    is_announced: bool


def writer_periods(events: list[Event], application: str) -> list[Event]:
    changes = [change for change in select(events, "writers") if change.get("application", GITEA) == application]
    return [{**change, "end": after["time"]} for change, after in zip(changes, [*changes[1:], events[-1]], strict=False)]


def two_writers_allowed_until(events: list[Event], command: Event, application: str) -> float:
    """The documented case: a manual failover or a takeover, confirmed while the primary still runs."""
    is_failover = command["command"].startswith("volume failover") or is_takeover(command["command"])
    if not is_failover or command_backup(command, application) is None:
        return -math.inf
    # A primary also pauses for each backup.
    running = {
        home
        for period in writer_periods(events, application)
        if period["time"] <= command["start"] <= period["end"] + 10
        for home in period["homes"]
    }
    end, is_separated = command["start"], False
    for fault in faults(events):
        if fault["home"] in running and fault["kind"] in ("offline", "partition") and fault["time"] <= end <= fault["end"]:
            is_separated = True
        # Any other fault can delay the demotion.
        if is_separated and fault["time"] <= end:
            end = max(end, fault["end"] + DEMOTION_TIMEOUT)
    return float(end) if is_separated else -math.inf


def windows(events: list[Event], application: str) -> Iterator[Window]:
    for event in select(events, "notification"):
        for time in notified_backups(event["text"], application):
            yield Window(time, event["time"] - NOTIFICATION_TIMEOUT, event["time"])
    for event in select(events, "command"):
        backup = command_backup(event, application)
        if backup is not None:
            end = max(event["time"], two_writers_allowed_until(events, event, application))
            if not has_ended(event, application):
                end = next((settled["time"] for settled in select(events, "settled") if settled["time"] > end), math.inf)
            yield Window(backup, event["start"], end)


def unsynced_pushes(events: list[Event]) -> Iterator[Window]:
    """The pushes that Git itself loses when the disk of its home stops."""
    for fault in faults(events):
        since = fault["time"] - GIT_WRITEBACK_SECONDS
        periods = (
            period for period in writer_periods(events, GITEA) if period["time"] <= fault["time"] and period["end"] >= since
        )
        if fault["kind"] in ("power-cut", "read-only-disk") and any(fault["home"] in period["homes"] for period in periods):
            yield Window(since, fault["time"], fault["end"])


def losses(events: list[Event]) -> Iterator[Loss]:
    """A store's requests are sequential. A write without a response counts as confirmed once a read has returned it."""
    for store in events[0]["stores"]:
        announced = [] if store == REPLICATED else list(windows(events, applications.owner(store)))
        if store == "git":
            announced += unsynced_pushes(events)
        confirmed_at: dict[int, float] = {}
        last_seen: dict[int, float] = {}
        for event in events:
            if event.get("store") != store or not event["ok"]:
                continue
            numbers = from_ranges(event["numbers"]) if event["type"] == "read" else {event["number"]}
            missing = last_seen.keys() - numbers if event["type"] == "read" else set()
            excused = {
                number
                for number in missing
                for window in announced
                if window.backup <= confirmed_at[number] and window.start <= event["time"] and last_seen[number] <= window.end
            }
            for group, is_announced in ((excused, True), (missing - excused, False)):
                if group:
                    yield Loss(event["time"], store, sorted(group), is_announced)
            for number in missing:
                del last_seen[number], confirmed_at[number]
            for number in numbers:
                confirmed_at.setdefault(number, event["time"])
                last_seen[number] = event["start"]


def check_writes(events: list[Event]) -> Iterator[tuple[float, str]]:
    for loss in losses(events):
        if not loss.is_announced:
            yield loss.time, f"{loss.store}: the confirmed writes {to_ranges(loss.numbers)} are missing, and nothing announced it"


def check_writers(events: list[Event]) -> Iterator[tuple[float, str]]:
    commands = select(events, "command")
    for application in applications.with_one_writer(events):
        allowed = [(command["start"], two_writers_allowed_until(events, command, application)) for command in commands]
        for period in writer_periods(events, application):
            if len(period["homes"]) > 1 and not any(start <= period["time"] and period["end"] <= end for start, end in allowed):
                yield period["time"], f"{application} runs in {' and '.join(period['homes'])} until {clock(period['end'])}"
