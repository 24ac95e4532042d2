"""Usage: python3 -m disk_benchmark plan | run | stop | check. `run` and `stop` need the lab of ../benchmark.rs."""

import os
import shutil
import sys

from benchmark.runner import check_results, create_results
from soak.processes import StepError, require

from .homes import Homes
from .settings import Settings
from .steps import Benchmark, megabytes


def plan(settings: Settings) -> None:
    create_results(settings.output)
    needed = settings.required_bytes()
    has_room = shutil.disk_usage(settings.output).free >= needed
    require(has_room, f"{settings.output} needs {megabytes(needed)}; free some space, or lower FILES_MB and DATABASE_MB")


def main() -> int:
    settings = Settings(os.environ)
    match sys.argv[1:]:
        case ["plan"]:
            plan(settings)
        case ["run"]:
            return Benchmark(Homes(settings)).run()
        case ["stop"]:
            Homes(settings).stop()
        case ["check"]:
            return check_results(settings.output)
        case _:
            raise ValueError(__doc__)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (StepError, ValueError, OSError) as error:
        print(f"bench-disks: {error}", file=sys.stderr)
        sys.exit(2)
