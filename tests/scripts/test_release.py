"""Tests scripts/release.py, dist.sh and the refusals of dist-check.sh in a temporary repository, with stubs for the tools."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPIED = [
    "LICENSE-MIT",
    "dist/deb/postinst",
    "dist/hepto-node@.service",
    "dist/hepto-pull@.service",
    "dist/hepto-pull@.timer",
    "dist/package.sh",
    "dist/rpm/post",
    "scripts/dist-check.sh",
    "scripts/dist.sh",
    "scripts/dist_manifest.py",
    "scripts/release.py",
    "versions.env",
]
CHANGELOG = """# Changelog

## 1.2.30 (unreleased)

Later.

## 1.2.3 (2030-01-02)

### Features

See the [guide](docs/cluster/upgrade.md#k3s), [above](#features) and [k3s](https://k3s.io).

## 1.2.2

Earlier.
"""
PROGRAM = """case $1 in
    --version) echo hepto-node 1.2.3 ;;
    man) touch "$3/hepto-node.1" ;;
esac"""
# Sets $arch and $output from the options of a packaging tool.
OPTIONS = """for argument; do
    case $previous in --target) arch=${argument%%-*} ;; --output) output=$argument ;; esac
    previous=$argument
done
"""
STUBS = {
    "scripts/toolchain.sh": 'echo "${HOST_TARGET:-x86_64-unknown-linux-musl}"',
    "scripts/static.sh": 'eval "$DURING_BUILD"; install -D target/program "target/$TARGET/$PROFILE/hepto-node"',
    "scripts/book.py": 'mkdir "$1"',
    "scripts/notices.py": "",
    "scripts/sbom.py": "",
    "scripts/dist-apt.sh": 'mkdir -p "$1"; cp "$2" "$1"; cd "$1"; touch InRelease Packages hepto-node.gpg',
    "target/program": PROGRAM,
    "target/tools/bin/cargo-deb": OPTIONS + 'echo deb >"$output/hepto-node_1.2.3-1_$arch.deb"',
    "target/tools/bin/cargo-generate-rpm": OPTIONS + 'echo rpm >"$output/hepto-node-1.2.3-1.$arch.rpm"',
    "target/tools/bin/cargo-cyclonedx": "",
    "target/path/qemu-aarch64-static": '"$@"',
    "target/path/uname": "echo x86_64",
    "target/path/id": "echo 0",
    "target/path/cargo": "echo 'a test ran cargo' >&2; exit 1",
    # dist-check.sh runs this once it has accepted the files.
    "target/path/unshare": "",
}
DEB = "hepto-node_1.2.3-1_x86_64.deb"


class RepositoryTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        self.out = self.root / "target/dist"
        for name in COPIED:
            self.write(name, "")
            shutil.copy(ROOT / name, self.root / name)
        for name, script in STUBS.items():
            self.write(name, f"#!/bin/sh\n{script}\n").chmod(0o755)
        for name in ["Cargo.lock", "bench/file", "crates/file", "tests/file", "dist/ansible/file"]:
            self.write(name, "")
        self.write(".gitignore", "target/\n")
        self.write("Cargo.toml", 'version = "1.2.3"\n')
        self.write("CHANGELOG.md", CHANGELOG)
        tools = [line.split()[1:3] for line in (ROOT / "scripts/dist.sh").read_text().splitlines() if "    tool " in line]
        self.write("target/tools/.crates.toml", "".join(f'"{name} {version} "\n' for name, version in tools))
        self.git("init")
        self.commit()
        self.git("tag", "--annotate", "--message=Release", "v1.2.3")

    def write(self, name: str, text: str) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def run_command(self, *command: str, exit_code: int = 0, **variables: str) -> subprocess.CompletedProcess[str]:
        env = {"PATH": f"{self.root}/target/path:{os.environ['PATH']}", "HOME": str(self.root), **variables}
        result = subprocess.run(command, cwd=self.root, env=env, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, exit_code, result.stderr)
        return result

    def git(self, *arguments: str) -> str:
        return self.run_command("git", "-c", "user.name=test", "-c", "user.email=test@example.org", *arguments).stdout

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message=Change")


class ReleaseTest(RepositoryTest):
    def assert_refused(self, message: str, **variables: str) -> None:
        self.assertIn(message, self.run_command("scripts/release.py", exit_code=1, **variables).stderr)
        self.assertFalse((self.out / "SHA256SUMS").exists())

    def test_builds_every_file_for_both_architectures(self) -> None:
        self.write("target/dist/hepto-node_1.2.2-1_x86_64.deb", "an earlier release")
        self.run_command("scripts/release.py")
        names = ["-1.2.3-{}", "-1.2.3-{}-linux.tar.gz", "-1.2.3-{}.cdx.json", "-1.2.3-1.{}.rpm", "_1.2.3-1_{}.deb"]
        expected = {"hepto-node" + name.format(arch) for name in names for arch in ["aarch64", "x86_64"]}
        expected |= {"BUILD.json", "RELEASE-NOTES.md"}
        self.assertEqual({path.name for path in self.out.iterdir()}, expected | {"SHA256SUMS"})
        checked = self.run_command("sh", "-c", "cd target/dist && sha256sum --check --strict SHA256SUMS").stdout
        self.assertEqual(set(checked.splitlines()), {f"{name}: OK" for name in expected})
        self.assertEqual(json.loads((self.out / "BUILD.json").read_text())["commit"], self.git("rev-parse", "HEAD").strip())
        self.run_command("scripts/dist-check.sh")

    def test_notes_are_the_section_of_the_version(self) -> None:
        self.run_command("scripts/release.py", OUT="target/other")
        self.assertEqual(
            (self.root / "target/other/RELEASE-NOTES.md").read_text(),
            "# hepto-node 1.2.3 (2030-01-02)\n\n## Features\n\n"
            "See the guide (`docs/cluster/upgrade.md`), above and [k3s](https://k3s.io).\n",
        )

    def test_refuses_modified_file(self) -> None:
        self.write("crates/file", "changed")
        self.assert_refused("M crates/file")

    def test_refuses_untracked_file(self) -> None:
        self.git("config", "status.showUntrackedFiles", "no")
        self.write("crates/new", "")
        self.assert_refused("?? crates/new")

    def test_refuses_commit_after_the_tag(self) -> None:
        self.commit()
        self.assert_refused("HEAD is not the tag v1.2.3")

    def test_refuses_tag_of_another_version(self) -> None:
        self.write("Cargo.toml", 'version = "1.2.4"\n')
        self.commit()
        self.git("tag", "v1.2.5")
        self.git("branch", "v1.2.4")
        self.assert_refused("there is no tag v1.2.4")

    def test_refuses_unfinished_changelog(self) -> None:
        for changelog, message in [
            ("## 1.2.30\n\nText.\n", "has no notes"),
            ("## 1.2.3\n\n## 1.2.2\n\nText.\n", "has no notes"),
            ("## 1.2.3 (unreleased)\n\nText.\n", "marks 1.2.3 as unreleased"),
        ]:
            self.write("CHANGELOG.md", changelog)
            self.commit()
            self.git("tag", "--force", "v1.2.3")
            self.assert_refused(message)

    def test_refuses_partial_or_prebuilt_release(self) -> None:
        for name in ["ARCH", "EMBED_K3S", "ONLY", "PROGRAM"]:
            self.assert_refused(f"{name} is set", **{name: "value"})

    def test_refuses_glibc_toolchain(self) -> None:
        self.assert_refused("needs an x86-64 machine with rustup", HOST_TARGET="x86_64-unknown-linux-gnu")

    def test_failed_build_leaves_no_checksums(self) -> None:
        self.write("target/dist/SHA256SUMS", "")
        self.assert_refused("scripts/dist.sh", DURING_BUILD="exit 1")

    def test_detects_edit_during_the_build(self) -> None:
        self.assert_refused("the work tree has changed", DURING_BUILD="echo changed >crates/file")


class BuildDependenciesTest(RepositoryTest):
    """Without BUILD_ONLY, scripts/toolchain.sh installs the tests' daemons."""

    def setUp(self) -> None:
        super().setUp()
        for name in ["Makefile", "scripts/cross.sh"]:
            shutil.copy(ROOT / name, self.root / name)
        log_call = 'echo "BUILD_ONLY=$BUILD_ONLY $*" >>target/calls'
        self.write("scripts/toolchain.sh", f"#!/bin/sh\n{log_call}\n{STUBS['scripts/toolchain.sh']}\n")
        self.write("target/path/rustup", "#!/bin/sh\n").chmod(0o755)
        self.commit()
        self.git("tag", "--force", "v1.2.3")

    def assert_build_only(self, first_call: str) -> None:
        calls = (self.root / "target/calls").read_text().splitlines()
        self.assertEqual(calls[0], f"BUILD_ONLY=1 {first_call}")
        self.assertEqual({call.split()[0] for call in calls}, {"BUILD_ONLY=1"}, calls)

    def test_dist_installs_only_build_tools(self) -> None:
        self.run_command("make", "dist")
        self.assert_build_only("python3:python3 git:git")

    def test_release_installs_only_build_tools(self) -> None:
        self.run_command("make", "release")
        self.assert_build_only("python3:python3 git:git")

    def test_static_build_installs_only_build_tools(self) -> None:
        shutil.copy(ROOT / "scripts/static.sh", self.root / "scripts")
        for target in ["", "aarch64-unknown-linux-musl"]:
            result = self.run_command("scripts/static.sh", exit_code=1, TARGET=target, CARGO_BUILD_JOBS="1")
            self.assertIn("a test ran cargo", result.stderr)
        self.assert_build_only("")

    def test_cross_build_calls_no_fortified_functions(self) -> None:
        """Ubuntu's compiler enables them by default, and musl lacks them."""
        source = "#include <string.h>\nchar buffer[8];\nvoid copy(char *from, size_t size) { memcpy(buffer, from, size); }\n"
        self.write("target/copy.c", source)
        for level in [2, 3]:
            compiler = f'#!/bin/sh\nexec cc -U_FORTIFY_SOURCE -D_FORTIFY_SOURCE={level} "$@"\n'
            self.write("target/path/aarch64-linux-gnu-gcc", compiler).chmod(0o755)
            script = ". scripts/cross.sh; $CC_aarch64_unknown_linux_musl -O2 {} -S -o - target/copy.c"
            for flags, is_fortified in [("", True), ("$CFLAGS_aarch64_unknown_linux_musl", False)]:
                assembly = self.run_command("sh", "-ec", script.format(flags), target="aarch64-unknown-linux-musl").stdout
                self.assertEqual("__memcpy_chk" in assembly, is_fortified, assembly)


class DistCheckTest(RepositoryTest):
    def setUp(self) -> None:
        super().setUp()
        self.dist()

    def dist(self, **variables: str) -> None:
        self.run_command("scripts/dist.sh", ARCH="x86_64", ONLY="deb apt", **variables)
        self.run_command("scripts/dist-check.sh", **variables)

    def assert_refused(self, message: str, **variables: str) -> None:
        self.assertIn(message, self.run_command("scripts/dist-check.sh", exit_code=1, **variables).stderr)

    def test_refuses_another_commit(self) -> None:
        self.commit()
        self.assert_refused("were built from commit")
        self.assert_refused("were built from commit", ONLY="apt")

    def test_refuses_changed_work_tree(self) -> None:
        for name in ["crates/file", "crates/untracked"]:
            for text in ["first", "second"]:
                self.write(name, text)
                self.assert_refused("the work tree has changed")
                self.dist()

    def test_accepts_touched_source(self) -> None:
        os.utime(self.root / "crates/file", (0, 0))
        self.run_command("scripts/dist-check.sh")

    def test_refuses_changed_file(self) -> None:
        for name, message in [
            (f"apt/{DEB}", f"apt/{DEB} differs"),
            (DEB, f"{DEB} has changed"),
            ("BUILD.json", "BUILD.json is invalid"),
        ]:
            (self.out / name).write_text("changed")
            self.assert_refused(message)

    def test_refuses_missing_file(self) -> None:
        for name in ["apt/InRelease", f"apt/{DEB}", DEB, "SHA256SUMS", "BUILD.json"]:
            (self.out / name).unlink()
            self.assert_refused(f"  {name} is missing")

    def test_refuses_file_of_another_build(self) -> None:
        (self.out / "hepto-node-1.2.2-1.x86_64.rpm").touch()
        self.assert_refused("hepto-node-1.2.2-1.x86_64.rpm is not in SHA256SUMS")

    def test_prebuilt_binary_must_be_named(self) -> None:
        self.dist(PROGRAM="target/program")
        self.assert_refused("prebuilt binary of unknown source")
        self.write("target/program", "another binary")
        self.assert_refused("not built from this PROGRAM", PROGRAM="target/program")
