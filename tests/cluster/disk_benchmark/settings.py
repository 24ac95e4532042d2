"""The variables that select a run."""

import re
from collections.abc import Mapping
from pathlib import Path

MB = 1_000_000


class Settings:
    def __init__(self, environment: Mapping[str, str]) -> None:
        def number(name: str, default: int) -> int:
            value = environment.get(name) or str(default)
            if not re.fullmatch(r"[1-9]\d*", value):
                raise ValueError(f"{name}={value} is invalid; set it to a positive integer")
            return int(value)

        self.files_mb = number("FILES_MB", 5000)
        self.database_mb = number("DATABASE_MB", 5000)
        self.memory_mb = number("MEMORY_MB", 2000)
        self.backups = number("BACKUPS", 10)
        self.transactions_per_second = number("RATE", 5)
        self.output = Path(environment["HEPTO_BENCH_OUTPUT"])

    def required_bytes(self) -> int:
        """Two copies of the data, two repositories in which the database compresses well, and three nodes."""
        return (4 * self.files_mb + 3 * self.database_mb + 5000) * MB
