"""A machine's ext4 and its faults; see ../../src/disk.sh."""

import os
import shlex
import subprocess
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

from .processes import Namespaces, require, retry

SCRIPT = Path(__file__).resolve().parents[2] / "src/disk.sh"
# The kernel's latency target for writeback throttling on rotating disks. A loop device has that of an SSD.
ROTATING_WBT_MICROSECONDS = 75_000
DEFAULT_WBT = -1


class Disk:
    """It is mounted at the same path for this process and for its machine."""

    def __init__(self, path: Path, machine: Namespaces) -> None:
        self.path = path
        self.machine = machine
        self._local = Namespaces(os.getpid())
        self.has_failed = False
        # Held while the disk is unmounted, and while this process has a file open on it.
        self._mount_lock = threading.Lock()

    def _command(self, action: str, *arguments: str) -> str:
        return shlex.join([str(SCRIPT), action, str(self.path), *arguments])

    def device(self) -> Path:
        return Path(self._local.run(f"findmnt --noheadings --output SOURCE --mountpoint {self.path}").strip())

    def format(self, image: Path) -> None:
        self._local.run(self._command("format", str(image)))
        self._attach()

    def create(self, size: int) -> None:
        self._local.run(self._command("create", str(size)))
        self._attach()

    def create_rotating(self, size: int, directory: Path, no_delay_file: Path) -> None:
        """Its data is in an unlinked file in `directory`. See ../disk_benchmark/rotating-disk.c."""
        model = self.path.with_suffix(".img")
        model.touch()
        with tempfile.NamedTemporaryFile(dir=directory) as image:
            image.truncate(size)
            # A real disk does not wait for a CPU.
            subprocess.run(["nice", "-n", "-15", os.environ["HEPTO_ROTATING_DISK"], image.name, model, no_delay_file], check=True)
        self.format(model)
        self._set_writeback_latency(ROTATING_WBT_MICROSECONDS)

    def reset_writeback_latency(self) -> None:
        """A loop device keeps this setting for its next user."""
        self._set_writeback_latency(DEFAULT_WBT)

    def _set_writeback_latency(self, microseconds: int) -> None:
        setting = Path("/sys/block", self.device().name, "queue/wbt_lat_usec")
        if setting.exists():
            setting.write_text(str(microseconds))

    def _attach(self) -> None:
        self.machine.run(self._command("attach", str(self.device())))

    def fail(self) -> None:
        """Makes it read-only until the next remount."""
        self.has_failed = True
        self._local.run(self._command("fail"))

    def shut_down(self) -> None:
        """Drops the unwritten data."""
        self._local.run(self._command("shut-down"))

    def remount(self) -> None:
        with self._mount_lock:
            self._local.run(self._command("remount"))
            self._attach()
            self.has_failed = False

    def fill(self, seconds: int) -> None:
        """Keeps allocating every free block, also across a power cut. The blocks are not written, so the image stays sparse."""
        filler = self.path / f"filler-{threading.get_ident()}"
        deadline = time.monotonic() + seconds
        has_refused_writes = False
        while time.monotonic() < deadline:
            with self._mount_lock:
                with suppress(OSError):
                    allocate_free_blocks(filler)
                has_refused_writes |= self.has_failed or os.statvfs(self.path).f_bavail == 0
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
