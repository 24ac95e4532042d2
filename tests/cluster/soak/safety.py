"""The rules about data: no unannounced loss, and no second writer."""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

from .history import Event, clock, faults, from_ranges, select, to_ranges

# The store that no fault and no repair may roll back. The others are Gitea's.
REPLICATED = "replicated"
# How failover, takeover and restore name their backup. A restore also lists others, which it does not use.
BACKUP_TIME = re.compile(r"(?:backup,? of|captured at|: backup [0-9a-f]+ of) (\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)Z")
# Seconds for a reconnected primary to learn that it has been replaced.
DEMOTION_TIMEOUT = 120
# Seconds by which the notification of a loss may follow it.
NOTIFICATION_TIMEOUT = 900
# Git confirms a push without syncing its reference. The kernel writes it back within this many seconds.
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


def writer_periods(events: list[Event]) -> list[Event]:
    changes = select(events, "writers")
    return [{**change, "end": after["time"]} for change, after in zip(changes, [*changes[1:], events[-1]], strict=False)]


def has_started(command: Event) -> bool:
    return "E-VOLUME-REFUSED" not in command["text"] and BACKUP_TIME.search(command["text"]) is not None


def two_writers_allowed_until(events: list[Event], command: Event) -> float:
    """The documented case: a manual failover or a takeover, confirmed while the primary still runs."""
    if not command["command"].startswith(("volume failover", "takeover")) or not has_started(command):
        return -math.inf
    # A primary also pauses for each backup.
    running = {
        home
        for period in writer_periods(events)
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


def windows(events: list[Event]) -> Iterator[Window]:
    for event in select(events, "command") + select(events, "notification"):
        times = [datetime.fromisoformat(f"{text}+00:00").timestamp() for text in BACKUP_TIME.findall(event["text"])]
        if event["type"] == "notification":
            yield from (Window(backup, event["time"] - NOTIFICATION_TIMEOUT, event["time"]) for backup in times)
        elif has_started(event):
            end = max(event["time"], two_writers_allowed_until(events, event))
            if event["code"] != 0 and "E-VOLUME-FAILED" not in event["text"]:
                # The operation continues without its command.
                end = next((settled["time"] for settled in select(events, "settled") if settled["time"] > end), math.inf)
            yield Window(min(times), event["start"], end)


def unsynced_pushes(events: list[Event]) -> Iterator[Window]:
    """The pushes that Git itself loses when the disk of its home stops."""
    for fault in faults(events):
        since = fault["time"] - GIT_WRITEBACK_SECONDS
        periods = (period for period in writer_periods(events) if period["time"] <= fault["time"] and period["end"] >= since)
        if fault["kind"] in ("power-cut", "read-only-disk") and any(fault["home"] in period["homes"] for period in periods):
            yield Window(since, fault["time"], fault["end"])


def losses(events: list[Event]) -> Iterator[Loss]:
    """A store's requests are sequential. A write without a response counts as confirmed once a read has returned it."""
    for store in events[0]["stores"]:
        announced = [] if store == REPLICATED else list(windows(events))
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
    allowed = [(command["start"], two_writers_allowed_until(events, command)) for command in select(events, "command")]
    for period in writer_periods(events):
        if len(period["homes"]) > 1 and not any(start <= period["time"] and period["end"] <= end for start, end in allowed):
            yield period["time"], f"the application runs in {' and '.join(period['homes'])} until {clock(period['end'])}"
