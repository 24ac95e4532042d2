"""Runs an administrator's commands on the master, and logs their output."""

import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from soak.history import log
from soak.machine import Node

TIMEOUT = 600
MAX_ATTEMPTS = 3
RETRY_INTERVAL = 10


@dataclass(frozen=True)
class Execution:
    code: int
    stdout: str
    cpu_seconds: float


def run(node: Node, arguments: str) -> Execution:
    log(f"{node.name}$ hepto-node {arguments}")
    start = time.monotonic()
    command = ["timeout", "--signal=KILL", str(TIMEOUT), *node.machine.command(node.command(arguments))]
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.PIPE, text=True) as process:
            for line in process.stderr or []:
                log(f"> {line}")
            _, status, usage = os.wait4(process.pid, 0)
        output.seek(0)
        execution = Execution(os.waitstatus_to_exitcode(status), output.read(), usage.ru_utime + usage.ru_stime)
    log(f"hepto-node {arguments}: exit code {execution.code} after {time.monotonic() - start:.1f} s\n{execution.stdout}")
    return execution


def run_concurrently(node: Node, commands: list[str]) -> list[Execution]:
    """Repeats those that fail, and returns every attempt."""

    def run_with_retries(arguments: str) -> list[Execution]:
        attempts = [run(node, arguments)]
        while attempts[-1].code != 0 and len(attempts) < MAX_ATTEMPTS:
            time.sleep(RETRY_INTERVAL)
            attempts.append(run(node, arguments))
        return attempts

    with ThreadPoolExecutor(len(commands)) as pool:
        return [attempt for attempts in pool.map(run_with_retries, commands) for attempt in attempts]
