"""Tests scripts/floors.py, which finds import cycles."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / "scripts/floors.py"
CRATE = {"lib.rs": "mod a;\nmod b;\npub use a::Thing;\n", "a.rs": "use crate::b::Other;\n", "b/mod.rs": ""}


class ImportCyclesTest(unittest.TestCase):
    def errors_with(self, file: str, text: str) -> str:
        with tempfile.TemporaryDirectory() as crates:
            for name, content in (CRATE | {file: text}).items():
                path = Path(crates, "one/src", name)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(content)
            result = subprocess.run([SCRIPT, crates], capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode == 0, result.stderr == "", result.stderr)
        return result.stderr

    def test_cycle_is_detected_in_any_syntax(self) -> None:
        for file, text in [
            ("b/mod.rs", "use super::a;"),
            ("b/mod.rs", "use crate::{\n    Unrelated,\n    a::{self as first},\n};"),
            ("b/mod.rs", "fn f() { crate::a::g() }"),
            ("b/mod.rs", "use crate::Thing;"),
            ("b/part.rs", "use super::super::a::Thing;"),
        ]:
            self.assertIn("a circle of imports", self.errors_with(file, text), text)

    def test_comments_tests_and_parents_make_no_cycle(self) -> None:
        for file, text in [
            ("b/mod.rs", "/// As [`crate::a`]."),
            ("b/mod.rs", "#[cfg(test)]\nmod tests {\n    use crate::a;\n}"),
            ("b/tests.rs", "use crate::a;"),
            ("b/part.rs", "use super::Other;"),
        ]:
            self.assertEqual(self.errors_with(file, text), "", text)
