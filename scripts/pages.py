#!/usr/bin/env python3
"""The documents that a package carries, at the places that they have in the repository.

pages.py FOLDER          copies them there; a link to what is not among them becomes plain text
pages.py --check FOLDER  fails when a link in them leads nowhere
"""

import pathlib
import re
import subprocess
import sys

CARRIED = [
    "README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md", "docs/README.md", "docs/demo.svg", "docs/page.png",
    "docs/fr/README.md", "docs/concepts.md", "docs/fr/concepts.md",
    "docs/development/decisions", "docs/guide", "docs/reference", "dist/grafana", "dist/prometheus", "examples",
]
# A link's text may hold brackets of its own, as in [`[limits]`](configuration.md).
LINK = re.compile(r"!?\[((?:[^\[\]]|\[[^\[\]]*\])*)\]\(([^)\s]+)\)")


def is_dead(page, link):
    """Whether a link of this page leads to no file or folder."""
    path = link.split("#")[0]
    return "://" not in link and path != "" and not (page.parent / path).exists()


def prose(text, change):
    """The text with that done to all of it but its blocks of code."""
    parts = text.split("```")
    parts[::2] = [change(part) for part in parts[::2]]
    return "```".join(parts)


def copy(folder):
    listed = subprocess.run(["git", "ls-files", "-z", "--", *CARRIED], check=True, capture_output=True, text=True)
    names = listed.stdout.rstrip("\0").split("\0")
    for name in names:
        target = folder / name
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(pathlib.Path(name).read_bytes())
    for page in folder.rglob("*.md"):
        def plain(link):
            return link[1] if is_dead(page, link[2]) else link[0]

        text = prose(page.read_text(encoding="utf-8"), lambda part: LINK.sub(plain, part))
        page.write_text(text, encoding="utf-8")


def check(folder):
    dead = []
    for page in sorted(folder.rglob("*.md")):
        for part in page.read_text(encoding="utf-8").split("```")[::2]:
            dead += [f"{page}: {link[2]}" for link in LINK.finditer(part) if is_dead(page, link[2])]
    if dead or not (folder / "docs/guide/first-cluster.md").exists():
        sys.exit("\n".join(["pages: the guides are not whole", *dead]))


if sys.argv[1] == "--check":
    check(pathlib.Path(sys.argv[2]))
else:
    copy(pathlib.Path(sys.argv[1]))
