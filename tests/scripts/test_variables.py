"""The documentation lists exactly the variables, parameters and prerequisites that the code has."""

import re
import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "scripts"))

from lint_scripts import source_files  # noqa: E402
from prerequisites import OPTIONAL, Prerequisites  # noqa: E402

VARIABLES = (ROOT / "docs/development/test-variables.md").read_text(encoding="utf-8")
CLUSTER_TESTS = (ROOT / "docs/development/cluster-tests.md").read_text(encoding="utf-8")
# A Rust constant.
NOT_VARIABLES = {"HEPTO_MARKER"}


def variables_in(text: str) -> set[str]:
    return set(re.findall(r"HEPTO_[A-Z0-9_]+", text)) - NOT_VARIABLES


class DocumentationTest(unittest.TestCase):
    def test_variables_are_documented_and_no_page_names_another(self) -> None:
        in_code = set()
        in_pages = set()
        for path in source_files(ROOT):
            found = in_pages if path.suffix == ".md" else in_code
            found.update(variables_in(path.read_text(encoding="latin-1")))
        self.assertEqual(in_code, variables_in(VARIABLES + CLUSTER_TESTS))
        self.assertEqual(in_pages - in_code, set())

    def test_parameters_are_documented(self) -> None:
        [array] = re.findall(r"const PARAMETERS.* = \[([^]]*)", (ROOT / "tests/src/parameter.rs").read_text(encoding="utf-8"))
        self.assertEqual(re.findall('"(.*?)"', array), re.findall(r"^\| `([a-z-]+)` \|", VARIABLES, re.MULTILINE))

    def test_prerequisites_are_documented(self) -> None:
        for name, prerequisite in Prerequisites({}).by_name.items():
            self.assertIn(f"| `{name}` | {'yes' if name in OPTIONAL else 'no'} | `{prerequisite.variable}` |", CLUSTER_TESTS)
