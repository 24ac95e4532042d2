"""Runs, finds and kills processes in the lab's PID namespace."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from .history import log

T = TypeVar("T")
CGROUPS = Path("/sys/fs/cgroup")
# Each machine has its own /run, and so its own version of hepto-node.
BIN = "/run/bin"
STEP_TIMEOUT = 1200
# For the steps that unpack k3s and images, which is slow on rotating disks.
SET_UP_TIMEOUT = 3600


class StepError(Exception):
    """A command has failed, or a condition does not hold."""


@dataclass(frozen=True)
class Result:
    code: int
    stdout: str
    stderr: str

    @property
    def text(self) -> str:
        return self.stderr + self.stdout


class Namespaces:
    """The network and mount namespaces of a process."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def command(self, script: str) -> list[str]:
        """The environment is empty, so that no proxy or Git setting of the caller applies."""
        variables = [f"PATH={BIN}:{os.environ['PATH']}", f"HOME={os.environ['HEPTO_LAB']}", "GIT_CONFIG_NOSYSTEM=1"]
        return ["nsenter", f"--target={self.pid}", "--mount", "--net", "env", "-i", *variables, "sh", "-ec", f"cd; {script}"]

    def try_run(self, script: str, stdin: str = "", timeout: int = STEP_TIMEOUT) -> Result:
        command = ["timeout", "--signal=KILL", str(timeout), *self.command(script)]
        process = subprocess.run(command, input=stdin, capture_output=True, errors="replace", check=False)
        return Result(process.returncode, process.stdout, process.stderr)

    def run(self, script: str, stdin: str = "", timeout: int = STEP_TIMEOUT) -> str:
        result = self.try_run(script, stdin, timeout)
        require(result.code == 0, f"{script}: exit code {result.code}: {result.text.strip()}")
        return result.stdout


def require(condition: object, error: str) -> None:
    if not condition:
        raise StepError(error)


def retry(step: Callable[[], T], interval: float = 10, timeout: int = STEP_TIMEOUT) -> T:
    deadline = time.monotonic() + timeout
    last_error = ""
    while True:
        try:
            return step()
        except StepError as error:
            if time.monotonic() > deadline:
                raise
            if str(error) != last_error:
                log(f"waiting: {error}")
            last_error = str(error)
        time.sleep(interval)


def pids() -> list[int]:
    return sorted(int(name) for name in os.listdir("/proc") if name.isdigit())


def read(path: str | Path) -> str:
    """Returns an empty text if the process or cgroup is gone."""
    with suppress(OSError):
        return Path(path).read_text(errors="replace")
    return ""


def mount_namespace(pid: int) -> str | None:
    with suppress(OSError):
        return os.readlink(f"/proc/{pid}/ns/mnt")
    return None


def send_signal(victims: Iterable[int], number: signal.Signals) -> None:
    for pid in victims:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def kill(victims: Iterable[int]) -> None:
    """Stops all processes first, so that none reacts to the death of another."""
    victims = list(victims)
    send_signal(victims, signal.SIGSTOP)
    send_signal(victims, signal.SIGKILL)


def is_frozen(pid: int) -> bool:
    for line in read(f"/proc/{pid}/cgroup").splitlines():
        _, controller, path = line.split(":", 2)
        if controller == "freezer" and read(f"{CGROUPS}/freezer{path}/freezer.state").startswith("FR"):
            return True
        if not controller and any("frozen 1" in read(f"{root}{path}/cgroup.events") for root in (CGROUPS, CGROUPS / "unified")):
            return True
    return False


def remove_cgroups(is_selected: Callable[[str], bool]) -> bool:
    """Returns whether all are gone. Thaws them, because in cgroup v1 a frozen process survives SIGKILL."""
    directories = [Path(path) for path, _, _ in os.walk(CGROUPS, topdown=False) if is_selected(path)]
    for directory in directories:
        with suppress(OSError):
            (directory / "freezer.state").write_text("THAWED")
        with suppress(OSError):
            directory.rmdir()
    return not any(directory.exists() for directory in directories)
