"""Changes `volume` and `outside` in every way that Linux offers: writer.py DIRECTORY SEED.

Each input line is a number of random operations, `register`, or a shell command.
The response is one line that names what was done.
"""

import ctypes
import errno
import fcntl
import mmap
import os
import random
import shutil
import struct
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(sys.argv[1])
RANDOM = random.Random(int(sys.argv[2]))
PAGE = mmap.PAGESIZE
FICLONE = 0x40049409
PUNCH_HOLE = 3
AIO_CALLS = {"x86_64": (206, 207, 209, 208), "aarch64": (0, 1, 2, 4)}
IO_SETUP, IO_DESTROY, IO_SUBMIT, IO_GETEVENTS = AIO_CALLS[os.uname().machine]
URING_SETUP, URING_ENTER, URING_REGISTER = 425, 426, 427
# A random operation may not suit its arguments or the file system.
EXPECTED = (errno.EEXIST, errno.EINVAL, errno.EISDIR, errno.ENOTDIR, errno.ENOTEMPTY, errno.EOPNOTSUPP)
LIBC = ctypes.CDLL(None, use_errno=True)


def call(name: str, *arguments: int) -> int:
    """Call a function of the C library."""
    function = LIBC[name]
    function.restype = ctypes.c_long if name in ("mmap", "syscall") else ctypes.c_int
    result: int = function(*map(ctypes.c_long, arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def map_page(descriptor: int, offset: int = 0) -> int:
    """Map a page. Python's own mappings would keep a descriptor open."""
    flags = mmap.MAP_SHARED | (mmap.MAP_ANONYMOUS if descriptor < 0 else 0)
    return call("mmap", 0, PAGE, mmap.PROT_READ | mmap.PROT_WRITE, flags, descriptor, offset)


def buffer(data: bytes) -> int:
    """Return the address of a new page with this data."""
    address = map_page(-1)
    ctypes.memmove(address, data, len(data))
    return address


def noise() -> bytes:
    """Return a page of new content."""
    return RANDOM.randbytes(PAGE)


def entries() -> list[Path]:
    """List the volume, or sometimes the directory beside it."""
    top = ROOT / RANDOM.choice(["volume", "volume", "volume", "outside"])
    return [top, *sorted(top.rglob("*"))]


def new_name() -> Path:
    """Choose an unused name, preferably one that was used before."""
    directory = RANDOM.choice([path for path in entries() if path.is_dir()])
    names = (directory / str(number) for number in range(sys.maxsize))
    return next(name for name in names if not os.path.lexists(name))


def create() -> Path:
    """Create a file."""
    path = new_name()
    path.write_bytes(noise())
    return path


def file() -> Path:
    """Choose a regular file. None is shorter than a page."""
    return RANDOM.choice([path for path in entries() if path.is_file()] or [create()])


def entry() -> Path:
    """Choose an entry of any type."""
    return RANDOM.choice(entries()[1:] or [create()])


def file_or_directory() -> Path:
    """Choose an entry that can have attributes."""
    return RANDOM.choice([path for path in entries() if path.is_dir() or path.is_file()])


def with_file(action: Callable[[int], object], flags: int = os.O_RDWR) -> None:
    """Open a file, use it, and close it."""
    descriptor = os.open(file(), flags)
    try:
        action(descriptor)
    finally:
        os.close(descriptor)


descriptors: list[int] = []
mappings: list[int] = []
read_only_mappings: list[int] = []


def held() -> int:
    """Choose a descriptor that stays open."""
    if len(descriptors) < 2:
        descriptors.append(os.open(file(), os.O_RDWR))
    return RANDOM.choice(descriptors)


def write_new_mapping() -> None:
    """Write through a new mapping that has no descriptor."""
    with_file(lambda descriptor: mappings.append(map_page(descriptor)))
    ctypes.memmove(mappings[-1], noise(), PAGE)


def write_and_unmap() -> None:
    """Leave nothing but the event of the close."""
    write_new_mapping()
    call("munmap", mappings.pop(), PAGE)


def write_and_protect() -> None:
    """Leave a mapping that is no longer writable."""
    write_new_mapping()
    read_only_mappings.append(mappings.pop())
    call("mprotect", read_only_mappings[-1], PAGE, mmap.PROT_READ)


def release() -> None:
    """Close and unmap all files."""
    while descriptors:
        os.close(descriptors.pop())
    while mappings or read_only_mappings:
        call("munmap", (mappings or read_only_mappings).pop(), PAGE)


def write_aio(descriptor: int) -> None:
    """Submit an IOCB_CMD_PWRITE, and wait for it."""
    aio_context = ctypes.c_long()
    call("syscall", IO_SETUP, 1, ctypes.addressof(aio_context))
    request = buffer(struct.pack("16xHhIQQ", 1, 0, descriptor, buffer(noise()), PAGE))
    call("syscall", IO_SUBMIT, aio_context.value, 1, buffer(struct.pack("P", request)))
    event = buffer(b"")
    call("syscall", IO_GETEVENTS, aio_context.value, 1, 1, event, 0)
    assert ctypes.c_long.from_address(event + 16).value == PAGE
    # Until this returns, a kernel thread may hold the file, which would delay the event of its close.
    call("syscall", IO_DESTROY, aio_context.value)


class Ring:
    """An io_uring with one entry."""

    def __init__(self) -> None:
        """Create and map it."""
        parameters = buffer(b"")
        self.descriptor = call("syscall", URING_SETUP, 1, parameters)
        queues = map_page(self.descriptor)
        self.entry = map_page(self.descriptor, 0x10000000)
        tail, head = struct.unpack("44xI32xI", ctypes.string_at(parameters, 84))
        self.submitted = ctypes.c_uint32.from_address(queues + tail)
        self.consumed = ctypes.c_uint32.from_address(queues + head)

    def write(self, descriptor: int) -> None:
        """Submit an IORING_OP_WRITE, and wait for it."""
        data = noise()
        request = struct.pack("B3xiQQI", 23, descriptor, 0, buffer(data), PAGE)
        ctypes.memmove(self.entry, request, len(request))
        self.submitted.value += 1
        call("syscall", URING_ENTER, self.descriptor, 1, 1, 1, 0, 0)
        self.consumed.value += 1
        assert os.pread(descriptor, PAGE, 0) == data

    def register(self, descriptor: int) -> None:
        """Call IORING_REGISTER_FILES."""
        call("syscall", URING_REGISTER, self.descriptor, 2, buffer(struct.pack("i", descriptor)), 1)


def splice() -> None:
    """Write from a pipe."""
    source, sink = os.pipe()
    os.write(sink, noise())
    call("splice", source, 0, held(), 0, PAGE, 0)
    os.close(source)
    os.close(sink)


def link_temporary() -> None:
    """Give a name to an O_TMPFILE."""
    descriptors.append(os.open(ROOT, os.O_TMPFILE | os.O_RDWR))
    os.write(descriptors[-1], noise())
    source = buffer(b"/proc/self/fd/%d" % descriptors[-1])
    call("linkat", 0, source, 0, buffer(bytes(new_name())), 0x400)


def remove() -> Path:
    """Delete a file or a tree."""
    path = entry()
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()
    return path


def create_tree(path: Path) -> None:
    """Create two levels of directories with a file in each."""
    for directory in (path, path / "0"):
        directory.mkdir()
        (directory / "1").write_bytes(noise())


def change_while_away() -> None:
    """Move a directory out of the volume, change a file in it, and move it back."""
    path = file()
    if path.parent.parent == ROOT:
        return
    away = path.parent.rename(ROOT / "away")
    (away / path.name).write_bytes(noise())
    away.rename(path.parent)


def write_with_old_mtime() -> None:
    """Write with or without an event, so that only the ctime shows it."""
    descriptor = held()
    status = os.fstat(descriptor)
    if RANDOM.randrange(2):
        write_aio(descriptor)
    else:
        os.pwrite(descriptor, noise(), 0)
    os.utime(descriptor, ns=(status.st_atime_ns, status.st_mtime_ns))


RING = Ring()
OPERATIONS: dict[str, Callable[[], object]] = {
    "aio": lambda: write_aio(held()),
    "aio-direct": lambda: with_file(write_aio, os.O_RDWR | os.O_DIRECT),
    "append": lambda: with_file(lambda sink: os.write(sink, b"x"), os.O_RDWR | os.O_APPEND),
    "away": change_while_away,
    "chmod": lambda: file_or_directory().chmod(RANDOM.randrange(0o1000)),
    "chown": lambda: os.lchown(entry(), RANDOM.randrange(1000), 0),
    "copy_file_range": lambda: with_file(lambda source: os.copy_file_range(source, held(), PAGE)),
    "create": create,
    "direct": lambda: with_file(lambda sink: call("write", sink, buffer(noise()), PAGE), os.O_RDWR | os.O_DIRECT),
    "exchange": lambda: call("renameat2", 0, buffer(bytes(entry())), 0, buffer(bytes(entry())), 2),
    "fallocate": lambda: call("fallocate", held(), PUNCH_HOLE, 0, PAGE),
    "fifo": lambda: os.mkfifo(new_name()),
    "io_uring": lambda: RING.write(held()),
    "link": lambda: os.link(file(), new_name()),
    "mkdir": lambda: create_tree(new_name()),
    "mmap": write_new_mapping,
    "mmap-again": lambda: [ctypes.memmove(address, noise(), PAGE) for address in mappings],
    "mprotect": write_and_protect,
    "munmap": write_and_unmap,
    "old-mtime": write_with_old_mtime,
    "recreate": lambda: create_tree(remove()),
    "reflink": lambda: with_file(lambda source: fcntl.ioctl(held(), FICLONE, source)),
    "release": release,
    "remove": remove,
    "rename": lambda: entry().rename(new_name()),
    "replace": lambda: entry().rename(entry()),
    "sendfile": lambda: with_file(lambda source: os.sendfile(held(), source, 0, PAGE)),
    "splice": splice,
    "symlink": lambda: new_name().symlink_to(f"missing-{RANDOM.random()}"),
    "tmpfile": link_temporary,
    "truncate": lambda: os.truncate(file(), RANDOM.randrange(PAGE, 2 * PAGE)),
    "utime": lambda: os.utime(file_or_directory(), (0, RANDOM.randrange(1 << 30))),
    "write": lambda: os.pwrite(held(), noise(), 0),
    "xattr": lambda: os.setxattr(file_or_directory(), "trusted.test", RANDOM.randbytes(8)),
}
pending: list[str] = []


def step() -> str:
    """Run the next of all operations, which are shuffled, and return its name."""
    if not pending:
        pending.extend(RANDOM.sample(list(OPERATIONS), len(OPERATIONS)))
    name = pending.pop()
    try:
        OPERATIONS[name]()
    except OSError as error:
        if error.errno not in EXPECTED:
            raise
        return f"{name}(failed)"
    return name


def main() -> None:
    """Serve the requests."""
    for line in map(str.strip, sys.stdin):
        if line.isdigit():
            print(*(step() for _ in range(int(line))), flush=True)
            continue
        if line == "register":
            with_file(RING.register)
        else:
            subprocess.run(["sh", "-ec", line], check=True, stdout=subprocess.DEVNULL)
        print(line, flush=True)


if __name__ == "__main__":
    main()
