"""Derives the faults from a seed. An episode is a main fault, and short ones that overlap it."""

import random
from collections.abc import Iterator
from dataclasses import dataclass

HOMES = ("mars", "venus", "pluto")
# Resolved when a fault starts: the home of the application, of the first master, or one without the application.
ROLES = ("primary", "master", "standby")
# Ranges of durations, in seconds. A long outage lasts until well after its notification.
INSTANT, SHORT, LONG = (0, 0), (20, 120), (450, 540)
MAIN_FAULTS = [
    ("power-cut", LONG),
    ("offline", LONG),
    ("destroy", INSTANT),
    ("partition", (120, 480)),
    ("full-disk", (90, 240)),
    ("read-only-disk", LONG),
    ("power-cut", SHORT),
    ("move", INSTANT),
    ("move", INSTANT),
    ("restore", INSTANT),
]
SIDE_FAULTS = [
    ("power-cut", SHORT),
    ("offline", SHORT),
    ("partition", SHORT),
    ("full-disk", SHORT),
    ("new-address", INSTANT),
    ("kill-node", INSTANT),
    ("kill-k3s", INSTANT),
    ("kill-database", INSTANT),
]
KINDS = sorted({kind for kind, _ in MAIN_FAULTS + SIDE_FAULTS} | {"upgrade", "planted-bug"})
# Roughly how long the faults without a duration take.
TYPICAL_SECONDS = {"destroy": 450, "move": 30, "restore": 30}


@dataclass(frozen=True)
class Fault:
    kind: str
    target: str = "primary"
    duration: int = 0
    # Seconds from the start of the episode.
    delay: int = 0

    def __str__(self) -> str:
        return f"{self.kind}:{self.target}:{self.duration}:{self.delay}"


def episodes(seed: int, with_upgrade: bool) -> Iterator[list[Fault]]:
    """Yields episodes without end. Every kind occurs once before any repeats."""
    rng = random.Random(seed)

    def shuffled(kinds: list[tuple[str, tuple[int, int]]]) -> Iterator[tuple[str, int]]:
        while True:
            for kind, durations in rng.sample(kinds, len(kinds)):
                yield kind, rng.randint(*durations)

    side_kinds = shuffled(SIDE_FAULTS)

    def side_faults(within: int) -> list[Fault]:
        kinds = [next(side_kinds) for _ in range(2 if within < LONG[0] else 3)]
        return [Fault(kind, rng.choice(HOMES + ROLES), duration, rng.randint(1, within)) for kind, duration in kinds]

    # Drawn in any case, so that the other episodes depend only on the seed.
    upgrade = [Fault("upgrade", home, 0, 45 * index) for index, home in enumerate(HOMES[1:])] + side_faults(90)
    if with_upgrade:
        yield upgrade
    for kind, duration in shuffled(MAIN_FAULTS):
        target = {"move": "standby", "restore": "primary"}.get(kind) or rng.choices(ROLES, (3, 2, 1))[0]
        yield [Fault(kind, target, duration), *side_faults(duration or TYPICAL_SECONDS[kind])]


def parse(text: str) -> list[list[Fault]]:
    """Parses `KIND:TARGET[:DURATION[:DELAY]]`, joined by `+` within an episode and by `,` between episodes."""

    def parse_fault(word: str) -> Fault:
        kind, _, rest = word.partition(":")
        target, *numbers = rest.split(":")
        if kind not in KINDS or target not in HOMES + ROLES or len(numbers) > 2 or not all(map(str.isdigit, numbers)):
            raise ValueError(f"FAULTS: {word!r} is not KIND:TARGET[:DURATION[:DELAY]]; use {KINDS} and {HOMES + ROLES}")
        return Fault(kind, target, *map(int, numbers))

    return [[parse_fault(word) for word in episode.split("+")] for episode in text.split(",") if episode]
