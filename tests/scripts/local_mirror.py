"""A server on the loopback address that serves files, and images as a registry."""

import gzip
import hashlib
import io
import json
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

OCI = "application/vnd.oci.image"


def tar(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        path = unquote(self.path).removeprefix("/")
        self.server.requests.append(path)
        content = self.server.files.get(path)
        if content is None:
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Type", f"{OCI}.manifest.v1+json" if "/manifests/" in path else "application/octet-stream")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[:-1] if path in self.server.truncated else content)

    def handle(self) -> None:
        # skopeo tries TLS first.
        if self.rfile.peek(1).startswith(b"G"):
            super().handle()
        else:
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")

    def log_message(self, *_arguments: object) -> None:
        pass


class LocalMirror(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.files = {"v2/": b"{}"}
        self.truncated: set[str] = set()
        self.requests: list[str] = []
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()

    def add_image(self, repository: str, tag: str, layers: list[bytes]) -> None:
        def add_blob(kind: str, content: bytes) -> dict:
            self.files[f"v2/{repository}/blobs/{digest(content)}"] = content
            return {"mediaType": f"{OCI}.{kind}", "digest": digest(content), "size": len(content)}

        config = {"os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest(layer) for layer in layers]}}
        manifest = {
            "schemaVersion": 2,
            "config": add_blob("config.v1+json", json.dumps(config).encode()),
            "layers": [add_blob("layer.v1.tar+gzip", gzip.compress(layer, mtime=0)) for layer in layers],
        }
        self.files[f"v2/{repository}/manifests/{tag}"] = json.dumps(manifest).encode()
