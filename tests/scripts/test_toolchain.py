"""Tests scripts/toolchain.sh and scripts/as-root.sh with a PATH of stubs, as on a machine that lacks the packages."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class ToolchainTest(unittest.TestCase):
    def setUp(self) -> None:
        self.bin = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.bin)
        for name in ["cut", "env", "grep", "sed", "sort", "uname"]:
            (self.bin / name).symlink_to(shutil.which(name))
        self.stub("id", "echo 1000")
        self.stub("cargo", "")
        self.stub("rustc", "echo rustc 1.200.0")
        self.stub("apt-get", 'echo "${VIA:-directly}: apt-get $*" >&2')
        self.stub("sudo", 'while [ "${1#-}" != "$1" ]; do shift; done; VIA=sudo "$@"')

    def stub(self, name: str, script: str) -> None:
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def run_script(self, exit_code: int = 0, **variables: str) -> str:
        env = {"PATH": str(self.bin), **variables}
        result = subprocess.run(["scripts/toolchain.sh"], cwd=ROOT, env=env, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, exit_code, result.stderr)
        return result.stderr

    def test_user_installs_packages_through_sudo(self) -> None:
        output = self.run_script()
        self.assertRegex(output, "sudo: apt-get .* install .* gcc .* restic ")
        self.assertNotIn("directly", output)

    def test_build_needs_no_test_packages(self) -> None:
        output = self.run_script(BUILD_ONLY="1")
        self.assertRegex(output, "installing Debian packages: gcc libc6-dev musl-tools( ca-certificates)?\n")

    def test_only_root_works_without_sudo(self) -> None:
        (self.bin / "sudo").unlink()
        self.assertIn("install sudo, or run make as root", self.run_script(1))
        self.stub("id", "echo 0")
        self.assertRegex(self.run_script(), "directly: apt-get .* install ")

    def test_old_rust_is_reported(self) -> None:
        self.stub("rustc", "echo rustc 1.63.0")
        self.assertIn("Rust 1.63.0 is older than", self.run_script(1))

    def test_rustup_failure_is_reported(self) -> None:
        self.stub("rustup", '[ "$1" = toolchain ] || { echo download failed; exit 1; }')
        self.assertIn("download failed", self.run_script(1))
