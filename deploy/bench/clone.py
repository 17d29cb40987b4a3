"""`skiff cluster run --from` of a cluster with 20 pods, 50 CRDs, 1 GB of images and a 100 MB volume, run by an ordinary user."""

import hashlib
import io
import json
import os
import sys
import tarfile
import time
from pathlib import Path

from .host import Figures, millis, run
from .local import NOBODY, cluster, prepare_user

PODS, CRDS, IMAGES, IMAGE_MEGABYTES, ROUNDS = 20, 50, 10, 100, 5


def archive(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o755
            tar.addfile(member, io.BytesIO(data))
    return output.getvalue()


def image(name: str) -> bytes:
    layer = archive({"busybox": Path("/bin/busybox").read_bytes(), "data": os.urandom(IMAGE_MEGABYTES * 10**6)})
    config = {"os": "linux", "architecture": run("dpkg", "--print-architecture").strip(),
              "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}}
    manifest = [{"RepoTags": [name], "Config": "config.json", "Layers": ["layer.tar"]}]
    return archive({"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()})


def skiff(*arguments: object) -> None:
    run("./skiff", *arguments, user=NOBODY, group=NOBODY, extra_groups=[], env={"HOME": os.getcwd()})


def pod(number: int) -> dict[str, object]:
    container: dict[str, object] = {"name": "c", "image": f"bench.test/app:{number % IMAGES}", "command": ["/busybox", "sleep", "inf"]}
    spec: dict[str, object] = {"containers": [container], "terminationGracePeriodSeconds": 0}
    if number == 0:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/volume"}]
        spec["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"pod-{number}"}, "spec": spec}


def crd(number: int) -> dict[str, object]:
    fields = {f"field{field}": {"type": "string", "description": "A field. " * 20} for field in range(100)}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "properties": fields}}}
    spec = {"group": "bench.test", "scope": "Namespaced", "names": {"plural": f"kind{number}s", "kind": f"Kind{number}"}, "versions": [version]}
    return {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"kind{number}s.bench.test"},
            "spec": spec}


def measure() -> Figures:
    prepare_user()
    cluster("create", "source")
    for number in range(IMAGES):
        print(f"    importing image {number + 1} of {IMAGES}", file=sys.stderr)
        Path("image.tar").write_bytes(image(f"bench.test/app:{number}"))
        skiff("image", "import", "image.tar")
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
             "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
    items = [claim, *map(crd, range(CRDS)), *map(pod, range(PODS))]
    Path("objects.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    skiff("create", "-f", "objects.json")
    skiff("wait", "pods", "--all", "--for=condition=Ready", "--timeout=5m")
    skiff("exec", "pod-0", "--", "/busybox", "cp", "/data", "/volume/data")
    for state in "Running", "Stopped":
        for _ in range(ROUNDS):
            os.sync()
            begin, started = time.monotonic(), time.time()
            cluster("run", "--from", "source", "--", "touch", "ready")
            yield f"{state} source: until the pods are Ready, ms", (os.stat("ready").st_mtime - started) * 1000
            yield f"{state} source: until the clone is deleted, ms", millis(begin)
        cluster("stop", "source")
