"""The benchmark's tables, and the limits that its results exceed."""

import sys

MB = 1_000_000


class Report:
    """Logs each row at once, and prints the tables at the end."""

    def __init__(self) -> None:
        self.tables: dict[str, list[str]] = {}
        self.notes: list[str] = []
        self.failures: list[str] = []

    def row(self, header: str, *cells: str | float) -> None:
        line = " | ".join(f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells)
        self.tables.setdefault(header, []).append(line)
        print(line, file=sys.stderr, flush=True)

    def require(self, what: str, value: float, limit: float) -> None:
        if value > limit:
            self.failures.append(f"{what} is {value:.2f}, above the limit of {limit:.2f}")

    def print(self) -> None:
        for header, lines in self.tables.items():
            print(f"| {header} |", "|---" * (header.count("|") + 1) + "|", *(f"| {line} |" for line in lines), "", sep="\n")
        print(*self.notes, sep="\n")
