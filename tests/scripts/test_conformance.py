"""Tests the report of `make test-conformance`, with stubs for the suite's programs."""

import json
import subprocess
import sys

from test_runners import ROOT, RunnerTest

LISTING = """
- testname: DNS
  codename: '[sig-network] DNS resolves
    [Conformance]'
- testname: Pods
  codename: '[sig-node] Pods start [Conformance]'
"""


def spec(group: str, state: str, message: str = "") -> dict:
    failure = {"Failure": {"Message": message}} if message else {}
    return {"ContainerHierarchyTexts": [f"[{group}] A"], "LeafNodeText": "b", "LeafNodeType": "It", "State": state, **failure}


class ConformanceTest(RunnerTest):
    def setUp(self) -> None:
        super().setUp()
        (self.root / "listing").write_text(LISTING)
        self.stub("k3s", "echo 'k3s version v1.36.5+k3s1 (abc)'")
        self.stub("suite/e2e.test", "if [ $1 = --version ]; then echo v1.36.3; else cat listing; fi")
        self.stub("suite/ginkgo", "cp results.json 1/ginkgo.json")
        self.stub("suite/kubectl")
        self.env |= {"HEPTO_CONFORMANCE": "suite", "HEPTO_K3S": f"{self.root}/k3s", "HEPTO_OUTPUT": "."}

    def run_script(self, argument: str, exit_code: int) -> str:
        command = [sys.executable, "-B", ROOT / "tests/cluster/conformance_suite.py", argument]
        result = subprocess.run(command, cwd=self.root, env=self.env, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, exit_code, result.stderr)
        self.assertNotIn("Traceback", result.stderr)
        return result.stderr

    def report(self, specs: list[dict], exit_code: int) -> str:
        (self.root / "results.json").write_text(json.dumps([{"SpecReports": specs}]))
        self.run_script(".", exit_code)
        return (self.root / "1/report.md").read_text()

    def test_complete_run_passes(self) -> None:
        report = self.report([spec("sig-network", "passed"), spec("sig-node", "passed")], 0)
        self.assertTrue(report.endswith("2 of 2 conformance tests have passed.\n"), report)

    def test_partial_run_does_not_claim_conformance(self) -> None:
        report = self.report([spec("sig-network", "passed"), spec("sig-node", "skipped")], 0)
        self.assertIn("| sig-node | 1 | 0 | 0 | 1 |", report)
        self.assertIn("does not show conformance", report)

    def test_failures_and_tests_that_skip_themselves_are_named(self) -> None:
        report = self.report([spec("sig-network", "timedout", "no\nanswer"), spec("sig-node", "skipped", "one node")], 1)
        self.assertIn("- failed: [sig-network] A b: no answer\n- not run: [sig-node] A b: one node\n", report)

    def test_run_without_a_test_fails(self) -> None:
        self.report([spec("sig-network", "skipped")], 1)

    def test_incomplete_suite_or_another_version_is_refused(self) -> None:
        self.run_script("--check", 0)
        self.stub("k3s", "echo 'k3s version v1.37.1+k3s1 (abc)'")
        self.assertIn("the suite is v1.36.3, but k3s is v1.37.1+k3s1", self.run_script("--check", 1))
        (self.root / "suite/ginkgo").unlink()
        self.assertIn("ginkgo is not an executable", self.run_script("--check", 1))
