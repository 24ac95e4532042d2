#!/usr/bin/env python3
"""`make release`: builds the files of a release from its tag, with scripts/dist.sh.

OUT and REVISION work as they do there. The apt repository is left out, because it needs the signing key.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

# Keeps a __pycache__ that root owns out of the clone.
sys.dont_write_bytecode = True

from dist_manifest import CHECKSUMS, ROOT, find_problems, git, sha256  # noqa: E402

NOTES = "RELEASE-NOTES.md"
# The host's architecture comes last, so that target/hepto-node runs on it.
ARCHITECTURES = "aarch64 x86_64"
PARTS = "binary deb rpm tarball sbom"
HOST_TARGET = "x86_64-unknown-linux-musl"
# Variables of scripts/dist.sh that would make a release partial, or put something in it that the tag does not have.
REFUSED_VARIABLES = ["ARCH", "EMBED_K3S", "ONLY", "PROGRAM"]
RELATIVE_LINK = re.compile(r"\[([^\[\]]*)\]\((?!\w+:)([^)#]*)[^)]*\)")


class ReleaseError(Exception):
    """States what prevents the release, and the fix."""


def cargo_version() -> str:
    match = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(encoding="utf-8"), re.MULTILINE)
    if not match:
        raise ReleaseError("Cargo.toml has no version")
    return match[1]


def check_variables() -> None:
    for name in REFUSED_VARIABLES:
        if os.environ.get(name):
            raise ReleaseError(f"{name} is set, but a release builds every file from the tag; unset it, or use: make dist")


def check_work_tree(tag: str) -> None:
    if changes := git("status", "--porcelain", "--untracked-files=normal").rstrip():
        raise ReleaseError(f"the work tree has uncommitted changes; commit or remove them, or use a fresh clone:\n{changes}")
    if not git("tag", "--list", tag):
        raise ReleaseError(f"there is no tag {tag} for the version in Cargo.toml; fetch it, or create it: git tag -a {tag}")
    if not git("tag", "--list", tag, "--points-at", "HEAD"):
        raise ReleaseError(f"HEAD is not the tag {tag}; raise the version in Cargo.toml, or run: git switch --detach {tag}")


def check_toolchain() -> None:
    env = {**os.environ, "BUILD_ONLY": "1"}
    output = subprocess.run(["scripts/toolchain.sh"], cwd=ROOT, env=env, stdout=subprocess.PIPE, text=True, check=True).stdout
    target = output.strip().rpartition("\n")[2]
    if target != HOST_TARGET:
        raise ReleaseError(f"this machine builds for {target}; a release needs an x86-64 machine with rustup")


def release_notes(changelog: str, version: str) -> str:
    """Returns the section of `version`. Relative links become paths, because the notes are read outside the repository."""
    pattern = rf"^## {re.escape(version)}(?P<remark> [^\n]*)?\n(?P<body>.*?)(?=^## |\Z)"
    section = re.search(pattern, changelog, re.MULTILINE | re.DOTALL)
    if not section or not section["body"].strip():
        raise ReleaseError(f"CHANGELOG.md has no notes under '## {version}'; add them, commit, and move the tag")
    remark = section["remark"] or ""
    if "unreleased" in remark.lower():
        raise ReleaseError(f"CHANGELOG.md marks {version} as unreleased; put the date there, commit, and move the tag")
    body = RELATIVE_LINK.sub(lambda link: f"{link[1]} (`{link[2]}`)" if link[2] else link[1], section["body"].strip())
    body = re.sub(r"^#(?=##)", "", body, flags=re.MULTILINE)
    return f"# hepto-node {version}{remark}\n\n{body}\n"


def build(directory: Path, notes: str) -> None:
    subprocess.run(["scripts/dist.sh"], cwd=ROOT, env={**os.environ, "ARCH": ARCHITECTURES, "ONLY": PARTS}, check=True)
    (directory / NOTES).write_text(notes, encoding="utf-8")
    with (directory / CHECKSUMS).open("a", encoding="utf-8") as checksums:
        print(f"{sha256(directory / NOTES)}  {NOTES}", file=checksums)
    # The build takes long enough for someone to edit a file or switch branches.
    if problems := find_problems(directory):
        (directory / CHECKSUMS).unlink()
        raise ReleaseError(f"the files do not match the tag; build them again: {'; '.join(problems)}")


def main() -> None:
    version = cargo_version()
    check_variables()
    check_work_tree(f"v{version}")
    notes = release_notes((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), version)
    check_toolchain()
    directory = os.environ.get("OUT") or "target/dist"
    build(ROOT / directory, notes)
    print(f"release: built v{version} in {directory}; publish {CHECKSUMS} and the files that it lists", file=sys.stderr)


if __name__ == "__main__":
    try:
        main()
    except (ReleaseError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"release: {error}")
