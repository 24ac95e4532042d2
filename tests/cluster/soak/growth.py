"""The rule about leaks: a node's resources neither keep rising nor exceed a limit."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise

from .history import Event, select

# The tolerated steady rise, and the limit.
BOUNDS = {
    "memory_kib": (4096, 131_072),
    "descriptors": (8, 512),
    "threads": (3, 64),
    "state_files": (16, 1000),
    "state_kib": (1024, 32_768),
}
WARM_UP = 180
MIN_SAMPLES = 32


def series(events: list[Event], metric: str) -> list[list[Event]]:
    """Returns the series that are long enough to show a trend: one for each process, or for files one for each node."""
    groups = defaultdict(list)
    for sample in select(events, "resources"):
        groups[sample["node"], None if metric.startswith("state_") else sample["pid"]].append(sample)
    warm = ([sample for sample in group if sample["time"] >= group[0]["time"] + WARM_UP] for group in groups.values())
    return [samples for samples in warm if len(samples) >= MIN_SAMPLES]


def check_growth(events: list[Event]) -> Iterator[tuple[float, str]]:
    for metric, (tolerance, limit) in BOUNDS.items():
        for sample in [sample for sample in select(events, "resources") if sample[metric] > limit][:1]:
            yield sample["time"], f"{sample['node']}: {metric} is {sample[metric]}, above {limit}"
        for samples in series(events, metric):
            # The minimum of each quarter ignores peaks. Without the largest step, a change of role is no trend.
            size = len(samples) // 4
            minima = [min(sample[metric] for sample in samples[index * size : (index + 1) * size]) for index in range(4)]
            steps = sorted(after - before for before, after in pairwise(minima))
            if steps[0] > 0 and sum(steps[:-1]) > tolerance:
                yield samples[-1]["time"], f"{samples[0]['node']}: {metric} keeps rising: {minima}"
