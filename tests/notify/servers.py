"""Runs aiosmtpd, ntfy and Synapse in the current directory (`serve`), or prints what their users have received (`read`)."""

import email
import email.policy
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from importlib import import_module
from pathlib import Path
from typing import Any

HOST = "192.168.77.254"
NTFY = f"{HOST}:8443"
SYNAPSE = f"{HOST}:8448"
MATRIX_API = f"{SYNAPSE}/_matrix/client/v3"
PASSWORD, ENCODED_PASSWORD = "pass/word", "pass%2Fword"


def request(url: str, token: str = "", body: object = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="tls.crt"))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)
    with opener.open(urllib.request.Request(f"https://{url}", data, headers), timeout=60) as response:
        return str(response.read().decode())


def start(command: list[str], health_url: str) -> None:
    process = subprocess.Popen(command)
    while process.poll() is None:
        try:
            request(health_url)
        except OSError:
            time.sleep(0.5)
        else:
            return
    sys.exit(f"{command} has exited")


def start_smtp() -> list[str]:
    # These are installed only by `make test-notify`, so the linters cannot import them.
    controller, handlers, smtp = (import_module(f"aiosmtpd.{name}") for name in ("controller", "handlers", "smtp"))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain("tls.crt", "tls.key")

    def authenticate(*arguments: object) -> object:
        return smtp.AuthResult(success=arguments[-1] == (b"me@example.org", PASSWORD.encode()), handled=False)

    login = {"authenticator": authenticate, "auth_required": True}
    ports: dict[int, dict[str, Any]] = {
        25: {},
        465: {**login, "ssl_context": tls, "auth_require_tls": False, "auth_exclude_mechanism": ["PLAIN"]},
        587: {**login, "tls_context": tls, "require_starttls": True},
    }
    for port, options in ports.items():
        controller.Controller(handlers.Mailbox("mail"), HOST, port, server_hostname="lab", ready_timeout=60, **options).start()
    server = f"{HOST}?from=me@example.org&to=a@example.org&to=b+c@example.org"
    return [f"plain+smtp://{server}"] + [f"{scheme}://me@example.org:{ENCODED_PASSWORD}@{server}" for scheme in ("smtp", "smtps")]


def start_ntfy() -> list[str]:
    os.environ.update(NTFY_AUTH_FILE="ntfy.db", NTFY_AUTH_DEFAULT_ACCESS="read-only", NTFY_PASSWORD=PASSWORD)
    options = [f"--listen-https={NTFY}", "--key-file=tls.key", "--cert-file=tls.crt", "--visitor-request-limit-burst=10000"]
    start(["ntfy", "serve", *options], f"{NTFY}/v1/health")
    subprocess.run(["ntfy", "user", "add", "--role=admin", "me"], check=True)
    output = subprocess.check_output(["ntfy", "token", "add", "me"], text=True, stderr=subprocess.STDOUT)
    return [f"ntfy+https://{user}@{NTFY}/alerts" for user in (f"me:{ENCODED_PASSWORD}", re.findall(r"tk_\w+", output)[0])]


def start_synapse() -> list[str]:
    listener = {"port": 8448, "bind_addresses": [HOST], "type": "http", "tls": True, "resources": [{"names": ["client"]}]}
    config = {
        "server_name": "lab.test",
        "listeners": [listener],
        "tls_certificate_path": "tls.crt",
        "tls_private_key_path": "tls.key",
        "database": {"name": "sqlite3", "args": {"database": "synapse.db"}},
        "report_stats": False,
        "trusted_key_servers": [],
        "federation_domain_whitelist": [],
        "enable_registration": True,
        "enable_registration_without_verification": True,
        "log_config": "synapse-log.yaml",
    }
    Path("synapse.yaml").write_text(json.dumps(config))
    Path("synapse-log.yaml").write_text(json.dumps({"version": 1, "root": {"level": "ERROR"}}))
    command = [sys.executable, "-m", "synapse.app.homeserver", "--config-path=synapse.yaml"]
    subprocess.run([*command, "--generate-keys"], check=True)
    start(command, f"{SYNAPSE}/health")
    accounts = ({"username": name, "password": PASSWORD, "auth": {"type": "m.login.dummy"}} for name in ("alice", "bot"))
    alice, bot = (json.loads(request(f"{MATRIX_API}/register", body=account))["access_token"] for account in accounts)
    # This preset lets the bot mention the whole room.
    options = {"room_alias_name": "ops", "invite": ["@bot:lab.test"], "preset": "trusted_private_chat"}
    room = json.loads(request(f"{MATRIX_API}/createRoom", alice, options))["room_id"]
    Path("alice.token").write_text(alice)
    return [f"matrix+https://{bot}@{SYNAPSE}/{name}" for name in ("#ops:lab.test", room)]


def read_messages() -> list[str]:
    texts = []
    for path in Path("mail/new").iterdir():
        mail = email.message_from_bytes(path.read_bytes(), policy=email.policy.strict)
        assert mail["X-RcptTo"] == mail["To"] == "a@example.org, b+c@example.org", mail
        assert mail.get_content_type() == "text/plain" and mail["Date"].datetime and "Bcc" not in mail, mail
        texts.append(f"{mail['Subject']}\n{mail.get_content()}")
    for event in map(json.loads, request(f"{NTFY}/alerts/json?poll=1").splitlines()):
        assert "attachment" not in event and "content_type" not in event, event
        texts.append(f"{event['title']}\n{event['message']}")
    for item in json.loads(request(f"{MATRIX_API}/notifications", Path("alice.token").read_text()))["notifications"]:
        content = item["event"]["content"]
        assert {"set_tweak": "highlight"} not in item["actions"] and "format" not in content, item
        texts.append(content["body"])
    return texts


if sys.argv[1] == "serve":
    Path("urls.new").write_text("\n".join(start_smtp() + start_ntfy() + start_synapse()))
    Path("urls.new").rename("urls")
    signal.pause()
else:
    print(json.dumps(read_messages()))
