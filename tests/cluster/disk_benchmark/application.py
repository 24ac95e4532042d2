"""Gitea with its files in a bulk claim, and PostgreSQL with the tables of pgbench beside Gitea's."""

import base64
import json
import math
import os
import shlex
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path

from benchmark.cluster import network_namespace, sandbox_root
from soak.lab import CLUSTER_TESTS, NAMESPACE
from soak.processes import require, retry

from .homes import Homes
from .settings import MB

GITEA = "deployment/gitea"
DATABASE = "gitea-postgresql-0"
CLAIMS = {GITEA: "gitea-shared-storage", DATABASE: f"data-{DATABASE}"}
REPOSITORY = "/data/git/gitea-repositories/tester/files.git"
COMMAND_TIMEOUT = 7200
# A unit of pgbench's scale takes a little more.
MB_PER_SCALE = 15.6
VALUES = {
    "gitea": {"admin": {"username": "tester", "password": "test-password"}},
    "persistence": {"storageClass": "bulk"},
    # PostgreSQL's defaults, except that the initial load bypasses the WAL.
    "postgresql": {"walSegmentMiB": 16, "options": "-c wal_level=minimal -c max_wal_senders=0"},
}
CONNECTION = "export PGHOST=/tmp PGUSER=gitea PGDATABASE=gitea PGPASSWORD=$POSTGRES_PASSWORD"
IMPORT_FILES = r"""{{
    printf 'commit refs/heads/files\ncommitter tester <tester@example.org> 0 +0000\ndata 0\n'
    for ((file = 0; file < {count}; file++)); do
        printf 'M 644 inline %s\ndata {size}\n' $file
        head -c {size} /dev/urandom
    done
}} | git -C {repository} -c core.compression=0 fast-import --quiet --force --big-file-threshold=1 --max-pack-size=200m"""
# Each transaction of pgbench adds the same amount to four tables.
BALANCES = """SELECT sum(abalance) FROM pgbench_accounts UNION SELECT sum(tbalance) FROM pgbench_tellers
    UNION SELECT sum(bbalance) FROM pgbench_branches UNION SELECT sum(delta) FROM pgbench_history"""


class Application:
    def __init__(self, homes: Homes) -> None:
        self.homes = homes
        self.master = homes.master
        self.settings = homes.settings

    def kubectl(self, arguments: str, stdin: str = "") -> str:
        return self.master.machine.run(f"{self.master.command('kubectl')} -n {NAMESPACE} {arguments}", stdin, COMMAND_TIMEOUT)

    def execute(self, pod: str, script: str) -> str:
        return self.kubectl(f"exec {pod} -- bash -eo pipefail -c {shlex.quote(f'{CONNECTION}; {script}')}").strip()

    def query(self, statement: str) -> str:
        return self.execute(DATABASE, f"psql -Atc {shlex.quote(statement)}")

    @cached_property
    def _address(self) -> str:
        return self.kubectl("get service site -o jsonpath={.spec.clusterIP}").strip()

    def request(self, path: str, body: object = None, timeout: int = 300) -> str:
        """Calls Gitea's API from the master, through a Service."""
        host = f"[{self._address}]" if ":" in self._address else self._address
        options = "-u tester:test-password -H 'Content-Type: application/json' --data @-" if body else ""
        curl = f"curl -qgfsS --connect-timeout 2 -m {timeout} {options} http://{host}:3000/api/v1/{path}"
        return self.master.machine.run(f"nsenter --net={network_namespace(self.master)} {curl}", json.dumps(body))

    def deploy(self) -> None:
        annotations = {"hepto-node/backup": "false", "hepto-node/backup-interval": "7d"}
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "annotations": annotations}}
        spec = {"selector": {"app.kubernetes.io/name": "gitea"}, "ports": [{"port": 3000}]}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "site"}, "spec": spec}
        helm = shlex.join([os.environ["HEPTO_HELM"], "template", "gitea", str(CLUSTER_TESTS / "survival/chart")])
        # The database's password is random, so a second call must not render the chart again.
        render = f"[ -s gitea.yaml ] || {helm} -n {NAMESPACE} --values - >gitea.yaml; cat gitea.yaml"
        chart = self.master.machine.run(render, json.dumps(VALUES))
        others = f"{self.master.name} {self.homes.successor.name}"
        for add_on in ("coredns", "local-path-provisioner"):
            self.master.kubectl(f"-n kube-system wait deployment/{add_on} --for condition=Available --timeout 4m")
        self.kubectl(f"cordon {others}")
        for manifest in (json.dumps(namespace), json.dumps(service), chart):
            self.kubectl("apply --validate=false -f -", manifest)
        self.kubectl(f"rollout status {GITEA} --timeout 10m")
        self.kubectl(f"uncordon {others}")
        retry(lambda: self.request("version"), interval=2)
        self.request("user/repos", {"name": "files", "default_branch": "main", "auto_init": True})

    def fill(self) -> None:
        scripts = {
            GITEA: IMPORT_FILES.format(count=self.settings.files_mb, size=MB, repository=REPOSITORY),
            DATABASE: f"pgbench --initialize --quiet --scale {math.ceil(self.settings.database_mb / MB_PER_SCALE)}",
        }
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.execute, scripts, scripts.values()))
        self.query("CHECKPOINT")

    def directory(self, pod: str) -> Path:
        """Returns a host path of the pod's /data on the first primary."""
        volume = self.kubectl(f"get pvc {CLAIMS[pod]} -o jsonpath={{.spec.volumeName}}")
        path = self.kubectl(f"get pv {volume} -o jsonpath={{.spec.local.path}}{{.spec.hostPath.path}}")
        return sandbox_root(self.homes.primary) / path.strip().lstrip("/")

    def database_bytes(self) -> int:
        return int(self.query("SELECT pg_database_size('gitea')"))

    def transactions(self) -> int:
        return int(self.query("SELECT count(*) FROM pgbench_history"))

    def start_load(self) -> None:
        """It runs until the power cut."""
        options = f"--no-vacuum --client 4 --rate {self.settings.transactions_per_second} --time 604800"
        self.execute(DATABASE, f"pgbench {options} </dev/null &>/tmp/pgbench.log &")

    def write_marker(self, marker: str) -> None:
        """Writes to both claims."""
        self.request(f"repos/tester/files/contents/{marker}", {"content": base64.b64encode(marker.encode()).decode()})
        self.request("repos/tester/files/issues", {"title": marker})

    def check_marker(self, marker: str) -> None:
        require(self.request(f"repos/tester/files/raw/{marker}", timeout=20) == marker, f"the file {marker} differs")
        require(marker in self.request("repos/tester/files/issues", timeout=20), f"the issue {marker} is missing")

    def check_database(self) -> None:
        self.execute(DATABASE, "pg_amcheck --install-missing --heapallindexed")

    def check_balances(self) -> None:
        sums = self.query(BALANCES).split()
        require(len(sums) == 1, f"the sums differ: {sums}")

    def check_repository(self) -> None:
        files = self.execute(GITEA, f"cd {REPOSITORY}; git fsck --full >&2; git ls-tree --name-only files").split()
        require(len(files) == self.settings.files_mb, f"only {len(files)} files are left")
