"""Tests scripts/install.sh in a temporary source tree and DESTDIR, with a stub binary and a stub `make static`."""

import gzip
import os
import pwd
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BINARY = "usr/local/bin/hepto-node"
UNIT = "etc/systemd/system/hepto-node@.service"
PULL_UNIT = "etc/systemd/system/hepto-pull@"
MAN_DIR = "usr/local/share/man/man1"

STUB_BINARY = """#!/bin/sh
case $1 in
    --version) echo hepto-node 1.0 ;;
    man) mkdir -p "$3" && echo page | tee "$3/hepto-node.1" >"$3/hepto-node-run.1" ;;
    completions) echo "$2" ;;
esac
"""
STUB_MAKEFILE = "static:\n\tmkdir -p target\n\tcp crates/stub target/hepto-node\n"


class InstallTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, directory)
        directory.chmod(0o755)
        self.source = directory / "source tree"
        self.destdir = directory / "dest dir"
        units = ["dist/hepto-node@.service", "dist/hepto-pull@.service", "dist/hepto-pull@.timer"]
        for name in ["scripts/install.sh", "dist/package.sh", *units]:
            self.write(self.source / name, (ROOT / name).read_text())
        for name in [".cargo/config.toml", "Cargo.toml", "Cargo.lock", "rust-toolchain.toml", "versions.env"]:
            self.write(self.source / name, "")
        self.write(self.source / "Makefile", STUB_MAKEFILE)
        self.write(self.source / "scripts/toolchain.sh", '#!/bin/sh\necho "$(id -u) $BUILD_USER" >packages-installed\n')
        self.write(self.source / "crates/stub", STUB_BINARY)
        self.built = self.source / "target/hepto-node"

    def write(self, path: Path, text: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def run_script(self, action: str, exit_code: int = 0, **variables: str) -> str:
        result = subprocess.run(
            [self.source / "scripts/install.sh", action],
            env={"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin", "DESTDIR": str(self.destdir), **variables},
            umask=0o077,
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(result.returncode, exit_code, result.stderr)
        return result.stderr

    def installed(self) -> dict[str, int]:
        """Returns the mode of every file in DESTDIR."""
        files = (path for path in self.destdir.rglob("*") if path.is_file())
        return {str(path.relative_to(self.destdir)): path.stat().st_mode & 0o777 for path in files}

    def test_installs_and_uninstalls_all_files(self) -> None:
        self.run_script("install")
        expected = {
            BINARY: 0o755,
            UNIT: 0o644,
            f"{PULL_UNIT}.service": 0o644,
            f"{PULL_UNIT}.timer": 0o644,
            f"{MAN_DIR}/hepto-node.1.gz": 0o644,
            f"{MAN_DIR}/hepto-node-run.1.gz": 0o644,
            "usr/local/share/bash-completion/completions/hepto-node": 0o644,
            "usr/local/share/fish/vendor_completions.d/hepto-node.fish": 0o644,
            "usr/local/share/zsh/site-functions/_hepto-node": 0o644,
        }
        self.assertEqual(self.installed(), expected)
        self.assertEqual(gzip.decompress((self.destdir / MAN_DIR / "hepto-node.1.gz").read_bytes()), b"page\n")
        self.run_script("uninstall")
        self.assertEqual(self.installed(), {})

    def test_unit_uses_prefix_without_destdir(self) -> None:
        self.run_script("install", PREFIX="/opt/hepto/")
        lines = (self.destdir / UNIT).read_text().splitlines()
        commands = [line.split()[0] for line in lines if line.startswith(("ExecStart=", "ExecReload="))]
        self.assertEqual(commands, ["ExecStart=/opt/hepto/bin/hepto-node", "ExecReload=/opt/hepto/bin/hepto-node"])
        self.assertIn("=/opt/hepto/bin/hepto-node volume pull", (self.destdir / f"{PULL_UNIT}.service").read_text())
        self.assertIn("opt/hepto/bin/hepto-node", self.installed())

    def test_rejects_invalid_prefix(self) -> None:
        for prefix in ["relative", "/with space", "/100%"]:
            self.assertIn("absolute paths", self.run_script("install", 1, PREFIX=prefix))
        self.assertEqual(self.installed(), {})

    def test_builds_only_when_a_source_file_is_newer(self) -> None:
        prebuilt = STUB_BINARY.replace("1.0", "0.9")
        self.write(self.built, prebuilt)
        self.assertIn("hepto-node 0.9", self.run_script("install"))
        os.utime(self.built, (0, 0))
        self.assertIn("hepto-node 1.0", self.run_script("install"))

    def test_root_builds_as_owner_of_source_tree(self) -> None:
        self.assertEqual(os.geteuid(), 0, "this test needs root")
        owner = pwd.getpwnam("nobody").pw_uid
        for path in [self.source, *self.source.rglob("*")]:
            os.chown(path, owner, -1)
        self.run_script("install")
        self.assertEqual((self.source / "packages-installed").read_text(), "0 nobody\n")
        self.assertEqual(self.built.stat().st_uid, owner)
        self.assertEqual((self.destdir / BINARY).stat().st_uid, 0)

    def test_failed_build_prints_fix(self) -> None:
        self.write(self.source / "Makefile", "static:\n\tfalse\n")
        self.assertIn("make static && sudo make install", self.run_script("install", 1))
        self.assertEqual(self.installed(), {})

    def test_upgrade_does_not_overwrite_open_binary(self) -> None:
        self.run_script("install")
        self.write(self.destdir / MAN_DIR / "hepto-node-obsolete.1.gz", "")
        self.write(self.built, STUB_BINARY.replace("1.0", "2.0"))
        with (self.destdir / BINARY).open() as previous:
            self.run_script("install")
            self.assertEqual(previous.read(), STUB_BINARY)
        self.assertIn("2.0", (self.destdir / BINARY).read_text())
        self.assertNotIn(f"{MAN_DIR}/hepto-node-obsolete.1.gz", self.installed())

    def test_broken_binary_keeps_installed_version(self) -> None:
        self.run_script("install")
        self.write(self.built, "#!/bin/sh\nexit 1\n")
        self.assertIn("does not run on this machine", self.run_script("install", 1))
        self.assertEqual((self.destdir / BINARY).read_text(), STUB_BINARY)

    def test_modified_unit_is_backed_up(self) -> None:
        self.write(self.destdir / UNIT, "modified")
        self.run_script("install")
        self.assertEqual((self.destdir / f"{UNIT}~").read_text(), "modified")

    def test_refuses_to_change_a_package_installation(self) -> None:
        self.write(self.destdir / "usr/lib/systemd/system/hepto-node@.service", "")
        self.write(self.destdir / "usr/bin/hepto-node", "")
        before = self.installed()
        self.assertIn("package manager", self.run_script("install", 1))
        self.assertIn("package manager", self.run_script("uninstall", 1, PREFIX="/usr"))
        self.assertEqual(self.installed(), before)

    def test_uninstall_needs_force_while_nodes_exist(self) -> None:
        self.run_script("install")
        self.write(self.destdir / "etc/hepto/mars.toml", "")
        before = self.installed()
        self.assertIn("mars.toml", self.run_script("uninstall", 1))
        self.assertEqual(self.installed(), before)
        self.run_script("uninstall", FORCE="1")
        self.assertEqual(list(self.installed()), ["etc/hepto/mars.toml"])

    def test_uninstall_keeps_unit_of_another_prefix(self) -> None:
        self.run_script("install", PREFIX="/opt/hepto")
        self.run_script("install")
        self.run_script("uninstall", PREFIX="/opt/hepto")
        self.assertIn(UNIT, self.installed())
