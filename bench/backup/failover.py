"""The second part of `make bench-backup`: the downtime of a failover with a standby copy, at two sizes."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

MAX_RATIO = 1.5
TEST = ["cargo", "test", "--quiet", "--workspace", "--locked", "--test", "k3s", "--", "--ignored", "failover_downtime"]


def measure(program: Path, gigabytes: int) -> float:
    """Returns the downtime in seconds."""
    with tempfile.NamedTemporaryFile("r") as result:
        settings = {"HEPTO_NODE": str(program), "HEPTO_PARAMS": f"standby-gb={gigabytes}", "HEPTO_OUTPUT": result.name}
        subprocess.run(TEST, env=os.environ | settings, check=True)
        return float(result.read())


def main() -> None:
    small, large = (measure(Path(sys.argv[1]).resolve(), gigabytes) for gigabytes in (1, 10))
    print(f"Failover downtime: {small:.1f} s for 1 GB, {large:.1f} s for 10 GB ({large / small:.2f} times).")
    if large > MAX_RATIO * small:
        raise SystemExit(f"the limit is {MAX_RATIO} times")


if __name__ == "__main__":
    main()
