"""The rules about outages: each application recovers in time, and `cluster status --check` agrees with the visitor."""

from collections.abc import Callable, Iterator
from itertools import groupby

from . import applications
from .announcements import affects
from .history import Event, clock, faults, select

Interval = tuple[float, float]
RECOVERY_TIMEOUT = 300
# A command that takes longer counts as finished by then.
COMMAND_TIMEOUT = 600
# These faults last as long as their command.
COMMAND_FAULTS = {"move", "restore"}
# The namespace's policy.
FAILOVER_DELAY = 180
# An automatic failover repairs these, if it has a quorum of masters.
HOME_FAULTS = {"power-cut", "offline", "partition", "destroy"}
# Longer than one request's timeout. Shorter outages only lower the availability.
MIN_OUTAGE = 30
# A master reports a site after two polls, a minute apart, and then sends its summary.
STATUS_LAG = 150
# These describe the past, and stay until somebody acts. They neither report an outage nor contradict a working site.
AFTERMATH = {"W-VOLUME-DIVERGED"}
# Controllers exit at each loss of quorum. After the third time, this stays until the container outlives its last run:
# for at most 11 minutes, plus a poll. See docs/reference/cluster-status.md.
CRASH_LOOP = "W-WORKLOAD-CRASHING"
CRASH_LOOP_TIMEOUT = 720
# A backup on a full disk is a live copy, and is reported until the next one. The replicated database has the default interval.
LIVE_COPY = {"W-BACKUP-LIVE", "W-VOLUME-DEGRADED"}
LIVE_COPY_TIMEOUT = 900
# Such a problem concerns only the applications that it names.
APPLICATION_CODES = ("W-SITE-", "W-WORKLOAD-", "W-VOLUME-", "W-BACKUP-", "W-OBJECTS", "W-DATABASE-")


def merge(intervals: list[Interval]) -> list[Interval]:
    merged: list[Interval] = []
    for start, end in sorted(intervals):
        if merged and start <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], end))
        else:
            merged.append((start, end))
    return merged


def contains(intervals: list[Interval], instant: float) -> bool:
    return any(start <= instant <= end for start, end in intervals)


def streaks(events: list[Event], predicate: Callable[[Event], bool]) -> list[list[Event]]:
    return [list(group) for matches, group in groupby(events, predicate) if matches]


def outages(events: list[Event], application: str) -> list[Interval]:
    """Returns when one of its stores refused writes. A successful read ends no outage."""
    found: list[Interval] = []
    for store in (store for store in events[0]["stores"] if applications.owner(store) == application):
        requests = [event for event in events if event.get("store") == store and (event["type"] == "write" or not event["ok"])]
        found += [(failed[0]["start"], failed[-1]["time"]) for failed in streaks(requests, lambda request: not request["ok"])]
    return merge(found)


def outages_by_application(events: list[Event]) -> dict[str, list[Interval]]:
    return {application: outages(events, application) for application in applications.in_history(events)}


def failover_due(events: list[Event], fault: Event) -> float:
    """The loss of a second home costs the quorum, and the next leader starts the delay again."""
    due: float = fault["time"] + FAILOVER_DELAY
    for other in faults(events):
        if other["kind"] in HOME_FAULTS and other["home"] != fault["home"] and other["time"] < due:
            due = max(due, other["end"] + FAILOVER_DELAY)
    return due


def is_repair(command: Event, fault: Event) -> bool:
    # A node with a read-only disk stays online.
    is_disk_repair = fault["kind"] == "read-only-disk" and command["command"].startswith("volume failover")
    return is_disk_repair or command["repairs"] in fault["nodes"]


def may_stop_pods(command: Event) -> bool:
    # A failback consists of moves, which stop the pods even if they fail.
    if command["command"].startswith("volume failback"):
        return True
    return command["code"] == 0 and not command["command"].startswith("volume discard")


def disturbances(events: list[Event], application: str) -> list[Interval]:
    """Returns when the application may be down. A repair ends a fault's excuse, until the machine returns.

    An automatic failover counts as a repair at the time when it is due, whether or not it happens.
    """
    is_automatic = events[0]["failover"] == "automatic" and events[0]["masters"] > 1
    commands = list(filter(may_stop_pods, select(events, "command")))
    commands = [command | {"time": min(command["time"], command["start"] + COMMAND_TIMEOUT)} for command in commands]
    found = [(command["start"], command["time"]) for command in commands if affects(command, application)]
    for fault in faults(events):
        if fault.get("applications") and application not in fault["applications"]:
            continue
        start, end = fault["time"], fault["end"]
        if fault["kind"] in COMMAND_FAULTS:
            end = min(end, start + COMMAND_TIMEOUT)
        repairs = [command["time"] for command in commands if is_repair(command, fault) and start < command["time"] < end]
        if is_automatic and fault["kind"] in HOME_FAULTS:
            repairs.append(min(failover_due(events, fault), end))
        returns = [event["time"] for event in select(events, "replacement", home=fault["home"]) if start < event["time"] < end]
        found += [(start, max(repairs, default=end)), (min(returns, default=end), end)]
    return merge([(start, end + RECOVERY_TIMEOUT) for start, end in found])


def check_recovery(events: list[Event]) -> Iterator[tuple[float, str]]:
    for application, down in outages_by_application(events).items():
        allowed = disturbances(events, application)
        for start, end in down:
            # A request that fails may have started just before the fault.
            if end - start > MIN_OUTAGE and not any(first - MIN_OUTAGE <= start and end <= last for first, last in allowed):
                yield start, f"{application} is down until {clock(end)}, more than {RECOVERY_TIMEOUT} s after any fault or repair"


def reports_health(status: Event) -> bool:
    return bool(status["code"] == 0 or (status["code"] == 5 and status["problems"] and status["problems"].keys() <= AFTERMATH))


def reports_only_live_copies(status: Event) -> bool:
    problems = status["problems"]
    if problems.keys() - AFTERMATH != LIVE_COPY:
        return False
    # This code has several causes, which only its messages distinguish.
    return all("live copy" in message for message in problems["W-VOLUME-DEGRADED"].split("\n"))


def subjects(status: Event) -> list[set[str]]:
    """Returns the applications of each current problem. One without any may concern them all."""
    return [
        applications.named_in(message) if code.startswith(APPLICATION_CODES) else set()
        for code, messages in status["problems"].items()
        if code not in AFTERMATH
        for message in messages.split("\n")
    ]


def reports_outage(status: Event, application: str) -> bool:
    if status["code"] != 5:
        return bool(status["code"])
    return any(not names or application in names for names in subjects(status))


def check_status(events: list[Event]) -> Iterator[tuple[float, str]]:
    for application in applications.in_history(events):
        yield from missed_outages(events, application)
    yield from false_alarms(events)


def missed_outages(events: list[Event], application: str) -> Iterator[tuple[float, str]]:
    down = outages(events, application)
    samples = select(events, "status")
    for streak in streaks(samples, lambda status: contains(down, status["time"]) and not reports_outage(status, application)):
        if streak[-1]["time"] - streak[0]["time"] > STATUS_LAG:
            yield streak[0]["time"], f"{application} is down, but the status does not report it until {clock(streak[-1]['time'])}"


def false_alarms(events: list[Event]) -> Iterator[tuple[float, str]]:
    during_faults = [(fault["time"], fault["end"]) for fault in faults(events)]
    excuses = {name: down + disturbances(events, name) + during_faults for name, down in outages_by_application(events).items()}
    after_faults = [(fault["time"], fault["end"] + CRASH_LOOP_TIMEOUT) for fault in faults(events)]
    full_disks = [fault for fault in faults(events) if fault["kind"] == "full-disk"]
    after_full_disks = [(fault["time"], fault["end"] + LIVE_COPY_TIMEOUT) for fault in full_disks]

    def is_false_alarm(status: Event) -> bool:
        codes = status["problems"].keys() - AFTERMATH
        if codes == {CRASH_LOOP} and contains(after_faults, status["time"]):
            return False
        if reports_only_live_copies(status) and contains(after_full_disks, status["time"]):
            return False
        excused = {name for name, intervals in excuses.items() if contains(intervals, status["time"])}
        if not excused:
            return not reports_health(status)
        return any(names and not names & excused for names in subjects(status))

    for streak in streaks(select(events, "status"), is_false_alarm):
        last = streak[-1]
        if last["time"] - streak[0]["time"] > STATUS_LAG:
            yield (
                streak[0]["time"],
                f"no outage or fault explains that --check exits with {last['code']}: {last['problems']}",
            )
