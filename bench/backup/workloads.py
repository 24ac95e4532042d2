"""The data that the backup benchmark copies: trees of files, an SQLite database and a PostgreSQL cluster."""

import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from host import in_cgroup

FILES = 20_000
VIDEOS = 10
VIDEO_BYTES = 100_000_001
MEAN_FILE_BYTES = 34_500
POOL_BYTES = 32 << 20


def create_files(root: Path) -> Path:
    """Creates files with log-normal sizes, 100 per directory. Half are text, and half are incompressible like media."""
    rng = random.Random(1)
    words = ["".join(rng.choices("etaoinshrdlucmfwyp", k=rng.randint(2, 10))) for _ in range(5000)]
    text = " ".join(rng.choices(words, [1 / rank for rank in range(1, len(words) + 1)], k=POOL_BYTES // 6)).encode()
    weights = [rng.lognormvariate(0, 1.5) for _ in range(FILES)]
    unit = MEAN_FILE_BYTES * len(weights) / sum(weights)
    for number, weight in enumerate(weights):
        size = min(int(weight * unit), len(text))
        start = rng.randint(0, len(text) - size)
        path = root / str(number // 10_000) / str(number // 100 % 100) / f"file-{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(text[start : start + size] if number % 2 else rng.randbytes(size))
    return root


def create_videos(root: Path) -> Path:
    """Creates large, incompressible files."""
    root.mkdir()
    for number in range(VIDEOS):
        (root / f"video-{number}").write_bytes(os.urandom(VIDEO_BYTES))
    return root


class Previews(NamedTuple):
    """Very small files, 100 per directory. No two are equal, so each needs an entry in the repository's index."""

    directory: Path
    files: int

    def path(self, number: int) -> Path:
        return self.directory / f"{number // 10_000}/{number // 100 % 100}/preview-{number}.jpg"

    def create(self) -> None:
        rng = random.Random(4)
        for number in range(self.files):
            if number % 100 == 0:
                self.path(number).parent.mkdir(parents=True, exist_ok=True)
            self.path(number).write_bytes(rng.randbytes(rng.randint(64, 512)))

    def change_ten(self) -> None:
        for number in random.sample(range(self.files), 10):
            self.path(number).write_bytes(os.urandom(300))


class Database(NamedTuple):
    """A directory with one table, and a command that runs SQL from its standard input."""

    name: str
    directory: Path
    client: list[str]
    rows: int
    # An SQL expression for 200 random hexadecimal digits.
    payload: str
    # A statement that writes the log into the table's files.
    checkpoint: str

    def execute(self, sql: str) -> None:
        subprocess.run(self.client, input=sql, text=True, check=True, stdout=subprocess.DEVNULL, cwd="/")

    def transaction(self, rng: random.Random) -> str:
        """Returns SQL that inserts one row and updates a random one."""
        update = f"UPDATE t SET payload = {self.payload} WHERE id = {rng.randint(1, self.rows)}"
        return f"BEGIN; INSERT INTO t (payload) VALUES ({self.payload}); {update}; COMMIT;\n"


def create_sqlite(directory: Path) -> Database:
    """Creates a database of about 200 MB."""
    directory.mkdir()
    client = ["sqlite3", "-bail", str(directory / "app.db")]
    database = Database("SQLite", directory, client, 930_000, "hex(randomblob(100))", "PRAGMA wal_checkpoint(TRUNCATE);")
    database.execute(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, payload TEXT);\n"
        f"INSERT INTO t (payload) SELECT {database.payload} FROM generate_series(1, {database.rows});\n"
        "PRAGMA journal_mode = WAL;\n"
    )
    return database


@contextmanager
def running_postgres(directory: Path, cgroup: Path) -> Iterator[Database]:
    """Runs a server with a table of about 200 MB in `cgroup`. It listens only on a socket beside `directory`."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
    sockets = directory.with_name("sockets")
    is_new = not directory.exists()
    for path in (directory, sockets):
        path.mkdir(mode=0o700, exist_ok=True)
        shutil.chown(path, "postgres")

    def as_postgres(program: str, *arguments: str) -> list[str]:
        return ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", str(programs / program), *arguments]

    def run(command: list[str]) -> None:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd="/", env={**os.environ, "LC_ALL": "C"})

    if is_new:
        run(as_postgres("initdb", "--no-sync", "--auth=trust", str(directory)))
    options = f"-c listen_addresses= -c unix_socket_directories={sockets} -c max_wal_size=80MB"
    run(in_cgroup(cgroup, as_postgres("pg_ctl", "start", "-D", str(directory), "-l", str(sockets / "log"), "-o", options)))
    try:
        client = [str(programs / "psql"), "-Xq", "-v", "ON_ERROR_STOP=1", "-h", str(sockets), "-U", "postgres"]
        payload = "left(" + " || ".join(["encode(sha512(random()::text::bytea), 'hex')"] * 2) + ", 200)"
        database = Database("PostgreSQL", directory, client, 760_000, payload, "CHECKPOINT;")
        if is_new:
            database.execute(
                "CREATE TABLE t (id serial PRIMARY KEY, payload text);\n"
                f"INSERT INTO t (payload) SELECT {payload} FROM generate_series(1, {database.rows});\n"
                "VACUUM (FREEZE, ANALYZE); CHECKPOINT;\n"
            )
        yield database
    finally:
        run(as_postgres("pg_ctl", "stop", "-D", str(directory), "-m", "fast"))
