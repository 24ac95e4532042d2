"""Runs the steps of a benchmark. Results are stored at once, so that a run can resume."""

import json
import os
import re
import sys
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from soak.history import log

MISSED = "MISSED"
Steps = Iterator[tuple[str, Callable[[], None]]]


class Runner(ABC):
    def __init__(self, output: Path) -> None:
        self.output = output
        self.state_file = Path(os.environ["HEPTO_LAB"], "state.json")
        self.state = json.loads(self.state_file.read_text()) if self.state_file.exists() else {"done": []}

    @abstractmethod
    def _steps(self) -> Steps: ...

    def run(self) -> int:
        """The output goes to a file, because the test's own is shown only at its end."""
        sys.stdout = sys.stderr = (self.output / "benchmark.log").open("a", encoding="utf-8", buffering=1)
        code = 0
        try:
            self._run_steps()
        except (Exception, KeyboardInterrupt):
            traceback.print_exc()
            code = 1
        keep = self.output / "keep"
        resume = self.output / "resume"
        if keep.exists():
            log(f"the cluster is still running; remove {keep} to stop it, or create {resume} to run the remaining steps")
        while keep.exists():
            if resume.exists():
                resume.unlink()
                # A new interpreter loads any corrected code.
                os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
            time.sleep(1)
        return code

    def _run_steps(self) -> None:
        for name, step in self._steps():
            if name not in self.state["done"]:
                log(f"step: {name}")
                step()
                self.state["done"].append(name)
                self.state_file.write_text(json.dumps(self.state))

    def _record(self, what: str, value: str, is_met: bool | None = None) -> None:
        verdict = {None: "", True: "met", False: MISSED}[is_met]
        row = f"| {what} | {' '.join(value.split())} | {verdict} |"
        log(row)
        with (self.output / "results.md").open("a") as results:
            print(row, file=results)


def create_results(output: Path) -> None:
    output.mkdir(parents=True, exist_ok=True)
    (output / "results.md").write_text("| measurement | result | target |\n|---|---|---|\n")


def check_results(output: Path) -> int:
    """Prints them, and returns the exit code."""
    results = (output / "results.md").read_text()
    print(results, end="")
    return 1 if MISSED in results else 0


def read_number(environment: Mapping[str, str], name: str, default: int, minimum: int = 1) -> int:
    value = environment.get(name) or str(default)
    if not re.fullmatch(r"[0-9]+", value) or int(value) < minimum:
        raise ValueError(f"{name}={value} is invalid; set it to an integer of at least {minimum}")
    return int(value)
