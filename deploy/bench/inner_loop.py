"""From a pushed one-line change of a 100 MB image to a Ready pod, in a local cluster with a registry."""

import hashlib
import http.client
import io
import json
import os
import statistics
import subprocess
import tarfile
import time
from pathlib import Path

from .host import Figures, millis, require, run, wait_for
from .local import NOBODY, cluster, prepare_user

PORT = 5000
BASE_BYTES = 100_000_000
CHANGES = 5


def layer(files: dict[str, bytes]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(content), 0o755
            tar.addfile(member, io.BytesIO(content))
    return archive.getvalue()


def send(method: str, path: str, body: bytes = b"") -> int:
    connection = http.client.HTTPConnection("127.0.0.1", PORT, timeout=120)
    connection.request(method, f"/v2/app/{path}", body)
    return connection.getresponse().status


def push_blob(kind: str, content: bytes) -> dict[str, object]:
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    require(send("POST", f"blobs/uploads/?digest={digest}", content) == 201, "the registry rejected a blob")
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(content)}


def push(base: dict[str, object], number: int) -> int:
    """Pushes a version of the program, and returns the size of its layer."""
    content = layer({"app": f"trap exit TERM; echo version {number}; /busybox sleep 1000 & wait\n".encode()})
    layers = [base, push_blob("layer.v1.tar", content)]
    config = {"os": "linux", "config": {"Cmd": ["/busybox", "sh", "/app"]}, "rootfs": {"diff_ids": [one["digest"] for one in layers]}}
    manifest = {"schemaVersion": 2, "config": push_blob("config.v1+json", json.dumps(config).encode()), "layers": layers}
    require(send("PUT", f"manifests/{number}", json.dumps(manifest).encode()) == 201, "the registry rejected a manifest")
    return len(content)


def skiff(*arguments: object) -> str:
    return run("./skiff", *arguments, user=NOBODY, group=NOBODY, extra_groups=[], env={"HOME": os.getcwd()})


def disk_bytes() -> int:
    """A file with several links counts once. The status is ignored, because files vanish meanwhile."""
    done = subprocess.run(["du", "--total", "-sB1", ".cache", ".local"], capture_output=True, text=True, check=False)
    return int(done.stdout.split()[-2])


def measure() -> Figures:
    prepare_user()
    cluster("create", f"--registry={PORT}")
    base = push_blob("layer.v1.tar", layer({"busybox": Path("/bin/busybox").read_bytes(), "data": os.urandom(BASE_BYTES)}))
    push(base, 0)
    skiff("create", "deployment", "app", "--image", f"localhost:{PORT}/app:0")
    skiff("rollout", "status", "deployment/app", "--timeout=3m")
    durations, sizes = [], []
    for number in range(1, CHANGES + 1):
        # An edit takes at least this long.
        time.sleep(1)
        before = disk_bytes()
        layer_bytes = push(base, number)
        begin = time.monotonic()
        skiff("set", "image", "deployment/app", f"app=localhost:{PORT}/app:{number}")
        skiff("rollout", "status", "deployment/app", "--timeout=3m")
        durations.append(millis(begin))
        wait_for("the old pod to end", lambda: len(skiff("get", "pods", "-o", "name").split()) == 1)
        require(f"version {number}" in skiff("logs", "deployment/app"), "the pod runs another version")
        sizes.append((disk_bytes() - before - layer_bytes) / 1000)
    yield "From the push to the end of the rollout, ms", statistics.median(durations)
    yield "Disk for each change beyond its layer, kB", statistics.mean(sizes)
    cluster("delete")
