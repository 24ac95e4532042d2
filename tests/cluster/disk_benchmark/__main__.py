"""Usage: python3 -m disk_benchmark plan | run | stop | check. `run` and `stop` need the lab of ../disk_benchmark.rs."""

import os
import shutil
import sys
import time
import traceback

from soak.history import log
from soak.processes import StepError, require

from .homes import Homes
from .settings import Settings
from .steps import MISSED, Benchmark, megabytes


def plan(settings: Settings) -> None:
    settings.output.mkdir(parents=True, exist_ok=True)
    needed = settings.required_bytes()
    has_room = shutil.disk_usage(settings.output).free >= needed
    require(has_room, f"{settings.output} needs {megabytes(needed)}; free some space, or lower FILES_MB and DATABASE_MB")
    (settings.output / "results.md").write_text("| measurement | result | target |\n|---|---|---|\n")


def run(settings: Settings) -> int:
    """The output goes to a file, because the test's own is shown only at its end."""
    sys.stdout = sys.stderr = (settings.output / "benchmark.log").open("a", encoding="utf-8", buffering=1)
    code = 0
    try:
        Benchmark(Homes(settings)).run()
    except (Exception, KeyboardInterrupt):
        traceback.print_exc()
        code = 1
    keep = settings.output / "keep"
    resume = settings.output / "resume"
    if keep.exists():
        log(f"the cluster is still running; remove {keep} to stop it, or create {resume} to run the remaining steps")
    while keep.exists():
        if resume.exists():
            resume.unlink()
            # A new interpreter loads any corrected code.
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
        time.sleep(1)
    return code


def main() -> int:
    settings = Settings(os.environ)
    match sys.argv[1:]:
        case ["plan"]:
            plan(settings)
        case ["run"]:
            return run(settings)
        case ["stop"]:
            Homes(settings).stop()
        case ["check"]:
            results = (settings.output / "results.md").read_text()
            print(results, end="")
            return 1 if MISSED in results else 0
        case _:
            raise ValueError(__doc__)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (StepError, ValueError, OSError) as error:
        print(f"bench-disks: {error}", file=sys.stderr)
        sys.exit(2)
