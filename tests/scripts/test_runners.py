"""Tests what the make targets select and when they fail, in a copy of the scripts with stubs for the compilers and the tests."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class RunnerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        for name in ["scripts", "examples"]:
            shutil.copytree(ROOT / name, self.root / name)
        for name in ["Makefile", "versions.env"]:
            shutil.copy(ROOT / name, self.root)
        self.stub("scripts/toolchain.sh")
        self.stub("bin/id", "echo 0")
        self.env = {"PATH": f"{self.root}/bin:{os.environ['PATH']}"}

    def stub(self, name: str, script: str = "") -> None:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/bash\n{script}\n")
        path.chmod(0o755)

    def make(self, *arguments: str, succeeds: bool = True) -> str:
        command = ["make", "NEXTEST=bin/nextest", *arguments]
        result = subprocess.run(command, cwd=self.root, env=self.env, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode == 0, succeeds, result.stdout + result.stderr)
        return result.stdout + result.stderr


class TiersTest(RunnerTest):
    def setUp(self) -> None:
        super().setUp()
        names = ["hepto-mesh", "hepto-volume", "hepto-node::cli", "hepto-diagnostic::catalog"]
        for name in names:
            self.stub(f"target/{name}")
        listing = json.dumps({"rust-binaries": {name: {"binary-id": name, "binary-path": f"target/{name}"} for name in names}})
        self.stub("bin/cargo")
        self.stub(
            "bin/nextest", f"""if [ $2 = list ]; then echo '{listing}'; else echo "$*"; [[ $* != *${{FAIL:-none}}* ]]; fi"""
        )

    def test_only_unchanged_programs_that_passed_are_omitted(self) -> None:
        self.assertNotIn("not binary_id", self.make("test"))
        self.stub("target/hepto-volume", "rebuilt")
        self.stub("crates/lib.rs")
        self.assertIn("(all() & not binary_id(=hepto-mesh))", self.make("test"))
        for argument in ["FORCE=1", "ONLY=mesh", "HEPTO_SIM_SEED=1"]:
            self.assertNotIn("not binary_id", self.make("test", argument))

    def test_everything_runs_after_a_partial_run_a_failure_or_a_new_fixture(self) -> None:
        self.make("test", "ONLY=mesh")
        self.assertNotIn("not binary_id", self.make("test"))
        self.make("test", "FORCE=1", "FAIL=quick", succeeds=False)
        self.assertNotIn("not binary_id", self.make("test"))
        self.stub("crates/output.snap")
        self.assertNotIn("not binary_id", self.make("test"))

    def test_missing_kernel_feature_fails_unless_it_is_excluded(self) -> None:
        for feature in ["ipvlan", "fq_codel"]:
            arguments = ["test-all", "ONLY=net", f"FAIL={feature}"]
            self.assertIn(f"has no {feature}", self.make(*arguments, succeeds=False))
            self.assertIn(f"excluded: {feature}", self.make(*arguments, f"EXCLUDE={feature}"))


class RealSuitesTest(RunnerTest):
    EXCLUDE = "EXCLUDE=argo flux k3s-next kubectl released synapse wordpress"

    def setUp(self) -> None:
        super().setUp()
        for name in [
            "bin/go",
            "tests/pod-image/go.mod",
            "tests/cluster/survival/images.sh",
            "tests/cluster/postgresql/images.sh",
        ]:
            self.stub(name)
        for name in ["bin/curl", "bin/skopeo"]:
            self.stub(name, "echo offline >&2; exit 1")
        self.stub("k3s", """echo '--pause-image value (default: "pause")'""")
        self.stub("scripts/static.sh", "mkdir -p target; cp k3s target/hepto-node")
        self.stub(
            "bin/cargo", '[ $1 = build ] || { echo "$HEPTO_NODE $*"; touch "$HEPTO_OUTPUT/a.md"; [[ $* != *${FAIL:-none}* ]]; }'
        )
        self.env |= dict.fromkeys(["HEPTO_K3S", "HEPTO_GITEA", "HEPTO_HELM"], "k3s")
        self.env |= dict.fromkeys(["HEPTO_K3S_IMAGES", "HEPTO_CHARTS"], "examples")

    def test_one_target_runs_every_suite_on_a_release_build(self) -> None:
        output = self.make("test-real", f"{self.EXCLUDE} cnpg idle_")
        self.assertEqual(output.count(f"{self.root}/target/hepto-node test "), 3)
        self.assertIn("--skip postgresql_in_three_homes --skip idle_", output)
        self.assertRegex((self.root / "target/cluster-test-k3s.md").read_text(), "Excluded: argo .* cnpg idle_")

    def test_failed_suite_fails_the_target_after_the_others(self) -> None:
        output = self.make("test-real", self.EXCLUDE, "HEPTO_CNPG=examples", "FAIL=what_people_install", succeeds=False)
        self.assertIn("--test-threads=1 ingress_", output)

    def test_missing_operator_fails_before_any_test(self) -> None:
        for target, message in [("test-k3s", "cnpg is missing"), ("test-real", "offline")]:
            output = self.make(target, self.EXCLUDE, succeeds=False)
            self.assertIn(message, output)
            self.assertNotIn("--test cluster", output)
