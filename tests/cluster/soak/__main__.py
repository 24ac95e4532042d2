"""Usage: python3 -m soak check HISTORY | plan | set-up | run | stop. The last three run in the lab of ../soak.rs."""

import os
import sys
import time
from itertools import islice
from pathlib import Path

from . import checker, history, provision, schedule, timeline
from .lab import Lab
from .processes import StepError
from .run import Run
from .settings import Settings

DIAGNOSTICS = ["cluster status --all", "volume list", "ingress status", "kubectl get nodes,pods -A -o wide", "kubectl events -A"]


def check(path: Path) -> int:
    events = history.load(path)
    violations = checker.check(events)
    report = checker.report(events, violations)
    path.with_name("report.md").write_text(report, encoding="utf-8")
    path.with_name("timeline.svg").write_text(timeline.draw(events, violations), encoding="utf-8")
    print(report, end="")
    return 1 if violations else 0


def plan(settings: Settings) -> None:
    variables = f"SEED={settings.seed} MASTERS={settings.masters} APPLICATIONS={len(settings.sites) + 1} DISKS={settings.disks}"
    print(f"{variables}; the first episodes:")
    for episode in islice(settings.episodes or schedule.episodes(settings.seed, bool(settings.released)), 10):
        print("  " + "+".join(map(str, episode)))


def enter_lab() -> Lab:
    """Sends the output to soak.log, because the test's own is shown only at its end."""
    lab = Lab(Settings(os.environ))
    sys.stdout = sys.stderr = (lab.settings.output / "soak.log").open("a", encoding="utf-8", buffering=1)
    return lab


def stop(lab: Lab) -> None:
    while (lab.settings.output / "keep").exists():
        time.sleep(1)
    for master in [node for node in lab.nodes() if node.is_master()][:1]:
        scripts = [f"hepto-node {words}" if words.startswith("kubectl") else master.command(words) for words in DIAGNOSTICS]
        texts = [f"# {script}\n{master.machine.try_run(script, timeout=30).text}" for script in scripts]
        (lab.settings.output / "final-state.txt").write_text("\n".join(texts), encoding="utf-8")
    for machine in lab.machines.values():
        # The set-up may have failed before this disk.
        if machine.storage.path.is_mount():
            machine.storage.reset_writeback_latency()
            machine.save_logs()
            machine.power_off()


def main() -> int:
    match sys.argv[1:]:
        case ["check", path]:
            return check(Path(path))
        case ["plan"]:
            plan(Settings(os.environ))
        case ["set-up"]:
            provision.set_up(enter_lab())
        case ["run"]:
            Run(enter_lab()).execute()
        case ["stop"]:
            stop(enter_lab())
        case _:
            raise ValueError(__doc__)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (StepError, ValueError, OSError) as error:
        print(f"soak: {error}", file=sys.stderr)
        sys.exit(2)
