"""Reads what a command or a notification states about one application."""

import re
from collections.abc import Iterator
from datetime import datetime

from .history import Event

TIME = r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)Z"
# A restore also lists other backups, which it does not use.
SINGLE_BACKUP = re.compile(rf"(?:backup,? of|captured at|: backup [0-9a-f]+ of) {TIME}")
GROUPED_FAILOVERS = re.compile(rf"have failed over from \S+: (.+?)( and \d+ more)?\. They started .* the oldest of {TIME}")


def timestamp(text: str) -> float:
    return datetime.fromisoformat(f"{text}+00:00").timestamp()


def is_takeover(command: str) -> bool:
    return command.removeprefix("master ").startswith("takeover")


def is_for_node(command: str) -> bool:
    return "--all-from" in command or command.startswith("volume failback")


def affects(command: Event, application: str) -> bool:
    """Returns whether the command may have stopped the application."""
    if is_takeover(command["command"]):
        return True
    if is_for_node(command["command"]):
        return re.search(rf"^{application} +(planned|started) ", command["text"], re.MULTILINE) is not None
    return bool(command["command"].split()[2].partition("/")[0] == application)


def command_backup(command: Event, application: str) -> float | None:
    """Returns the time of the backup to which a command has begun to roll the application back."""
    text = command["text"]
    if not affects(command, application):
        return None
    if is_takeover(command["command"]):
        times = re.findall(rf"^{application}: restored from its backup of {TIME}", text, re.MULTILINE)
    elif is_for_node(command["command"]):
        times = re.findall(rf"^{application} .* writes after {TIME}", text, re.MULTILINE)
    else:
        times = [] if "E-VOLUME-REFUSED" in text else SINGLE_BACKUP.findall(text)
    return min(map(timestamp, times), default=None)


def has_ended(command: Event, application: str) -> bool:
    """Returns whether the command saw its operation end. Otherwise, that continues without it."""
    if command["code"] == 0:
        return True
    if is_for_node(command["command"]):
        results = re.findall(r"^(?:now on \S+|FAILED): ([^:\n]+)", command["text"], re.MULTILINE)
        return any(application in names.split(", ") for names in results)
    return "E-VOLUME-FAILED" in command["text"]


def notified_backups(text: str, application: str) -> Iterator[float]:
    yield from map(timestamp, re.findall(rf"\b{application} has (?:failed over|started on) .* the backup of {TIME}", text))
    for listed, more, oldest in GROUPED_FAILOVERS.findall(text):
        names = listed.split(", ")
        # The list is sorted before it is abbreviated.
        if application in names or (more and application > names[-1]):
            yield timestamp(oldest)
