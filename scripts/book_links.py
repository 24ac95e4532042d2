#!/usr/bin/env python3
"""Checks the links, anchors and resources of a built manual.

    scripts/book_links.py DIR

tests/cli/documents/links.rs checks the Markdown sources, and the paths that messages print.
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors of an HTML page, its links, and the resources that a browser loads with it."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.resources: set[str] = set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        urls = self.links if tag == "a" else self.resources
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                urls.add(value)


def find_errors(directory: Path) -> list[str]:
    directory = directory.resolve()
    pages = {path: Page(path) for path in sorted(directory.rglob("*.html"))}
    errors = [f"{index} is missing" for index in ("docs/index.html", "docs/fr/index.html") if directory / index not in pages]
    for path, page in pages.items():
        for link in sorted(page.links | page.resources):
            subject = f"{path.relative_to(directory)}: {link}"
            url = urlsplit(link)
            if url.scheme or url.netloc:
                if link in page.resources:
                    errors.append(f"{subject} is not available offline")
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            if not target.is_file() or not target.is_relative_to(directory):
                errors.append(f"{subject} is not in the manual")
            elif url.fragment and target in pages and unquote(url.fragment) not in pages[target].anchors:
                errors.append(f"{subject} has an unknown anchor")
    return errors


def check(directory: Path) -> None:
    if errors := find_errors(directory):
        sys.exit("\n".join([*errors, "book: fix these links; a new page needs a line in SUMMARY.md"]))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    check(Path(sys.argv[1]))
