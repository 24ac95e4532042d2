"""Reads notifications as an administrator does: which node is it about, and which repair does it name?"""

import re
from dataclasses import dataclass

# Commands that only display something repair nothing. Of several repairs, a fix names the preferred one first.
REPAIR = re.compile(r"`hepto-node ((?:(?:master )?takeover|volume (?:failover|failback|discard|cancel|restore|move))\b[^`]*)`")
# The fixes of these codes name steps, and not alternatives.
ALL_STEPS = ("[W-NOTIFY-OFFLINE]", "[W-VOLUME-DIVERGED]")


@dataclass(frozen=True)
class Alert:
    # The node that is offline, if that is the problem.
    offline_node: str | None
    # The arguments of hepto-node.
    repair: str | None
    # The next occurrence is reported only after two hours.
    is_flapping: bool

    @property
    def returning_node(self) -> str | None:
        """The node that must be back before this repair."""
        match = re.fullmatch(r"volume (?:failback|discard --all-from) (\S+)", self.repair or "")
        return match[1] if match else None


def parse(message: str) -> list[Alert]:
    alerts = []
    for paragraph in message.split("\n\n"):
        what, _, rest = paragraph.partition("\nFix: ")
        fix, _, notes = rest.partition("\n")
        if not fix:
            continue
        offline = re.search(r"(\S+) is offline", what) if "[W-NOTIFY-OFFLINE]" in fix else None
        commands = REPAIR.findall(fix)
        commands = list(filter(is_complete, commands if fix.endswith(ALL_STEPS) else commands[:1]))
        repairs: list[str | None] = [*commands, *similar_commands(commands, notes)]
        alerts += [Alert(offline[1] if offline else None, repair, "keeps recurring" in notes) for repair in repairs or [None]]
    return alerts


def returned_nodes(message: str) -> list[str]:
    return re.findall(r"^Resolved: (\S+) is online again", message, re.MULTILINE)


def similar_commands(commands: list[str], notes: str) -> list[str]:
    """A group of similar problems has the fix of the first one, and the names of the others."""
    similar = re.search(r"^likewise: (.+?)(?: and \d+ more)?$", notes, re.MULTILINE)
    if not similar:
        return []
    return [
        f"{command.rpartition(' ')[0]} {name}"
        for command in commands
        if command.count(" ") == 2
        for name in similar[1].split(", ")
    ]


def is_complete(command: str) -> bool:
    """A command with a placeholder, or without its operand, needs a decision that the message does not make."""
    operands = [word for word in command.split()[2:] if not word.startswith("-")]
    return bool(operands) and not any(word.isupper() for word in operands)
