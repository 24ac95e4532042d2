"""The network that ../soak.rs has built, and its faults. This process runs on the lab's Internet."""

import json
import os
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .applications import GITEA
from .machine import Machine, Node
from .processes import Namespaces, pids, read, require, retry
from .schedule import HOMES
from .settings import Settings

# The lab has its own DNS root and provider, and no route to the real ones.
SITE = "forge.dedyn.io"
NAMESPACE = GITEA
CLUSTER_TESTS = Path(__file__).resolve().parent.parent
WEBHOOK = ("11.0.20.1", 8080)
# The DNS server and the provider; see ../ingress/services.rs.
SERVICES = "11.0.20.2"
# The third home is behind CGNAT.
PUBLIC_HOMES = HOMES[:2]
# miniupnpd's rules match any destination, and the provider's ARP cache keeps a previous address.
DROP_PREVIOUS_ADDRESSES = """table ip previous { chain prerouting {
    type filter hook prerouting priority -300; iifname wan0 fib daddr type != local drop; }; }
"""


def anchor(home: str) -> str:
    return f"{home}.dedyn.io"


def read_description() -> dict:
    """See ../python_lab.rs."""
    is_inside = "HEPTO_LAB" in os.environ and os.path.realpath("/proc/self") == f"/proc/{os.getpid()}"
    require(is_inside, "this command runs only inside the lab; use its make target")
    return json.loads(Path(os.environ["HEPTO_LAB"], "lab.json").read_text())


class Lab:
    def __init__(self, settings: Settings) -> None:
        description = read_description()
        self.settings, self.directory = settings, Path(os.environ["HEPTO_LAB"])
        self.cluster: str = description["cluster"]
        self.program: str = description["program"]
        self.acme_flags = " ".join(description["acme_flags"])
        self.dns_token_file: str = description["dns_token_file"]
        self.internet, self.visitor = Namespaces(os.getpid()), Namespaces(description["visitor"])
        self.routers = dict(zip(HOMES, map(Namespaces, description["routers"]), strict=True))
        self.machines = {
            home: Machine(home, pid, Path(directory), self.cluster, settings.output)
            for home, pid, directory in zip(HOMES, description["machines"], description["directories"], strict=True)
        }
        # A home occurs once for each fault that separates it from the others.
        self._disconnected: list[str] = []
        self._address_lock = threading.Lock()

    def nodes(self) -> list[Node]:
        return [node for machine in self.machines.values() for node in machine.nodes()]

    def online_nodes(self) -> list[Node]:
        return [node for node in self.nodes() if node.machine.is_on and node.machine.home not in self._disconnected]

    def is_in_service(self, name: str) -> bool:
        return any(node.name == name and not node.machine.storage.has_failed for node in self.online_nodes())

    def master(self, other_than: Node | None = None) -> Node:
        masters = [node for node in self.online_nodes() if node.is_master() and node != other_than]
        require(masters, "no master is online")
        return min(masters, key=lambda master: master.machine.storage.has_failed)

    def apply(self, manifest: str, namespace: str = NAMESPACE) -> None:
        retry(lambda: self.master().kubectl(f"-n {namespace} apply --validate=false -f -", manifest))

    @contextmanager
    def disconnect(self, home: str, keep_internet: bool) -> Iterator[None]:
        """Silently drops a home's packets: all, or only those of the other homes."""
        link, table = f"isp{HOMES.index(home) + 1}", f"inet outage_{uuid.uuid4().hex}"
        peers = "{ isp1, isp2, isp3 }" if keep_internet else f"!= {link}"
        chains = {"forward": f"iifname {link} oifname {peers} drop; oifname {link} iifname {peers} drop"}
        if not keep_internet:
            chains["input"] = f"iifname {link} meta l4proto tcp drop"
        rules = "".join(f"chain {hook} {{ type filter hook {hook} priority -1; {rule}; }}\n" for hook, rule in chains.items())
        self.internet.run("nft -f -", f"table {table} {{\n{rules}}}\n")
        self._disconnected.append(home)
        try:
            yield
        finally:
            self.internet.run(f"nft delete table {table}")
            self._disconnected.remove(home)

    def change_address(self, home: str) -> None:
        with self._address_lock:
            subnet, host = self._public_address(home).rsplit(".", 1)
            self.routers[home].run(
                f"nft -f -; ip -4 address flush dev wan0; ip address add {subnet}.{(int(host) - 1) % 250 + 2}/24 dev wan0\n"
                f"ip route replace default via {subnet}.1",
                DROP_PREVIOUS_ADDRESSES,
            )
        self.update_anchor(home)

    def remove_port_forwards(self, home: str) -> None:
        """The fix of W-PORT-CONFLICT: a destroyed node cannot withdraw its own."""
        self.routers[home].run("nft flush chain inet filter prerouting_miniupnpd; nft flush chain inet filter miniupnpd")

    def update_anchor(self, home: str) -> None:
        """Acts as the router's dynamic DNS client."""
        curl = (
            f'curl -qfsS4 -m 10 --resolve update.dedyn.io:443:{SERVICES} -H "Authorization: Token $(cat {self.dns_token_file})"'
        )
        retry(lambda: self.routers[home].run(f"{curl} 'https://update.dedyn.io/?hostname={anchor(home)}'"))

    def add_cname(self, host: str) -> None:
        """Points a host to the ingress. The lab's Knot takes updates only in its own network namespace."""
        knot = next(pid for pid in pids() if read(f"/proc/{pid}/comm") == "knotd\n")
        Namespaces(knot).run("knsupdate", f"server {SERVICES}\nzone .\nadd {host}. 60 CNAME {SITE}.\nsend\n")

    def _public_address(self, home: str) -> str:
        return self.routers[home].run("ip -4 -brief address show wan0").split()[-1].split("/")[0]
