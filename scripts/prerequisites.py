#!/usr/bin/env python3
"""Provides the files that the suites with a real k3s need; see docs/development/cluster-tests.md.

prerequisites.py download [NAME...]       fill the cache with these prerequisites, or with those of make test-real
prerequisites.py download-suite SUITE     fill the cache with what one suite lacks
prerequisites.py resolve SUITE DIRECTORY  print the suite's variables as shell code; DIRECTORY gets links into the cache
"""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from download_cache import Build, Cache, CacheError, File, Image, ListedImages, Member, Source

ROOT = Path(__file__).resolve().parent.parent
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
# The build that has volume backups, but none of objects or images. The mixed-version scenarios depend on that.
RELEASED_COMMIT = "d45c194"

BASE = ["k3s", "k3s-images"]
SUITES = {
    "k3s": [
        *BASE,
        "argo",
        "cnpg",
        "flux",
        "gitea",
        "helm",
        "k3s-next",
        "kubectl",
        "release-build",
        "released",
        "synapse",
        "wordpress",
    ],
    "apps": [*BASE, "metallb"],
    "ingress": [*BASE, "charts", "ingress-images", "wordpress"],
    "conformance": [*BASE, "conformance", "conformance-images"],
    "soak": [*BASE, "cnpg", "flux", "charts", "ingress-images", "gitea", "helm", "released"],
    "disks": [*BASE, "gitea", "helm"],
    "applications": BASE,
    "images": BASE,
}
# What a suite can run without, and the tests that it then omits. Other tests omit only some of their scenarios.
OPTIONAL = {
    "argo": [],
    "cnpg": ["postgresql_in_three_homes"],
    "flux": [],
    "k3s-next": [],
    "kubectl": ["administrators_"],
    "release-build": [],
    "released": [],
    "synapse": [],
    "wordpress": ["ingress_tutorial", "ingress_after_a_takeover", "ingress_site_alerts"],
}
FROM_PATH = {"gitea", "helm", "kubectl"}
# The images that the conformance tests run. The other end-to-end tests use gigabytes more.
CONFORMANCE_IMAGES = (
    r"registry\.k8s\.io/(etcd|pause|e2e-test-images/"
    r"(agnhost|busybox|glibc-dns-testing|kitten|nautilus|nginx|nonewprivs|nonroot|sample-apiserver)):\S+"
)


@dataclass(frozen=True)
class Prerequisite:
    # Passes it to the tests. If the caller has set this variable, the cache is not used.
    variable: str
    # A program, or the files of a directory by name. None if only the variable can provide it.
    content: Source | dict[str, Source] | None

    @property
    def sources(self) -> list[Source]:
        if isinstance(self.content, dict):
            return list(self.content.values())
        return [self.content] if self.content else []


def directory_of(*sources: Source) -> dict[str, Source]:
    return {Path(source.key).name: source for source in sources}


def release_file(repository: str, tag: str, name: str, checksums: str | None = None) -> File:
    return File(f"github.com/{repository}/releases/download/{tag}/{name}", checksums)


def kubernetes_file(versions: Mapping[str, str], path: str) -> File:
    """Returns a file of the Kubernetes release that k3s is based on."""
    kubernetes = re.split("[-+]", versions["K3S"])[0]
    return File(f"dl.k8s.io/release/{kubernetes}/{path}", f"{Path(path).name}.sha256")


def example_tag(example: str, image: str) -> str:
    text = (ROOT / "examples" / example).read_text(encoding="utf-8")
    match = re.search(rf"image: .*\b{image}:(\S+)", text)
    if match is None:
        raise ValueError(f"examples/{example} has no image {image}")
    return match[1]


def read_versions(environment: Mapping[str, str]) -> dict[str, str]:
    versions = dict(re.findall(r"^(\w+)=(\S+)", (ROOT / "versions.env").read_text(encoding="utf-8"), re.MULTILINE))
    versions["K3S"] = environment.get("HEPTO_K3S_VERSION") or versions["K3S"]
    if not re.fullmatch(r"v\d+\.\d+\.\d+(-rc\d+)?\+k3s\d+", versions["K3S"]):
        raise ValueError(f"{versions['K3S']} is not a k3s release; set HEPTO_K3S_VERSION, for example to v1.36.5+k3s1")
    return versions


def programs(versions: Mapping[str, str], arch: str) -> dict[str, Prerequisite]:
    k3s = "k3s" if arch == "amd64" else f"k3s-{arch}"
    checksums = f"sha256sum-{arch}.txt"
    helm = f"helm-{versions['HELM']}-linux-{arch}.tar.gz"
    gitea = f"gitea-{versions['GITEA'].removeprefix('v')}-linux-{arch}"
    build = f'git -C {shlex.quote(str(ROOT))} archive {RELEASED_COMMIT} | tar -x; make static; cp target/hepto-node "$1"'
    return {
        "k3s": Prerequisite("HEPTO_K3S", release_file("k3s-io/k3s", versions["K3S"], k3s, checksums)),
        "k3s-next": Prerequisite("HEPTO_K3S_NEXT", release_file("k3s-io/k3s", versions["K3S_NEXT"], k3s, checksums)),
        "kubectl": Prerequisite("HEPTO_KUBECTL", kubernetes_file(versions, f"bin/linux/{arch}/kubectl")),
        "helm": Prerequisite("HEPTO_HELM", Member(File(f"get.helm.sh/{helm}", f"{helm}.sha256sum"), f"linux-{arch}/helm")),
        "gitea": Prerequisite("HEPTO_GITEA", release_file("go-gitea/gitea", versions["GITEA"], gitea, f"{gitea}.sha256")),
        "released": Prerequisite("HEPTO_RELEASED", Build(f"built/{RELEASED_COMMIT}/hepto-node", build)),
        "release-build": Prerequisite("HEPTO_NODE", None),
    }


def images(versions: Mapping[str, str], arch: str) -> dict[str, Prerequisite]:
    airgap = release_file("k3s-io/k3s", versions["K3S"], f"k3s-airgap-images-{arch}.tar.zst", f"sha256sum-{arch}.txt")
    metallb = [Image(f"quay.io/metallb/{name}", versions["METALLB"]) for name in ["controller", "speaker"]]
    traefik = Image("docker.io/library/traefik", versions["TRAEFIK_IMAGE"])
    cert_manager = [
        Image(f"quay.io/jetstack/cert-manager-{name}", versions["CERT_MANAGER_CHART"])
        for name in ["acmesolver", "cainjector", "controller", "webhook"]
    ]
    wordpress = [Image(f"docker.io/library/{name}", example_tag("wordpress.yaml", name)) for name in ["wordpress", "mariadb"]]
    script = shlex.quote(str(ROOT / "tests/cluster/data_safety/rewind/image.sh"))
    synapse = Build(f"built/{example_tag('synapse.yaml', 'synapse')}/synapse.tar", f'{script} venv .; mv synapse.tar "$1"')
    return {
        "k3s-images": Prerequisite("HEPTO_K3S_IMAGES", directory_of(airgap)),
        "metallb": Prerequisite("HEPTO_K3S_IMAGES", directory_of(*metallb)),
        "ingress-images": Prerequisite("HEPTO_K3S_IMAGES", directory_of(traefik, *cert_manager)),
        "wordpress": Prerequisite("HEPTO_APP_IMAGES", directory_of(*wordpress)),
        "synapse": Prerequisite("HEPTO_SYNAPSE_IMAGES", directory_of(synapse)),
    }


def add_ons(versions: Mapping[str, str], arch: str) -> dict[str, Prerequisite]:
    charts = directory_of(
        File(f"traefik.github.io/charts/traefik/traefik-{versions['TRAEFIK_CHART']}.tgz"),
        File(f"charts.jetstack.io/charts/cert-manager-{versions['CERT_MANAGER_CHART']}.tgz"),
        release_file("kubernetes-sigs/gateway-api", versions["GATEWAY_API"], "standard-install.yaml"),
    )
    version = versions["CLOUDNATIVE_PG"].removeprefix("v")
    cnpg = directory_of(release_file("cloudnative-pg/cloudnative-pg", f"v{version}", f"cnpg-{version}.yaml"))
    cnpg["manager"] = Member(Image("ghcr.io/cloudnative-pg/cloudnative-pg", version), f"operator/manager_{arch}")
    version = versions["KUSTOMIZE_CONTROLLER"]
    flux = directory_of(
        Member(Image("ghcr.io/fluxcd/kustomize-controller", version), "usr/local/bin/kustomize-controller"),
        release_file("fluxcd/kustomize-controller", version, "kustomize-controller.crds.yaml"),
    )
    image = Image("quay.io/argoproj/argocd", versions["ARGO_CD"])
    crds = f"raw.githubusercontent.com/argoproj/argo-cd/{image.tag}/manifests/crds"
    argo = directory_of(
        *(Member(image, f"usr/local/bin/{name}") for name in ["argocd", "git-verify-wrapper.sh"]),
        *(File(f"{crds}/{kind}-crd.yaml") for kind in ["application", "applicationset", "appproject"]),
    )
    return {
        "charts": Prerequisite("HEPTO_CHARTS", charts),
        "cnpg": Prerequisite("HEPTO_CNPG", cnpg),
        "flux": Prerequisite("HEPTO_FLUX", flux),
        "argo": Prerequisite("HEPTO_ARGO", argo),
    }


def conformance(versions: Mapping[str, str], arch: str) -> dict[str, Prerequisite]:
    archive = kubernetes_file(versions, f"kubernetes-test-linux-{arch}.tar.gz")
    suite = Member(archive, "kubernetes/test/bin/e2e.test")
    ginkgo = Member(archive, "kubernetes/test/bin/ginkgo")
    kubectl = kubernetes_file(versions, f"bin/linux/{arch}/kubectl")
    return {
        "conformance": Prerequisite("HEPTO_CONFORMANCE", directory_of(suite, ginkgo, kubectl)),
        "conformance-images": Prerequisite("HEPTO_CONFORMANCE_IMAGES", directory_of(ListedImages(suite, CONFORMANCE_IMAGES))),
    }


class Prerequisites:
    def __init__(self, environment: Mapping[str, str]) -> None:
        self.environment = environment
        self.excluded = environment.get("EXCLUDE", "").split()
        mirror = environment.get("HEPTO_MIRROR", "").rstrip("/")
        if mirror and not re.fullmatch("https?://[^/]+", mirror):
            raise ValueError(f"HEPTO_MIRROR={mirror} is invalid; set it to a URL without a path, such as https://HOST:PORT")
        self.cache = Cache(Path(environment.get("HEPTO_CACHE") or ROOT / "target/downloads").resolve(), mirror)
        arch = ARCHITECTURES.get(os.uname().machine)
        if arch is None:
            raise ValueError(f"the tests do not support {os.uname().machine}")
        versions = read_versions(environment)
        self.by_name = programs(versions, arch) | images(versions, arch) | add_ons(versions, arch) | conformance(versions, arch)

    def unsupplied(self, names: Iterable[str]) -> list[str]:
        """Returns the prerequisites that the caller has neither excluded nor supplied."""
        return [name for name in names if name not in self.excluded and not self.environment.get(self.by_name[name].variable)]

    def download(self, names: list[str]) -> None:
        """Continues after a failure, so that one run reports all of them."""
        if unknown := set(names) - set(self.by_name):
            raise ValueError(f"{', '.join(sorted(unknown))}: expected some of {' '.join(self.by_name)}")
        errors = []
        for name in names:
            for source in self.by_name[name].sources:
                try:
                    self.cache.fetch(source)
                except CacheError as error:
                    errors.append(f"{name}: {source.key}: {error}")
        if errors:
            raise ValueError("\n".join(errors))

    def locate(self, name: str, variable: str, links: Path) -> Path:
        """Returns the value of `variable`: the caller's, or a path in the cache, in `links` or on the PATH."""
        prerequisite = self.by_name[name]
        content = prerequisite.content
        if value := self.environment.get(variable):
            path = Path(value).resolve()
            if isinstance(content, dict) and not path.is_dir():
                raise ValueError(f"{variable}={value} is not a directory")
            if not isinstance(content, dict) and not shutil.which(path):
                raise ValueError(f"{variable}={value} is not an executable")
            return path
        if content is None:
            raise ValueError(f"run `make static`, and set {variable}=target/hepto-node")
        if not all(self.cache.path(source).is_file() for source in prerequisite.sources):
            if name in FROM_PATH and (program := shutil.which(name, path=self.environment.get("PATH", ""))):
                return Path(program).absolute()
            raise ValueError(f"run `make download ONLY={name}`, or set {variable}")
        if not isinstance(content, dict):
            return self.cache.path(content)
        (links / variable).mkdir(parents=True, exist_ok=True)
        for file_name, source in content.items():
            (links / variable / file_name).symlink_to(self.cache.path(source))
        return links / variable

    def resolve(self, suite: str, links: Path) -> dict[str, Path]:
        """Returns the variables of a suite, or names everything that it lacks."""
        names = list(SUITES[suite])
        if suite == "soak" and self.environment.get("MASTERS") != "3":
            names.remove("cnpg")
        variables = {}
        errors = []
        for name in names:
            if name in self.excluded:
                if name not in OPTIONAL:
                    errors.append(f"the suite {suite} cannot run without {name}; remove it from EXCLUDE")
                continue
            # Every node imports the images of the tutorial. The other tests give them to one node.
            is_tutorial = suite == "ingress" and name == "wordpress"
            variable = "HEPTO_K3S_IMAGES" if is_tutorial else self.by_name[name].variable
            try:
                variables[variable] = self.locate(name, variable, links)
            except ValueError as error:
                alternative = f"; to run without it, add {name} to EXCLUDE" if name in OPTIONAL else ""
                errors.append(f"{name} is missing: {error}{alternative}")
        if errors:
            raise ValueError("\n".join(errors))
        return variables

    def excluded_tests(self) -> list[str]:
        """Returns parts of test names. A word of EXCLUDE that names no prerequisite is one."""
        tests = [test for name in self.excluded for test in OPTIONAL.get(name, [])]
        return tests + [word for word in self.excluded if word not in self.by_name]


def main() -> None:
    prerequisites = Prerequisites(os.environ)
    match sys.argv[1:]:
        case ["download", *names]:
            # Only make test-conformance needs that suite, and downloads it itself.
            others = [name for name in prerequisites.by_name if not name.startswith("conformance")]
            prerequisites.download(names or prerequisites.unsupplied(others))
        case ["download-suite", suite] if suite in SUITES:
            prerequisites.download(prerequisites.unsupplied(SUITES[suite]))
        case ["resolve", suite, links] if suite in SUITES:
            for variable, path in prerequisites.resolve(suite, Path(links).resolve()).items():
                print(f"export {variable}={shlex.quote(str(path))}")
            print(f"excluded_tests=({shlex.join(prerequisites.excluded_tests())})")
        case _:
            sys.exit(f"{__doc__}\nSuites: {' '.join(SUITES)}")


if __name__ == "__main__":
    try:
        main()
    except (ValueError, OSError) as error:
        sys.exit("\n".join(f"prerequisites: {line}" for line in str(error).splitlines()))
