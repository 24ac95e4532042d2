"""Runs Kubernetes' conformance tests on the cluster in KUBECONFIG, and reports what passed, failed and did not run.

conformance_suite.py PATTERN    runs the tests whose names match, and writes to a new numbered directory in HEPTO_OUTPUT
conformance_suite.py --check    fails unless the suite in HEPTO_CONFORMANCE is complete and matches HEPTO_K3S
"""

import json
import os
import re
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

PROGRAMS = ["e2e.test", "ginkgo", "kubectl"]
# Most tests wait for pods. Ginkgo runs those that are marked as serial afterwards, one at a time.
PROCESSES_PER_CORE = 4
MAX_CAUSE_LENGTH = 300
PASSED = "passed"
FAILED = "failed"
NOT_RUN = "not run"


@dataclass(frozen=True)
class Result:
    name: str
    state: str
    # Why it has failed, or why it has skipped itself.
    cause: str = ""


def output_of(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def version_of(program: Path) -> str:
    match = re.search(r"v\d+\.\d+\.\S+", output_of(program, "--version"))
    if match is None:
        raise ValueError(f"{program} --version prints no version")
    return match[0]


def check(suite: Path, k3s: Path) -> None:
    for name in PROGRAMS:
        if not os.access(suite / name, os.X_OK):
            raise ValueError(f"{suite / name} is not an executable; HEPTO_CONFORMANCE must have {', '.join(PROGRAMS)}")
    suite_version = version_of(suite / "e2e.test")
    k3s_version = version_of(k3s)
    if suite_version.split(".")[:2] != k3s_version.split(".")[:2]:
        raise ValueError(
            f"the suite is {suite_version}, but k3s is {k3s_version}; set HEPTO_K3S_VERSION to a release of that "
            "minor version, or HEPTO_CONFORMANCE to its suite"
        )


def group_of(name: str) -> str:
    return name.lstrip("[").partition("]")[0]


def required_by_group(listing: str) -> Counter[str]:
    """Counts the tests in the YAML of --list-conformance-tests. It also has those that a partial build lacks."""
    return Counter(re.findall(r"^\s+codename: ['\"]?\[([^]]+)\]", listing, re.MULTILINE))


def parse(report: list[dict[str, Any]]) -> list[Result]:
    """Returns the results in Ginkgo's JSON report: the selected tests, and the suite's own steps if they have failed."""
    results = []
    for spec in report[0]["SpecReports"] or []:
        is_test = spec["LeafNodeType"] == "It"
        name = " ".join([*(spec["ContainerHierarchyTexts"] or []), spec["LeafNodeText"] or spec["LeafNodeType"]])
        cause = " ".join(spec.get("Failure", {}).get("Message", "").split())[:MAX_CAUSE_LENGTH]
        if spec["State"] not in ["passed", "skipped", "pending"]:
            results.append(Result(name, FAILED, cause))
        elif is_test and spec["State"] == "passed":
            results.append(Result(name, PASSED))
        elif is_test and cause:
            results.append(Result(name, NOT_RUN, cause))
    return results


def render(title: str, results: list[Result], required: Counter[str]) -> str:
    counts = Counter((group_of(result.name), result.state) for result in results)
    lines = [f"# {title}", "", f"| group | tests | {PASSED} | {FAILED} | {NOT_RUN} |", "|---|--:|--:|--:|--:|"]
    for group, total in sorted(required.items()):
        passed = counts[group, PASSED]
        failed = counts[group, FAILED]
        lines.append(f"| {group} | {total} | {passed} | {failed} | {total - passed - failed} |")
    lines.append("")
    lines += [f"- {result.state}: {result.name}: {result.cause}" for result in results if result.state != PASSED]
    passed = sum(counts[group, PASSED] for group in required)
    verdict = "" if passed == required.total() else " This does not show conformance."
    lines += ["", f"{passed} of {required.total()} conformance tests have passed.{verdict}", ""]
    return "\n".join(lines)


def run(suite: Path, k3s: Path, pattern: str, output: Path) -> bool:
    """Returns whether at least one test matches, and all of them pass."""
    output.mkdir()
    report = output / "ginkgo.json"
    processes = PROCESSES_PER_CORE * len(os.sched_getaffinity(0))
    options = [f"--procs={processes}", "--timeout=10h", "--no-color", "--silence-skips", f"--json-report={report.name}"]
    selection = ["--label-filter=Conformance", f"--focus={pattern}"]
    suite_options = ["--provider=skeleton", "--disable-log-dump", f"--kubectl-path={suite / 'kubectl'}"]
    with (output / "e2e.log").open("w") as log:
        command = [str(suite / "ginkgo"), *options, f"--output-dir={output}", *selection, str(suite / "e2e.test")]
        status = subprocess.run([*command, "--", *suite_options], stdout=log, stderr=log, check=False).returncode
    if not report.exists():
        raise ValueError(f"the suite has written no report; see {output / 'e2e.log'}")
    results = parse(json.loads(report.read_text(encoding="utf-8")))
    required = required_by_group(output_of(suite / "e2e.test", "--list-conformance-tests"))
    title = f"Conformance tests of {version_of(suite / 'e2e.test')} that match `{pattern}`, on k3s {version_of(k3s)}"
    (output / "report.md").write_text(render(title, results, required), encoding="utf-8")
    return status == 0 and {result.state for result in results} == {PASSED}


def main() -> None:
    suite = Path(os.environ["HEPTO_CONFORMANCE"])
    k3s = Path(os.environ["HEPTO_K3S"])
    match sys.argv[1:]:
        case ["--check"]:
            check(suite, k3s)
        case [pattern]:
            output = Path(os.environ["HEPTO_OUTPUT"])
            number = len(list(output.glob("[0-9]*"))) + 1
            sys.exit(0 if run(suite, k3s, pattern, output / str(number)) else 1)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except (ValueError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"conformance: {error}")
