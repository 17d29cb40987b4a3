#!/usr/bin/env python3
"""Prepares a directory for Debian's docker-registry, without a container engine: registry.py DIR
stores the demo's image as team/web:1. Serve it with `docker-registry serve DIR/config.yml`."""

import gzip
import hashlib
import json
import pathlib
import platform
import sys

sys.dont_write_bytecode = True

CONFIG = """version: 0.1
log: {{level: error, accesslog: {{disabled: true}}}}
storage: {{filesystem: {{rootdirectory: {directory}}}}}
http: {{addr: "127.0.0.1:5000"}}
"""


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def write(path, data):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)


def store(directory, repository, tag, layers):
    """Stores an image in the layout of the registry's file system driver. The layers are gzipped tars."""
    write(directory / "config.yml", CONFIG.format(directory=json.dumps(str(directory.resolve()))).encode())
    root = directory / "docker/registry/v2"
    links = root / "repositories" / repository

    def blob(media_type, data, kind="_layers"):
        name = digest(data)
        hexadecimal = name.removeprefix("sha256:")
        write(root / "blobs/sha256" / hexadecimal[:2] / hexadecimal / "data", data)
        write(links / kind / "sha256" / hexadecimal / "link", name.encode())
        return {"mediaType": f"application/vnd.oci.image.{media_type}", "digest": name, "size": len(data)}

    config = {
        "architecture": "arm64" if platform.machine() == "aarch64" else "amd64", "os": "linux",
        "config": {"Cmd": ["/serve"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(gzip.decompress(layer)) for layer in layers]},
    }
    manifest = {
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": blob("config.v1+json", json.dumps(config).encode()),
        "layers": [blob("layer.v1.tar+gzip", layer) for layer in layers],
    }
    target = blob("manifest.v1+json", json.dumps(manifest).encode(), "_manifests/revisions")
    write(links / "_manifests/tags" / tag / "current/link", target["digest"].encode())


if __name__ == "__main__":
    import image

    store(pathlib.Path(sys.argv[1]), "team/web", "1", [gzip.compress(image.layer("1"), 1)])
