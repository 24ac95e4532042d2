#!/usr/bin/env python3
"""Builds and runs all tests, and clippy beside them while they wait.

It runs as root. Its arguments, if any, are a command prefix that runs cargo as another user.
Each test program runs as cargo would run it. What it says is printed whole once it has ended.
"""

import json
import os
import re
import resource
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
AS_BUILDER = sys.argv[1:]

# They take minutes, so they start first.
LONG = ["e2e", "k3s"]

# Tests that only wait, for a minute and more: they do so beside the others.
WAITS = [
    "connectivity::unreachable_peer_has_a_reason_and_downtime_survives_restart",
    "joining::",
]
SKIPS = [word for test in WAITS for word in ("--skip", test)]

# The programs that have them.
WAITING = ["e2e"]

running: list[subprocess.Popen[str]] = []


def programs() -> list[tuple[str, str, Path]]:
    """Name, file and folder of every test program."""
    command = [*AS_BUILDER, "cargo", "test", "--workspace", "--locked", "--no-run", "--message-format", "json"]
    said = subprocess.run(command, cwd=ROOT, check=True, text=True, stdout=subprocess.PIPE).stdout
    built = [json.loads(line) for line in said.splitlines()]
    found = [
        (unit["target"]["name"], unit["executable"], Path(unit["manifest_path"]).parent)
        for unit in built
        if unit["reason"] == "compiler-artifact" and unit["profile"]["test"] and unit["executable"]
    ]
    rank = {name: place for place, name in enumerate(LONG)}
    return sorted(found, key=lambda program: rank.get(program[0], len(LONG)))


def run(title: str, command: list[str], folder: Path, idle: bool = False) -> list[str]:
    """Runs a command and prints its output. Returns its lines for the list of failures."""

    def begin() -> None:
        # A session has a scheduling group of its own, within which alone nice counts (sched(7)): so the group is told too.
        os.setsid()
        if idle:
            os.nice(19)
            if os.access("/proc/self/autogroup", os.W_OK):
                Path("/proc/self/autogroup").write_text("19")

    process = subprocess.Popen(
        command, cwd=folder, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, preexec_fn=begin
    )
    running.append(process)
    print(f"{title}: begins", flush=True)
    said, _ = process.communicate()
    print(f"\n{title}:\n{said}", end="", flush=True)
    if process.returncode == 0:
        return []
    return [f"{title}: exit status {process.returncode}", *(f"    {name}" for name in failed_tests(said))]


def failed_tests(output: str) -> list[str]:
    """The names of the failed tests in libtest's output, including that of a program that crashed later."""
    return sorted(set(re.findall(r"^test (\S+) (?:- should panic )?\.\.\. FAILED", output, re.MULTILINE)))


def has_ipvlan() -> bool:
    """Whether this kernel can create an ipvlan link."""
    script = "ip link add a type veth peer b && ip link add link a name c type ipvlan"
    return subprocess.run(["unshare", "--net", "sh", "-c", script], capture_output=True, check=False).returncode == 0


def main() -> int:
    """Runs everything, two test programs at a time: more would keep the processor from one another, and time out."""
    # The tests mostly wait, for a cable to be pulled and a k3s to be ready: two a core keep the cores busy.
    os.environ.setdefault("RUST_TEST_THREADS", str(2 * (os.cpu_count() or 1)))
    # The port scans need more than the 1,024 open files of a login session.
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(max_files, 1 << 16), max_files))
    # Otherwise insta runs cargo, which root may not have.
    os.environ["INSTA_WORKSPACE_ROOT"] = str(ROOT)
    # The tests run the binaries, including the k3s stand-in.
    build = [*AS_BUILDER, "cargo", "build", "--workspace", "--bins", "--tests", "--locked"]
    if subprocess.run(build, cwd=ROOT, check=False).returncode != 0:
        return 1
    found = programs()
    for end in (signal.SIGINT, signal.SIGTERM):
        signal.signal(end, lambda number, _: sys.exit(128 + number))
    with ThreadPoolExecutor(2) as tests, ThreadPoolExecutor() as beside:
        try:
            jobs = [
                beside.submit(run, "Lints", [*AS_BUILDER, "make", "--no-print-directory", "lint"], ROOT, True),
                *(
                    beside.submit(run, f"{folder.name}, {name}, long waits", [program, *WAITS], folder)
                    for name, program, folder in found
                    if name in WAITING
                ),
                *(
                    tests.submit(run, f"{folder.name}, {name}", [program, *(SKIPS if name in WAITING else [])], folder)
                    for name, program, folder in found
                ),
                *(
                    tests.submit(run, f"{folder.name}, ipvlan", [program, "--ignored", "ipvlan::"], folder)
                    for name, program, folder in found
                    if name == "network" and has_ipvlan()
                ),
            ]
            failures = [line for job in jobs for line in job.result()]
        finally:
            tests.shutdown(wait=False, cancel_futures=True)
            for process in running:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGTERM)
    print("\nFailed:" if failures else "\nAll tests and lints passed.", *failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
