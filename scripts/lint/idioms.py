#!/usr/bin/env python3
"""Rejects Rust idioms that Clippy does not detect. Usage: idioms.py [PATH...]"""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

DEFAULT_PATHS = ["crates", "tests", "bench", "fuzz"]
COMMENT_LINE = re.compile(r"^ *//.*", re.MULTILINE)
THEN_CALL = re.compile(r"\.then(_some)?\(")
FLATTEN_CALL = re.compile(r"\s*\.flatten\(\)")
RULES = {
    r"\.filter\(\s*(move )?\|&?(_\w*|\(\))\|": "this filter ignores its item: use `if`",
    r"\.then_some\(\(\)\)": "use `if` instead of `then_some(())`",
    r"::from_iter\(": "use `collect`, or `from` for an array",
    r"\|&*(mut )?it[|:,]": "name the closure parameter after its value",
    r"\bnow: u64\b": "use `Timestamp`, `Instant` or `Duration` for a time",
}


def end_of_call(source: str, start: int) -> int:
    """Returns the offset after the call whose arguments begin at `start`."""
    depth = 1
    for offset in range(start, len(source)):
        if source[offset] == "(":
            depth += 1
        elif source[offset] == ")":
            depth -= 1
        if depth == 0:
            return offset + 1
    return len(source)


def violations(source: str) -> Iterator[tuple[int, str]]:
    """Yields the offset of each violation, and how to fix it."""
    for pattern, advice in RULES.items():
        for match in re.finditer(pattern, source):
            yield match.start(), advice
    for match in THEN_CALL.finditer(source):
        if FLATTEN_CALL.match(source, end_of_call(source, match.end())):
            yield match.start(), "use `if` instead of `then` and `flatten`"


def rust_files(path: Path) -> Iterator[Path]:
    """Yields the sources in a directory, without build output, or else `path` itself."""
    if not path.is_dir():
        yield path
        return
    for parent, directories, names in os.walk(path):
        if "CACHEDIR.TAG" in names:
            directories.clear()
        yield from (Path(parent, name) for name in names if name.endswith(".rs"))


def main() -> int:
    """Prints the violations, and returns the exit code."""
    exit_code = 0
    for path in sys.argv[1:] or DEFAULT_PATHS:
        for file in sorted(rust_files(Path(path))):
            source = COMMENT_LINE.sub("", file.read_text(encoding="utf-8"))
            for offset, advice in sorted(violations(source)):
                line = source.count("\n", 0, offset) + 1
                print(f"{file}:{line}: {advice}")
                exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
