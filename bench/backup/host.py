"""The benchmark's own file systems and cgroups. With them it gets a cold cache without dropping the machine's."""

import ctypes
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

IMAGE_BYTES = 10 << 30
INODES = 1_200_000
CLONE_NEWNS = 0x20000
CGROUPS = Path("/sys/fs/cgroup")


def enter_mount_namespace() -> None:
    """Otherwise a container that starts meanwhile would keep our file systems mounted, and their caches warm."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise SystemExit(f"cannot create a mount namespace: {os.strerror(ctypes.get_errno())}")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)


def mount(path: Path, options: str = "defaults") -> None:
    """Direct I/O keeps the image out of the page cache."""
    attach = ["losetup", "--find", "--show", "--nooverlap", "--direct-io=on", f"{path}.img"]
    device = subprocess.check_output(attach, text=True).strip()
    try:
        subprocess.run(["mount", "-o", options, device, path], check=True)
    finally:
        # This takes effect at the unmount.
        subprocess.run(["losetup", "--detach", device], check=True)


def remount(path: Path) -> None:
    subprocess.run(["umount", path], check=True)
    mount(path)


def sync(path: Path) -> None:
    subprocess.run(["sync", "--file-system", path], check=True)


@contextmanager
def ext4(path: Path, *, keep: bool = False) -> Iterator[Path]:
    """Mounts the image beside `path`, which is created if it is missing."""
    image = Path(f"{path}.img")
    if not image.exists():
        image.touch()
        os.truncate(image, IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-N", str(INODES), "-E", "lazy_itable_init=0", image], check=True)
    path.mkdir(exist_ok=True)
    mount(path)
    try:
        yield path
    finally:
        subprocess.run(["umount", path], check=True)
        if not keep:
            image.unlink()


def evict(directory: Path) -> None:
    """Drops the files' content from the page cache, which would hold a small data set but not a large one."""
    sync(directory)
    for path in directory.rglob("*"):
        if path.is_file():
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def evict_metadata(path: Path) -> None:
    """Drops the dentries and blocks of the file system at `path`. Only an unmount would drop its inode cache too."""
    device, mount_point = subprocess.check_output(["findmnt", "-no", "SOURCE,TARGET", "-T", path], text=True).split(maxsplit=1)
    subprocess.run(["mount", "-o", "remount", mount_point.strip()], check=True)
    subprocess.run(["blockdev", "--flushbufs", device], check=True)


def in_cgroup(cgroup: Path, command: list[str]) -> list[str]:
    return ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(cgroup), *command]


def thaw(cgroup: Path) -> None:
    for name, value in (("freezer.state", "THAWED"), ("cgroup.freeze", "0")):
        if (cgroup / name).exists():
            (cgroup / name).write_text(value)


@contextmanager
def temporary_cgroup() -> Iterator[Path]:
    version1 = CGROUPS / "freezer"
    cgroup = (version1 if version1.exists() else CGROUPS) / f"hepto-bench-{os.getpid()}"
    cgroup.mkdir()
    try:
        yield cgroup
    finally:
        while (cgroup / "cgroup.procs").read_text():
            time.sleep(0.1)
        cgroup.rmdir()
