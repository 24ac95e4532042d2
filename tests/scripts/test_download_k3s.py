"""Tests scripts/download-k3s.sh against a mirror in a temporary directory."""

import hashlib
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / "scripts/download-k3s.sh"
VERSION = "v1.2.3+k3s1"
ARCH, BINARY = {"x86_64": ("amd64", "k3s"), "aarch64": ("arm64", "k3s-arm64")}[os.uname().machine]
IMAGES = f"k3s-airgap-images-{ARCH}.tar.zst"


class DownloadTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, directory)
        self.out = directory / "out"
        self.release = directory / VERSION
        self.release.mkdir()
        self.checksums = self.release / f"sha256sum-{ARCH}.txt"
        with self.checksums.open("w") as checksums:
            for name in [BINARY, IMAGES]:
                (self.release / name).write_text(name)
                print(f"{hashlib.sha256(name.encode()).hexdigest()}  {name}", file=checksums)

    def download(self, version: str = VERSION) -> subprocess.CompletedProcess[str]:
        env = {"PATH": os.environ["PATH"], "HEPTO_K3S_MIRROR": self.release.parent.as_uri(), "HEPTO_K3S_VERSION": version}
        return subprocess.run([SCRIPT, self.out], env=env, capture_output=True, text=True, check=False)

    def assert_fails(self, message: str, version: str = VERSION) -> None:
        result = self.download(version)
        self.assertEqual(result.returncode, 1)
        self.assertIn(message, result.stderr)
        self.assertEqual([path for path in self.out.rglob("*") if path.is_file()], [])

    def test_downloads_binary_and_images(self) -> None:
        result = self.download()
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertTrue(os.access(self.out / "k3s", os.X_OK))
        self.assertEqual((self.out / "images" / IMAGES).read_text(), IMAGES)

    def test_rejects_checksum_mismatch(self) -> None:
        (self.release / IMAGES).write_text("corrupt")
        self.assert_fails("checksum mismatch")

    def test_rejects_missing_checksum(self) -> None:
        self.checksums.write_text("")
        self.assert_fails("has no checksum")

    def test_finds_default_version(self) -> None:
        # The mirror lacks that version, so a failed download shows that a valid one was found.
        self.assert_fails("cannot download", version="")
