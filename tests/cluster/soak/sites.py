"""The applications beside Gitea: the small sites of ../application_benchmark, with site.sh to write to their volumes."""

import json
import re
import time
from pathlib import Path

from application_benchmark import manifests

from .lab import Lab
from .processes import SET_UP_TIMEOUT, require, retry
from .schedule import HOMES
from .visitor import REQUEST_TIMEOUT

BACKUP_INTERVAL = "2m"
CLAIMS = ("data",)
# The server's command line names its site, for the observer of writers.
SCRIPT = f"""trap exit TERM
mkdir -p /www/$TITLE/cgi-bin
printf %s "$CGI" >/www/$TITLE/cgi-bin/records
chmod +x /www/$TITLE/cgi-bin/records
DATA=/data /bin/httpd -f -p {manifests.PORT} -h /www/$TITLE &
wait $!"""


def render(namespace: str, node: str, image: str, annotations: dict[str, str]) -> list[dict]:
    objects = {item["kind"]: item for item in manifests.prerequisites(namespace, node, CLAIMS)}
    objects["Namespace"]["metadata"]["annotations"] = annotations
    objects["ConfigMap"]["data"]["CGI"] = Path(__file__).with_name("site.sh").read_text()
    objects["Ingress"]["metadata"]["annotations"] = {"kubernetes.io/tls-acme": "true"}
    objects["Ingress"]["spec"]["tls"] = [{"hosts": [manifests.host(namespace)], "secretName": "site-tls"}]
    return [*objects.values(), manifests.deployment(namespace, image, 1, SCRIPT, CLAIMS)]


def deploy_sites(lab: Lab) -> None:
    image = retry(lambda: manifests.busybox_image(lab.master().kubectl))
    for index, namespace in enumerate(lab.settings.sites):
        lab.add_cname(manifests.host(namespace))
        objects = render(namespace, HOMES[index % len(HOMES)], image, lab.settings.annotations(BACKUP_INTERVAL))
        lab.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}), namespace)
    wait = "wait deployment --all-namespaces --field-selector metadata.name=site --for condition=Available --timeout 4m"
    retry(lambda: lab.master().kubectl(wait), timeout=SET_UP_TIMEOUT)


class Site:
    """A new series of records on a site."""

    def __init__(self, lab: Lab, namespace: str) -> None:
        self.visitor = lab.visitor
        self.namespace = namespace
        self.series = int(time.time())
        self.url = f"https://{manifests.host(namespace)}/cgi-bin/records"
        # This waits for the certificate, and gives the first backup some data.
        retry(lambda: self.add(0), timeout=SET_UP_TIMEOUT)

    def add(self, number: int) -> None:
        self._request(f"--data '' '{self.url}?{self.series}-{number}'")

    def numbers(self) -> list[int]:
        """A record that is damaged, or belongs to another site, counts as missing."""
        numbers = re.findall(rf"^{self.namespace} {self.series}-(\d+)$", self._request(self.url), re.MULTILINE)
        return [int(number) for number in numbers]

    def _request(self, arguments: str) -> str:
        body = self.visitor.run(f"curl -qfsS4 --connect-timeout 10 {arguments}", timeout=REQUEST_TIMEOUT)
        require(body.endswith("\nend\n"), "the response is truncated")
        return body
