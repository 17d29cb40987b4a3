#!/usr/bin/env python3
"""A registry on 127.0.0.1:5000 that has an image app:N for every number N: the demo's layer, and
one with 3 MiB of random data. It prints a line when it is listening."""

import gzip
import hashlib
import http.server
import json
import pathlib
import random
import sys

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[4] / "deploy/demo"))
from image import archive, layer, member  # noqa: E402

OCI = "application/vnd.oci.image."
DATA_BYTES = 3 << 20
MAX_BLOBS = 30


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def compress(data):
    return gzip.compress(data, compresslevel=1, mtime=0)


BASE = layer("1")
PACKED_BASE = compress(BASE)
blobs = {}  # the most recently used last


def store(kind, data):
    name = digest(data)
    blobs.pop(name, None)
    blobs[name] = data
    for old in list(blobs)[:-MAX_BLOBS]:
        blobs.pop(old, None)
    return {"mediaType": OCI + kind, "digest": name, "size": len(data)}


def manifest(number):
    own = archive([member("data", random.Random(number).randbytes(DATA_BYTES), 0o644)])
    config = {
        "architecture": "amd64", "os": "linux",
        "config": {"Cmd": ["sleep", "3600"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(BASE), digest(own)]},
    }
    document = json.dumps({
        "schemaVersion": 2, "mediaType": OCI + "manifest.v1+json",
        "config": store("config.v1+json", json.dumps(config).encode()),
        "layers": [store("layer.v1.tar+gzip", packed) for packed in (PACKED_BASE, compress(own))],
    }).encode()
    store("manifest.v1+json", document)
    return document


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        name = self.path.partition("?")[0].rpartition("/")[2]
        data = manifest(int(name)) if name.isdigit() else blobs.get(name) if name else b"{}"
        if data is None:
            return self.send_error(404)
        self.send_response(200)
        is_manifest = "/manifests/" in self.path
        self.send_header("Content-Type", OCI + "manifest.v1+json" if is_manifest else "application/octet-stream")
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Docker-Content-Digest", digest(data))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(data)

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


server = http.server.ThreadingHTTPServer(("127.0.0.1", 5000), Handler)
print("listening", flush=True)
server.serve_forever()
