"""Reads notifications as an administrator does: which node is it about, and which repair does it name?"""

import re
from dataclasses import dataclass

# Commands that only display something repair nothing. Of several repairs, a fix names the preferred one first.
# The group `master` is left out, because a released build does not have it.
REPAIR = re.compile(r"`hepto-node (?:master )?((?:takeover|volume (?:failover|discard|cancel|restore|move))\b[^`]*)`")


@dataclass(frozen=True)
class Alert:
    # The node that is offline, if that is the problem.
    offline_node: str | None
    # The arguments of hepto-node.
    repair: str | None
    # The next occurrence is reported only after two hours.
    is_flapping: bool


def parse(message: str) -> list[Alert]:
    alerts = []
    for paragraph in message.split("\n\n"):
        what, _, fix = paragraph.partition("\nFix: ")
        if not fix:
            continue
        offline = re.search(r"(\S+) is offline", what) if "[W-NOTIFY-OFFLINE]" in fix else None
        commands = REPAIR.findall(fix)
        # The message about an offline node has a failover command for each of its applications.
        commands = commands if offline else commands[:1]
        repairs: list[str | None] = [command for command in commands if is_complete(command)]
        alerts += [Alert(offline[1] if offline else None, repair, "keeps recurring" in fix) for repair in repairs or [None]]
    return alerts


def is_complete(command: str) -> bool:
    """A command with a placeholder, or without its operand, needs a decision that the message does not make."""
    words = command.split()
    return len(words) > 2 and not words[2].startswith("-") and not any(word.isupper() for word in words)
