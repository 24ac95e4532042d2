"""A small website with two claims, and custom kinds such as operators install."""

import json
import re
from collections.abc import Callable, Sequence

CLAIMS = ("data", "files")
LOG = "log"
PORT = 8080
# On an empty volume it creates other random files, so lost data cannot pass the verification.
SCRIPT = f"""trap exit TERM
[ -e /data/database ] || head -c 1000000 /dev/urandom >/data/database
for number in 0 1 2 3 4 5 6 7 8 9; do [ -e /files/$number ] || head -c 100000 /dev/urandom >/files/$number; done
date >>/data/{LOG}
httpd -p {PORT} -h /files
while :; do sleep 60 & wait $!; date >>/data/{LOG}; done"""
# What that script creates.
DATA_BYTES = 2_000_000
LABELS = {"app": "site"}
SELECTOR = "app=site"


def host(namespace: str) -> str:
    return f"{namespace}.example.org"


def busybox_image(kubectl: Callable[[str], str]) -> str:
    """k3s's archives include the provisioner's BusyBox."""
    config = json.loads(kubectl("-n kube-system get configmap local-path-config -o json"))
    return re.findall(r'image: "?([^"\s]+)', config["data"]["helperPod.yaml"])[0]


def manifest(api_version: str, kind: str, namespace: str, name: str = "site", **fields: object) -> dict:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace, "name": name}, **fields}


def custom_kind(number: int) -> dict:
    group = f"operator{number // 10}.example.org"
    plural = f"kind{number}s"
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": f"Kind{number}", "plural": plural},
            "versions": [version],
        },
    }


def claim(namespace: str, name: str, node: str) -> dict:
    """It is provisioned on `node` without waiting for a pod."""
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "local-path", "resources": {"requests": {"storage": "100Mi"}}}
    result = manifest("v1", "PersistentVolumeClaim", namespace, name, spec=spec)
    result["metadata"]["annotations"] = {"volume.kubernetes.io/selected-node": node}
    return result


def prerequisites(namespace: str, node: str, claims: Sequence[str] = CLAIMS) -> list[dict]:
    """Returns all objects but the Deployment. Backups are disabled, so that the first one is not empty."""
    metadata = {"name": namespace, "labels": LABELS, "annotations": {"hepto-node/backup": "false"}}
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "site", "port": {"number": PORT}}}}
    rule = {"host": host(namespace), "http": {"paths": [path]}}
    return [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata},
        *(claim(namespace, name, node) for name in claims),
        manifest("v1", "ConfigMap", namespace, data={"TITLE": namespace}),
        manifest("v1", "Secret", namespace, stringData={"PASSWORD": "test-password"}),
        manifest("v1", "Service", namespace, spec={"selector": LABELS, "ports": [{"port": PORT}]}),
        manifest("networking.k8s.io/v1", "Ingress", namespace, spec={"rules": [rule]}),
    ]


def deployment(namespace: str, image: str, replicas: int, script: str = SCRIPT, claims: Sequence[str] = CLAIMS) -> dict:
    container = {
        "name": "site",
        "image": image,
        "command": ["sh", "-ec", script],
        "envFrom": [{"configMapRef": {"name": "site"}}, {"secretRef": {"name": "site"}}],
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}},
        "startupProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1, "failureThreshold": 300},
        "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in claims],
    }
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    template = {"metadata": {"labels": LABELS}, "spec": {"containers": [container], "volumes": volumes}}
    spec = {"replicas": replicas, "strategy": {"type": "Recreate"}, "selector": {"matchLabels": LABELS}, "template": template}
    return manifest("apps/v1", "Deployment", namespace, spec=spec)
