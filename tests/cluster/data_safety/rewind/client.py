"""A Matrix client for Synapse's pod: `register`, `upload KEY`, or `claim`, which prints the one-time key that it gets, if any."""

import json
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

SESSION = Path("/data/session.json")


def post(path: str, body: dict[str, Any], token: str | None = None) -> dict[str, Any]:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"http://127.0.0.1:8008/_matrix/client/v3/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return dict(json.load(response))


def register() -> None:
    options = ["--config=/config/homeserver.yaml", "--user=alice", "--password=secret", "--no-admin"]
    subprocess.run([sys.executable, "-m", "synapse._scripts.register_new_matrix_user", *options], check=True)
    login = {"type": "m.login.password", "identifier": {"type": "m.id.user", "user": "alice"}, "password": "secret"}
    SESSION.write_text(json.dumps(post("login", login)))


def upload(key: str) -> None:
    session = json.loads(SESSION.read_text())
    post("keys/upload", {"one_time_keys": {f"curve25519:{key}": key}}, session["access_token"])


def claim() -> None:
    session = json.loads(SESSION.read_text())
    query = {session["user_id"]: {session["device_id"]: "curve25519"}}
    response = post("keys/claim", {"one_time_keys": query}, session["access_token"])
    for keys in response["one_time_keys"].get(session["user_id"], {}).values():
        print(*keys.values())


match sys.argv[1:]:
    case ["register"]:
        register()
    case ["upload", name]:
        upload(name)
    case ["claim"]:
        claim()
    case _:
        sys.exit(__doc__)
