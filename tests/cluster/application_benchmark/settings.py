"""The variables that select a run."""

from collections.abc import Mapping
from pathlib import Path

from benchmark.runner import read_number


class Settings:
    def __init__(self, environment: Mapping[str, str]) -> None:
        self.applications = read_number(environment, "APPLICATIONS", 40, minimum=2)
        # ../benchmark.rs applies it.
        self.round_trip_ms = read_number(environment, "ROUND_TRIP_MS", 0, minimum=0)
        self.settle_seconds = read_number(environment, "SETTLE_SECONDS", 120, minimum=0)
        self.idle_seconds = read_number(environment, "IDLE_SECONDS", 900)
        self.kubelet_sync_seconds = read_number(environment, "KUBELET_SYNC_SECONDS", 0, minimum=0)
        self.output = Path(environment["HEPTO_BENCH_OUTPUT"])
