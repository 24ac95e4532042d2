"""A directory of downloaded files. Each path names a version, and a file appears there only once it is complete."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO, Protocol
from urllib.parse import quote, urlsplit


class CacheError(Exception):
    """A file cannot be downloaded or built."""


class Source(Protocol):
    @property
    def key(self) -> str:
        """The relative path in the cache."""

    def write(self, cache: "Cache", output: Path) -> None:
        """Creates `output`, whose directory is empty and temporary."""


@dataclass(frozen=True)
class Cache:
    directory: Path
    # A URL without a path. It serves https://HOST/PATH as /HOST/PATH, and is a registry that has each image under its full name.
    mirror: str = ""

    def path(self, source: Source) -> Path:
        return self.directory / source.key

    def fetch(self, source: Source) -> Path:
        """Returns the path of a file. Uses the network only if it is missing."""
        path = self.path(source)
        if not path.is_file():
            print(f"download: {source.key}", flush=True)
            path.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(prefix=".partial-", dir=path.parent) as staging:
                output = Path(staging, path.name)
                source.write(self, output)
                output.chmod(0o755)
                output.rename(path)
        return path


def run(*command: str | Path) -> str:
    """Returns the command's standard output."""
    result = subprocess.run(command, capture_output=True, check=False)
    if result.returncode != 0:
        raise CacheError(f"{command[0]} failed: {result.stderr[-2000:].decode(errors='replace').strip()}")
    return result.stdout.decode(errors="replace")


def download(cache: Cache, location: str, output: Path) -> None:
    url = f"{cache.mirror}/{quote(location)}" if cache.mirror else f"https://{quote(location)}"
    options = "--fail --silent --show-error --location --proto-redir =https --retry 3 --connect-timeout 30 --speed-time 60"
    run("curl", *options.split(), "--output", output, url)


def sha256(path: Path) -> str:
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


@dataclass(frozen=True)
class File:
    # The URL, without "https://".
    key: str
    # The name of a file beside it, with the output of sha256sum or a bare checksum.
    checksums: str | None = None

    def write(self, cache: Cache, output: Path) -> None:
        download(cache, self.key, output)
        if self.checksums is None:
            return
        listing = output.with_name(self.checksums)
        download(cache, str(PurePosixPath(self.key).with_name(self.checksums)), listing)
        lines = [line.split() for line in listing.read_text(errors="replace").splitlines()]
        expected = [words[0] for words in lines if len(words) == 1 or words[1:] == [output.name]]
        if not expected:
            raise CacheError(f"{self.checksums} has no checksum for {output.name}")
        actual = sha256(output)
        if actual != expected[0]:
            raise CacheError(f"checksum mismatch: expected {expected[0]}, got {actual}")


@dataclass(frozen=True)
class Image:
    """A container image for this machine's architecture, in the format of `docker save`. skopeo verifies its digests."""

    repository: str
    tag: str

    @property
    def key(self) -> str:
        return f"{self.repository}-{self.tag}.tar"

    def write(self, cache: Cache, output: Path) -> None:
        name = f"{self.repository}:{self.tag}"
        mirror = urlsplit(cache.mirror)
        source = f"docker://{mirror.netloc}/{name}" if cache.mirror else f"docker://{name}"
        options = ["--src-tls-verify=false"] if mirror.scheme == "http" else []
        run("skopeo", "copy", "--quiet", "--retry-times=3", *options, source, f"docker-archive:{output}:{name}")


def open_member(archive: tarfile.TarFile, path: str) -> IO[bytes]:
    """Raises KeyError if the archive has no such file."""
    members = {PurePosixPath(member.name): member for member in archive}
    file = archive.extractfile(members[PurePosixPath(path)])
    if file is None:
        raise KeyError(path)
    return file


def open_in_image(image: tarfile.TarFile, path: str) -> IO[bytes]:
    """Like `open_member`, for the topmost layer that has the file."""
    [manifest] = json.load(open_member(image, "manifest.json"))
    for layer in reversed(manifest["Layers"]):
        try:
            return open_member(tarfile.TarFile(fileobj=open_member(image, layer)), path)
        except KeyError:
            continue
    raise KeyError(path)


@dataclass(frozen=True)
class Member:
    """A file in a tar archive or in an image."""

    archive: File | Image
    path: str

    @property
    def key(self) -> str:
        return f"{self.archive.key}.d/{PurePosixPath(self.path).name}"

    def write(self, cache: Cache, output: Path) -> None:
        open_file = open_in_image if isinstance(self.archive, Image) else open_member
        try:
            with tarfile.open(cache.fetch(self.archive)) as archive, output.open("wb") as file:
                shutil.copyfileobj(open_file(archive, self.path), file)
        except (KeyError, tarfile.TarError) as error:
            raise CacheError(f"cannot read {self.path} in {self.archive.key}") from error


@dataclass(frozen=True)
class ListedImages:
    """One archive with the images that a program prints with --list-images, and whose names match a regular expression."""

    program: Member
    pattern: str

    @property
    def key(self) -> str:
        return f"{self.program.key}-images.tar"

    def write(self, cache: Cache, output: Path) -> None:
        listed = run(cache.fetch(self.program), "--list-images").split()
        names = sorted({name for name in listed if re.fullmatch(self.pattern, name)})
        if not names:
            raise CacheError(f"{self.program.key} lists none of the expected images")
        merge_images([cache.fetch(Image(*name.rsplit(":", 1))) for name in names], output)


def merge_images(archives: list[Path], output: Path) -> None:
    """Merges archives of `docker save`. Layers and configs are named after their digests, so equal names are equal files."""
    manifests = []
    seen = {"manifest.json", "repositories"}
    with tarfile.open(output, "w") as merged:
        for path in archives:
            with tarfile.open(path) as archive:
                manifests += json.load(open_member(archive, "manifest.json"))
                for member in archive:
                    if member.name not in seen:
                        seen.add(member.name)
                        merged.addfile(member, archive.extractfile(member) if member.isfile() else None)
        content = json.dumps(manifests).encode()
        member = tarfile.TarInfo("manifest.json")
        member.size = len(content)
        merged.addfile(member, io.BytesIO(content))


@dataclass(frozen=True)
class Build:
    """A file that nobody publishes."""

    key: str
    # A shell script that runs in an empty directory, and creates the file "$1".
    script: str

    def write(self, cache: Cache, output: Path) -> None:
        # Outside the repository, whose Cargo settings and Git state would apply.
        with tempfile.TemporaryDirectory() as directory:
            run("bash", "-euo", "pipefail", "-c", f'cd "$2"; {self.script}', "bash", output, directory)
