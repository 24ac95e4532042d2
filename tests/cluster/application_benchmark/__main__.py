"""Usage: python3 -m application_benchmark plan | run | stop | check. `run` and `stop` need the lab of ../benchmark.rs."""

import os
import sys

from benchmark.cluster import Cluster
from benchmark.runner import check_results, create_results
from soak.processes import StepError

from .settings import Settings
from .steps import Benchmark


def main() -> int:
    settings = Settings(os.environ)
    # Every node would import these images, and no pod uses them.
    os.environ.pop("HEPTO_APP_IMAGES", None)
    match sys.argv[1:]:
        case ["plan"]:
            create_results(settings.output)
        case ["run"]:
            return Benchmark(Cluster(settings.output), settings).run()
        case ["stop"]:
            Cluster(settings.output).stop()
        case ["check"]:
            return check_results(settings.output)
        case _:
            raise ValueError(__doc__)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (StepError, ValueError, OSError) as error:
        print(f"bench-applications: {error}", file=sys.stderr)
        sys.exit(2)
