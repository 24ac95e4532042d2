"""Runs Uptime Kuma in the current directory with one push monitor (`serve`), or prints the status of each heartbeat (`read`)."""

import os
import sqlite3
import subprocess
import sys
import time
import urllib.request
from contextlib import closing
from pathlib import Path

# scripts/test-notify.sh installs it.
PACKAGE = Path(__file__).resolve().parents[2] / "target/notify/kuma/node_modules/uptime-kuma"
HOST = "192.168.77.254"
PORT = 3001
TOKEN = "Zx4pushtoken"
DATA = Path("kuma").absolute()


def query(statement: str, *parameters: str) -> list[tuple[int]]:
    with closing(sqlite3.connect(DATA / "kuma.db", timeout=60, isolation_level=None)) as database:
        return database.execute(statement, parameters).fetchall()


def is_serving() -> bool:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        opener.open(f"http://{HOST}:{PORT}/api/entry-page", timeout=60).close()
    except OSError:
        return False
    return True


def serve() -> None:
    DATA.mkdir()
    (DATA / "db-config.json").write_text('{"type": "sqlite"}')
    environment = {**os.environ, "DATA_DIR": f"{DATA}/", "UPTIME_KUMA_HOST": HOST, "UPTIME_KUMA_PORT": str(PORT)}
    server = subprocess.Popen(["node", "server/server.js"], cwd=PACKAGE, env=environment)
    while not is_serving():
        if server.poll() is not None:
            sys.exit("Uptime Kuma has exited")
        time.sleep(0.5)
    # Only its web page can add a monitor otherwise.
    query("INSERT INTO monitor (name, type, push_token, interval) VALUES ('cluster', 'push', ?, 1200)", TOKEN)
    Path("urls.new").write_text(f"http://{HOST}:{PORT}/api/push/{TOKEN}?status=up&msg=OK&ping=")
    Path("urls.new").rename("urls")
    server.wait()


if sys.argv[1] == "serve":
    serve()
else:
    print(*(status for (status,) in query("SELECT status FROM heartbeat")))
