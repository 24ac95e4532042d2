"""Sets up the cluster and replaces destroyed machines, as the guides describe."""

import json
import os
import re
import shlex
from functools import partial
from pathlib import Path

from . import database, flux, sites
from .history import log
from .lab import CLUSTER_TESTS, NAMESPACE, PUBLIC_HOMES, SITE, WEBHOOK, Lab, anchor
from .machine import Machine, Node
from .processes import SET_UP_TIMEOUT, require, retry
from .schedule import HOMES

DISK_BYTES = 24 << 30


def set_up(lab: Lab) -> None:
    """After a failure, a second call continues with the failed step."""
    steps = [create_disks, create_nodes, promote_agents, wait_for_nodes, prepare_master, trust_charts, enable_ingress, deploy]
    if lab.settings.sites:
        steps.append(sites.deploy_sites)
    if lab.settings.cloudnative_pg:
        steps.append(database.deploy_database)
    for step in steps:
        marker = lab.directory / f"{step.__name__}.done"
        if not marker.exists():
            log(f"set-up: {step.__name__}")
            step(lab)
            marker.touch()


def create_disks(lab: Lab) -> None:
    for disk in (machine.storage for machine in lab.machines.values() if not machine.storage.path.is_mount()):
        if lab.settings.disks == "rotating":
            disk.create_rotating(DISK_BYTES, lab.settings.output, lab.directory / "no-delay")
        else:
            disk.create(DISK_BYTES)


def create_nodes(lab: Lab) -> None:
    for machine in lab.machines.values():
        machine.install(lab.settings.released or lab.program)
    first, *others = lab.machines.values()
    if not first.nodes():
        for home in PUBLIC_HOMES:
            lab.update_anchor(home)
        recipient = first.run("rm -f operator.key; hepto-node keys generate operator --out operator.key").split('"')[1]
        options = f"--name {first.home} --anchor {anchor(first.home)} --snapshot-recipient {recipient}"
        first.run(f"hepto-node create {lab.cluster} {options} {machine_options(first)}")
    start(Node(first, first.home))
    for machine in others:
        join(lab, Node(machine, machine.home))


def machine_options(machine: Machine) -> str:
    paths = f"--out {machine.directory}/etc --storage {machine.directory}/srv --k3s {shlex.quote(os.environ['HEPTO_K3S'])}"
    return f"--yes {paths} --backup-space 8G" + (" --ingress" if machine.home in PUBLIC_HOMES else "")


def join(lab: Lab, node: Node) -> None:
    if not node.config.exists():
        invitation = retry(lambda: lab.master().run(f"invite {node.name} 2>&1"))
        command = re.findall(r"^hepto-node join .*", invitation, re.MULTILINE)[0]
        retry(lambda: node.machine.run(f"{command} {machine_options(node.machine)}"))
    start(node)


def start(node: Node) -> None:
    node.replace_setting("anchors", f"anchors = {json.dumps([anchor(home) for home in PUBLIC_HOMES])}")
    node.install_images()
    node.start()
    node.machine.is_on = True


def promote_agents(lab: Lab) -> None:
    if lab.settings.masters == 1:
        return
    wait_for_nodes(lab)
    if lab.settings.released:
        promote_in_configs(lab)
    else:
        first, *others = lab.nodes()
        for node in others:
            if not node.is_master():
                retry(partial(node.run, "master accept --yes"))
        names = " ".join(node.name for node in others)
        retry(lambda: first.run(f"master promote {names} --yes --timeout 15m"), timeout=SET_UP_TIMEOUT)
    wait_for_label(lab, "node-role.kubernetes.io/etcd", len(HOMES))


def promote_in_configs(lab: Lab) -> None:
    """The earlier release has no `master promote`."""
    first = lab.master()
    key = Path(re.findall(r'^cluster_key_file = "(.*?)"', first.config.read_text(), re.MULTILINE)[0])
    for node in lab.nodes():
        node.replace_setting("masters?", f"masters = {json.dumps(HOMES)}")
        if not node.is_master():
            node.machine.run(f"cp -p {first.config.parent / key} {node.config.parent}")
            node.replace_setting("agent_key_file", f'cluster_key_file = "{node.config.parent / key.name}"')
    for node in lab.nodes():
        node.run("reload --timeout 10m")


def wait_for_label(lab: Lab, label: str, count: int) -> None:
    def check() -> None:
        names = lab.master().kubectl(f"get nodes -l {label} -o name").split()
        require(sum(f"node/{node.name}" in names for node in lab.nodes()) >= count, f"only {names} have {label}")

    retry(check, timeout=SET_UP_TIMEOUT)


def wait_for_nodes(lab: Lab) -> None:
    for node in lab.nodes():
        retry(partial(node.run, "wait --for ready --timeout 10m"), timeout=SET_UP_TIMEOUT)


def prepare_master(lab: Lab) -> None:
    """The lab has neither the charts of the earlier release nor the image of metrics-server."""
    if lab.settings.released:
        upgrade(lab, lab.master().machine)
    retry(lambda: lab.master().kubectl("-n kube-system scale deployment metrics-server --replicas 0"))


def upgrade(lab: Lab, machine: Machine) -> None:
    machine.install(lab.program)
    for node in machine.nodes():
        retry(partial(node.run, "reload --wait --timeout 10m"))


def trust_charts(lab: Lab) -> None:
    authority = json.dumps((lab.directory / "services/authority.crt").read_text())
    lab.apply((CLUSTER_TESTS / "ingress/chart-ca.yaml").read_text().replace("CERTIFICATE", authority))
    probe = "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {name: probe}\nspec: {chart: probe}"
    retry(lambda: lab.master().kubectl("create --dry-run=server -o yaml -f - | grep repoCA", probe))


def enable_ingress(lab: Lab) -> None:
    wait_for_label(lab, "hepto-node/ingress", len(PUBLIC_HOMES))
    options = f"--email admin@example.org --provider desec --token-file {lab.dns_token_file} {lab.acme_flags} --yes"
    retry(lambda: lab.master().run(f"ingress enable {SITE} {options}"), timeout=SET_UP_TIMEOUT)


def render_application(lab: Lab) -> str:
    annotations = lab.settings.annotations(backup_interval="1m")
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "annotations": annotations}}
    helm = shlex.join([os.environ.get("HEPTO_HELM", "helm"), "template", "gitea", str(CLUSTER_TESTS / "survival/chart")])
    values = "gitea.admin.username=tester,gitea.admin.password=test-password"
    # The database's password is random, so a second call must not render the chart again.
    chart = lab.visitor.run(f"[ -s gitea.yaml ] || {helm} -n {NAMESPACE} --set {values} >gitea.yaml; cat gitea.yaml")
    rule = f"--rule='{SITE}/*=gitea-http:3000,tls=site-tls' --annotation kubernetes.io/tls-acme=true"
    ingress = retry(lambda: lab.master().kubectl(f"-n {NAMESPACE} create ingress site {rule} --dry-run=client -o yaml"))
    # kubectl reads a stream that starts with a brace as JSON.
    return "".join(f"---\n{manifest}\n" for manifest in (json.dumps(namespace), chart, ingress))


def deploy(lab: Lab) -> None:
    def kubectl(arguments: str) -> str:
        return retry(lambda: lab.master().kubectl(f"-n {NAMESPACE} {arguments}"), timeout=SET_UP_TIMEOUT)

    # The earlier release does not keep an application's pods together.
    others = f"{HOMES[0]} {HOMES[2]}"
    kubectl(f"cordon {others}")
    manifests = render_application(lab)
    if lab.settings.flux:
        flux.deploy(lab, manifests)
    else:
        lab.apply(manifests)
    kubectl("rollout status deployment/gitea --timeout 4m")
    kubectl(f"uncordon {others}")


def run_on_master(lab: Lab, arguments: str) -> None:
    retry(lambda: lab.master().run(arguments))


def back_up(lab: Lab) -> None:
    for namespace in [NAMESPACE, *lab.settings.sites]:
        run_on_master(lab, f"volume backup {namespace}")


def enable_notifications(lab: Lab) -> None:
    """Makes every node a sender."""
    agents = ",".join(node.name for node in lab.nodes() if not node.is_master())
    if WEBHOOK[0] not in retry(lambda: lab.master().run("notify list")):
        retry(lambda: lab.master().run(f"notify add http://{WEBHOOK[0]}:{WEBHOOK[1]}/soak --senders '{agents}'"))
    elif agents:
        retry(lambda: lab.master().run(f"notify senders {agents}"))


def add_replacement(lab: Lab, node: Node) -> None:
    """Joins a new machine, and approves it as an ingress node and a sender. See docs/recover/lost-node.md."""
    join(lab, node)
    wait_for_nodes(lab)
    if node.machine.home in PUBLIC_HOMES:
        enable_ingress(lab)
    enable_notifications(lab)


def move_master(lab: Lab, lost: str, replacement: Node) -> None:
    """See docs/cluster/masters.md."""
    retry(lambda: replacement.run("master accept --yes"))
    command = f"master move {replacement.name} --from {lost} --yes --timeout 15m"
    retry(lambda: lab.master(other_than=replacement).run(command))


def revoke(lab: Lab, names: list[str]) -> None:
    """See docs/recover/lost-node.md."""
    for name in names:
        run_on_master(lab, f"node revoke {name} --yes")
    if names:
        run_on_master(lab, "keys rotate --yes")
