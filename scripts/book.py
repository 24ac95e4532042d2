#!/usr/bin/env python3
"""Builds the manual with mdBook, and checks its links.

    scripts/book.py DIR

DIR must not exist. It gets the layout of the repository: the English book in docs/, the French one in docs/fr/, and the
examples beside them. The Markdown sources are included, because messages print their paths and a node often has no browser.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

sys.dont_write_bytecode = True
import book_links  # noqa: E402

ROOT = Path(__file__).resolve().parents[1]
MDBOOK_VERSION = "0.5.2"
ENGLISH = Path("docs")
FRENCH = Path("docs/fr")
SHIPPED_DIRECTORIES = ["docs", "dist/grafana", "dist/prometheus", "examples"]
SHIPPED_SUFFIXES = {".json", ".md", ".png", ".svg", ".txt", ".yaml"}
# mdBook reads one directory, so the pages at the top of the repository are staged under these names.
TOP_LEVEL_PAGES = {
    Path("README.md"): ENGLISH / "overview.md",
    Path("SECURITY.md"): ENGLISH / "reference/security.md",
    Path("CHANGELOG.md"): ENGLISH / "reference/changelog.md",
    Path("ARCHITECTURE.md"): ENGLISH / "development/architecture.md",
    Path("CONTRIBUTING.md"): ENGLISH / "development/contributing.md",
}
# Code is matched too, so that links inside it are skipped. A link's text may contain brackets.
CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`]*`|\[(?P<text>(?:[^\[\]]|\[[^\[\]]*\])*)\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL
)
REDIRECT = '<!DOCTYPE html>\n<meta http-equiv="refresh" content="0; url=docs/index.html">\n<a href="docs/index.html">Manual</a>\n'


def find_mdbook() -> str:
    """Returns the pinned mdBook, and installs it in target/tools if it is missing."""
    prefix = ROOT / f"target/tools/mdbook-{MDBOOK_VERSION}"
    installed = str(prefix / "bin/mdbook")
    for program in (installed, "mdbook"):
        if shutil.which(program) and subprocess.check_output([program, "--version"], text=True) == f"mdbook v{MDBOOK_VERSION}\n":
            return program
    print(f"book: installing mdBook {MDBOOK_VERSION} in {prefix}", file=sys.stderr)
    if shutil.which("micromamba"):
        command = ["micromamba", "create", "-qy", "-p", str(prefix), f"mdbook={MDBOOK_VERSION}"]
        command += ["--override-channels", "-c", "conda-forge"]
    elif shutil.which("cargo"):
        command = ["cargo", "install", "--quiet", "--locked", "--debug", "--root", str(prefix), f"mdbook@{MDBOOK_VERSION}"]
        command += ["--no-default-features", "--features", "search"]
    else:
        sys.exit("book: that needs cargo or micromamba; run: make toolchain")
    subprocess.run(command, check=True)
    return installed


def shipped_files() -> set[Path]:
    files = set(TOP_LEVEL_PAGES)
    for directory in SHIPPED_DIRECTORIES:
        files.update(path.relative_to(ROOT) for path in (ROOT / directory).rglob("*") if path.suffix in SHIPPED_SUFFIXES)
    return files


def staged_path(source: Path) -> Path:
    if source in TOP_LEVEL_PAGES:
        return TOP_LEVEL_PAGES[source]
    return source.with_name("index.md") if source.name == "README.md" else source


def relink(markdown: str, page: Path, targets: set[Path], locate: Callable[[Path], Path]) -> str:
    """Adapts a page's links to the paths that `locate` returns. A link to any other file of the repository becomes text."""

    def replace(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = Path(os.path.normpath(page.parent / match["path"]))
        if target not in targets and (ROOT / target).exists():
            return match["text"]
        # A broken link stays, so that the link check reports it.
        path = os.path.relpath(locate(target), locate(page).parent)
        return f"[{match['text']}]({path}{match['anchor'] or ''})"

    return CODE_OR_LINK.sub(replace, markdown)


def add_language_link(markdown: str, page: Path, files: set[Path]) -> str:
    """Links to the page's translation, or else to the index of the other language."""
    if page.is_relative_to(FRENCH):
        own, other, label = FRENCH, ENGLISH, "English"
    else:
        own, other, label = ENGLISH, FRENCH, "Français"
    target = other / os.path.relpath(page, own)
    if target not in files:
        target = other / "README.md"
    return f'<nav class="language">\n\n[{label}]({os.path.relpath(target, page.parent)})\n\n</nav>\n\n{markdown}'


def write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def render(files: set[Path], output: Path) -> None:
    mdbook = find_mdbook()
    markdown_files = {file for file in files if file.suffix == ".md"}
    pages = {file for file in markdown_files if staged_path(file).is_relative_to(ENGLISH)}
    targets = (files - markdown_files) | pages
    with tempfile.TemporaryDirectory() as directory:
        staging = Path(directory)
        shutil.copy(ROOT / "docs/book.toml", staging)
        shutil.copytree(ROOT / "docs/theme", staging / "theme")
        for page in pages:
            markdown = (ROOT / page).read_text(encoding="utf-8")
            if page.name != "SUMMARY.md":
                markdown = add_language_link(markdown, page, files)
            write(staging / staged_path(page), relink(markdown, page, targets, staged_path).encode())
        # English comes first: mdBook empties its destination, which contains the French one.
        for language, source in (("en", ENGLISH), ("fr", FRENCH)):
            settings = {"MDBOOK_BOOK__SRC": str(source), "MDBOOK_BOOK__LANGUAGE": language, "MDBOOK_LOG": "warn"}
            subprocess.run([mdbook, "build", staging, "--dest-dir", output / source], env=os.environ | settings, check=True)
            (output / source / ".nojekyll").unlink()
    write(output / "index.html", REDIRECT.encode())


def copy_sources(files: set[Path], output: Path) -> None:
    for file in files:
        content = (ROOT / file).read_bytes()
        if file.suffix == ".md":
            content = relink(content.decode(), file, files, lambda path: path).encode()
        write(output / file, content)


def main() -> None:
    if len(sys.argv) != 2 or Path(sys.argv[1]).exists():
        sys.exit(__doc__)
    output = Path(sys.argv[1]).resolve()
    files = shipped_files()
    render(files, output)
    copy_sources(files, output)
    book_links.check(output)


if __name__ == "__main__":
    main()
