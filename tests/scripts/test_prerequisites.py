"""Tests scripts/prerequisites.py with curl and skopeo against a local mirror.

The mirror is filled from the script's own list, so these tests cannot show that the projects publish those files.
"""

import gzip
import hashlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import unittest
from pathlib import Path

from local_mirror import LocalMirror, digest, tar

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "scripts"))

from download_cache import Build, Cache, CacheError, File, Image, Member  # noqa: E402
from prerequisites import OPTIONAL, SUITES, Prerequisites, read_versions  # noqa: E402

BY_NAME = Prerequisites({}).by_name
SOURCES = [source for prerequisite in BY_NAME.values() for source in prerequisite.sources]
K3S = BY_NAME["k3s"].content
# These are built, which takes minutes.
BUILT = "released release-build synapse"
SUITE_IMAGES = ["registry.k8s.io/e2e-test-images/agnhost:2.63.0", "registry.k8s.io/pause:3.10.2"]
# The mirror lacks the last image, which no conformance test uses.
SUITE_PROGRAM = f"#!/bin/sh\necho {' '.join(SUITE_IMAGES)} registry.k8s.io/e2e-test-images/perl:5.26\n".encode()


def checksums_of(file: File) -> str:
    return str(Path(file.key).with_name(file.checksums))


def content_of(member: Member) -> bytes:
    return SUITE_PROGRAM if member.path.endswith("/e2e.test") else member.path.encode()


def publish_all(mirror: LocalMirror) -> None:
    """Each file contains its own path. A lower layer of an image has outdated copies."""
    for name in SUITE_IMAGES:
        mirror.add_image(*name.split(":"), [tar({"shared": b""}), tar({"own": name.encode()})])
    members = [source for source in SOURCES if isinstance(source, Member)]
    for source in {*SOURCES, *(member.archive for member in members)}:
        files = {member.path: content_of(member) for member in members if member.archive == source}
        if isinstance(source, Image):
            mirror.add_image(source.repository, source.tag, [tar(dict.fromkeys(files, b"old")), tar(files), tar({"top": b""})])
        elif isinstance(source, File):
            content = gzip.compress(tar(files)) if files else source.key.encode()
            mirror.files[source.key] = content
            if source.checksums:
                name = "" if source.key.endswith("/kubectl") else Path(source.key).name
                line = f"{hashlib.sha256(content).hexdigest()}  {name}\n".encode()
                mirror.files[checksums_of(source)] = mirror.files.get(checksums_of(source), b"") + line


class PrerequisitesTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.directory)
        self.cache = self.directory / "cache"
        self.mirror = LocalMirror()
        self.addCleanup(self.mirror.stop)
        publish_all(self.mirror)

    def run_script(self, *arguments: str, exit_code: int = 0, **variables: str) -> str:
        env = {"PATH": os.environ["PATH"], "HOME": self.directory, "HEPTO_CACHE": self.cache, "HEPTO_MIRROR": self.mirror.url}
        command = [sys.executable, "-B", ROOT / "scripts/prerequisites.py", *arguments]
        result = subprocess.run(command, env=env | variables, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, exit_code, result.stderr)
        self.assertNotIn("Traceback", result.stderr)
        return result.stdout + result.stderr

    def resolve(self, suite: str, **variables: str) -> dict[str, Path]:
        output = self.run_script("resolve", suite, tempfile.mkdtemp(dir=self.directory), **variables)
        pairs = [word.split("=", 1) for word in shlex.split(output) if word.startswith("HEPTO_")]
        return {name: Path(value) for name, value in pairs}

    def assert_download_fails(self, name: str, message: str, **variables: str) -> None:
        self.assertIn(message, self.run_script("download", name, exit_code=1, **variables))
        self.assertEqual([path for path in self.cache.rglob("*") if path.is_file()], [])

    def test_filled_cache_serves_every_suite_offline_after_a_move(self) -> None:
        self.run_script("download", EXCLUDE=BUILT)
        self.run_script("download-suite", "conformance")
        self.mirror.stop()
        self.cache = self.cache.rename(self.directory / "another cache")
        self.assertEqual(self.run_script("download", EXCLUDE=BUILT), "")
        suites = {suite: self.resolve(suite, EXCLUDE=BUILT) for suite in SUITES}

        k3s = suites["k3s"]
        self.assertEqual(k3s["HEPTO_K3S"].read_text(), K3S.key)
        self.assertRegex(k3s["HEPTO_HELM"].read_text(), "^linux-.*/helm$")
        self.assertRegex((k3s["HEPTO_CNPG"] / "manager").read_text(), "^operator/manager_")
        self.assertTrue(os.access(k3s["HEPTO_ARGO"] / "argocd", os.X_OK))
        counts = [len(list(suites[suite]["HEPTO_K3S_IMAGES"].iterdir())) for suite in ["k3s", "apps", "soak", "ingress"]]
        self.assertEqual(counts, [1, 3, 6, 8])
        [mariadb] = k3s["HEPTO_APP_IMAGES"].glob("mariadb*.tar")
        with tarfile.open(mariadb) as archive:
            [manifest] = json.load(archive.extractfile("manifest.json"))
        self.assertRegex(manifest["RepoTags"][0], r"^docker\.io/library/mariadb:\d")
        self.assertNotIn("HEPTO_CNPG", suites["soak"])
        self.assertIn("HEPTO_CNPG", self.resolve("soak", EXCLUDE=BUILT, MASTERS="3"))

    def test_conformance_suite_matches_k3s_and_gets_only_its_own_images(self) -> None:
        self.run_script("download", EXCLUDE=BUILT)
        self.assertNotIn("kubernetes-test", " ".join(self.mirror.requests))
        self.run_script("download-suite", "conformance")
        kubernetes = read_versions({})["K3S"].split("+")[0]
        self.assertIn(f"/release/{kubernetes}/kubernetes-test-linux-", " ".join(self.mirror.requests))
        variables = self.resolve("conformance")
        self.assertEqual({path.name for path in variables["HEPTO_CONFORMANCE"].iterdir()}, {"e2e.test", "ginkgo", "kubectl"})
        [images] = variables["HEPTO_CONFORMANCE_IMAGES"].iterdir()
        for name in SUITE_IMAGES:
            command = ["skopeo", "copy", "--quiet", f"docker-archive:{images}:{name}", f"dir:{self.directory}/copy"]
            subprocess.run(command, check=True)

    def test_supplied_conformance_suite_is_not_downloaded(self) -> None:
        own = dict.fromkeys(["HEPTO_K3S", "HEPTO_K3S_IMAGES", "HEPTO_CONFORMANCE", "HEPTO_CONFORMANCE_IMAGES"], "/")
        self.run_script("download-suite", "conformance", **own)
        self.assertEqual(self.mirror.requests, [])

    def test_wrong_or_missing_checksum_is_rejected(self) -> None:
        self.mirror.files[K3S.key] = b"corrupt"
        self.assert_download_fails("k3s", "checksum mismatch")
        self.mirror.files[checksums_of(K3S)] = b""
        self.assert_download_fails("k3s", "has no checksum")

    def test_damaged_layer_is_rejected(self) -> None:
        layer = digest(gzip.compress(tar({"top": b""}), mtime=0))
        for image in BY_NAME["metallb"].sources:
            self.mirror.files[f"v2/{image.repository}/blobs/{layer}"] = gzip.compress(tar({"top": b""}), mtime=1)
        self.assert_download_fails("metallb", "did not match")

    def test_second_run_downloads_only_the_truncated_file(self) -> None:
        chart = BY_NAME["charts"].sources[0].key
        self.mirror.truncated.add(chart)
        self.assertIn(f"{chart}: curl failed", self.run_script("download", "charts", exit_code=1))
        self.mirror.truncated.clear()
        self.mirror.requests.clear()
        self.run_script("download", "charts")
        self.assertEqual(self.mirror.requests, [chart])

    def test_image_without_its_program_is_reported(self) -> None:
        image = BY_NAME["flux"].sources[0].archive
        self.mirror.add_image(image.repository, image.tag, [tar({"other": b""})])
        self.assertIn("cannot read usr/local/bin/kustomize-controller", self.run_script("download", "flux", exit_code=1))

    def test_another_version_does_not_use_the_cached_one(self) -> None:
        self.run_script("download", "k3s")
        self.assertIn("404", self.run_script("download", "k3s", exit_code=1, HEPTO_K3S_VERSION="v1.2.3+k3s1"))

    def test_invalid_input_is_named(self) -> None:
        self.assert_download_fails("k4s", "k4s: expected some of k3s")
        self.assert_download_fails("k3s", "not a k3s release", HEPTO_K3S_VERSION="latest")
        self.assert_download_fails("k3s", "without a path", HEPTO_MIRROR=f"{self.mirror.url}/files")

    def test_each_missing_prerequisite_fails_unless_it_is_excluded(self) -> None:
        own = dict.fromkeys(["HEPTO_K3S", "HEPTO_GITEA", "HEPTO_HELM"], "/bin/true") | {"HEPTO_K3S_IMAGES": "/", "PATH": ""}
        self.assertEqual(len(self.resolve("k3s", EXCLUDE=" ".join(OPTIONAL), **own)), 4)
        for name in OPTIONAL:
            others = " ".join(set(OPTIONAL) - {name})
            self.assertRegex(
                self.run_script("resolve", "k3s", "unused", exit_code=1, EXCLUDE=others, **own), f"^\\S+ {name} is missing.*\n$"
            )
        output = self.run_script("resolve", "apps", "unused", exit_code=1, EXCLUDE="metallb", HEPTO_K3S="/")
        self.assertRegex(output, "not an executable\n.*k3s-images is missing.*\n.*cannot run without metallb")
        self.assertEqual(self.mirror.requests, [])

    def test_only_a_successful_build_is_cached(self) -> None:
        cache = Cache(self.cache)
        with self.assertRaises(CacheError):
            cache.fetch(Build("file", 'echo partial >"$1"; false | cat; true'))
        cache.fetch(Build("file", 'echo complete >"$1"'))
        self.assertEqual(cache.fetch(Build("file", "false")).read_text(), "complete\n")

    def test_next_k3s_is_the_next_minor_version(self) -> None:
        current, following = (int(read_versions({})[name].split(".")[1]) for name in ["K3S", "K3S_NEXT"])
        self.assertEqual(following, current + 1)
