"""The variables that select a run."""

from collections.abc import Mapping
from pathlib import Path

from benchmark.runner import read_number

MB = 1_000_000


class Settings:
    def __init__(self, environment: Mapping[str, str]) -> None:
        self.files_mb = read_number(environment, "FILES_MB", 5000)
        self.database_mb = read_number(environment, "DATABASE_MB", 5000)
        self.memory_mb = read_number(environment, "MEMORY_MB", 2000)
        self.backups = read_number(environment, "BACKUPS", 10)
        self.transactions_per_second = read_number(environment, "RATE", 5)
        self.output = Path(environment["HEPTO_BENCH_OUTPUT"])

    def required_bytes(self) -> int:
        """Two copies of the data, two repositories in which the database compresses well, and three nodes."""
        return (4 * self.files_mb + 3 * self.database_mb + 5000) * MB
