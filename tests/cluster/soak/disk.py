"""A machine's ext4 and its faults; see ../../src/disk.sh."""

import os
import shlex
import threading
import time
from contextlib import suppress
from pathlib import Path

from .processes import Namespaces, require, retry

SCRIPT = Path(__file__).resolve().parents[2] / "src/disk.sh"


class Disk:
    """It is mounted at the same path for this process and for its machine."""

    def __init__(self, path: Path, machine: Namespaces) -> None:
        self.path = path
        self.machine = machine
        self._local = Namespaces(os.getpid())
        self._has_failed = False
        # Held while the disk is unmounted, and while this process has a file open on it.
        self._mount_lock = threading.Lock()

    def _command(self, action: str, *arguments: str) -> str:
        return shlex.join([str(SCRIPT), action, str(self.path), *arguments])

    def device(self) -> Path:
        return Path(self._local.run(f"findmnt --noheadings --output SOURCE --mountpoint {self.path}").strip())

    def format(self, image: Path) -> None:
        self._local.run(self._command("format", str(image)))
        self._attach()

    def _attach(self) -> None:
        self.machine.run(self._command("attach", str(self.device())))

    def fail(self) -> None:
        """Makes it read-only until the next remount."""
        self._has_failed = True
        self._local.run(self._command("fail"))

    def shut_down(self) -> None:
        """Drops the unwritten data."""
        self._local.run(self._command("shut-down"))

    def remount(self) -> None:
        with self._mount_lock:
            self._local.run(self._command("remount"))
            self._attach()
            self._has_failed = False

    def fill(self, seconds: int) -> None:
        """Keeps allocating every free block, also across a power cut. The blocks are not written, so the image stays sparse."""
        filler = self.path / f"filler-{threading.get_ident()}"
        deadline = time.monotonic() + seconds
        has_refused_writes = False
        while time.monotonic() < deadline:
            with self._mount_lock:
                with suppress(OSError):
                    allocate_free_blocks(filler)
                has_refused_writes |= self._has_failed or os.statvfs(self.path).f_bavail == 0
            time.sleep(1)

        def remove_filler() -> None:
            with self._mount_lock:
                self._local.run(f"rm -f {filler}; sync {self.path}")

        retry(remove_filler)
        require(has_refused_writes, f"{self.path} did not fill")


def allocate_free_blocks(path: Path) -> None:
    with path.open("ab") as file:
        for size in (1 << 30, 1 << 20, 1 << 12):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
