"""Tests the link check of the built manual."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / "scripts/book_links.py"


def check(index: str | None) -> subprocess.CompletedProcess[str]:
    """Checks a manual with this English index."""
    with tempfile.TemporaryDirectory() as directory:
        manual = Path(directory, "manual")
        (manual / "docs/fr").mkdir(parents=True)
        (manual / "docs/fr/index.html").write_text('<h1 id="clés">', encoding="utf-8")
        Path(directory, "outside.html").touch()
        if index is not None:
            (manual / "docs/index.html").write_text(index, encoding="utf-8")
        return subprocess.run([SCRIPT, manual], capture_output=True, text=True, check=False)


class LinkCheck(unittest.TestCase):
    def test_valid_links_are_accepted(self) -> None:
        result = check('<a id="top" href="#top"><a href="fr/index.html#cl%C3%A9s"><a href="https://example.org">')
        self.assertEqual((result.returncode, result.stderr), (0, ""))

    def test_broken_links_are_reported(self) -> None:
        for index, error in {
            None: "docs/index.html is missing",
            '<a href="missing.html">': "missing.html is not in the manual",
            '<img src="missing.svg">': "missing.svg is not in the manual",
            '<a href="../../outside.html">': "outside.html is not in the manual",
            '<a href="#top">': "#top has an unknown anchor",
            '<a href="fr/index.html#keys">': "#keys has an unknown anchor",
            '<link href="https://example.org/font.css">': "font.css is not available offline",
        }.items():
            with self.subTest(index):
                result = check(index)
                self.assertEqual(result.returncode, 1)
                self.assertIn(error, result.stderr)
