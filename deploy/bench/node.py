"""Benchmarks of a single node with real containers."""

import contextlib
import os
import random
import socket
import struct
import threading
import time
from pathlib import Path
from statistics import median

from .api import PODS, TLS, Api, Object, manifest
from .cluster import pod, roll_out, service, skiff, start_containerd, start_control_plane, start_kubelet, start_node, workload
from .host import ADDRESS, Figures, cpu_seconds, mebibytes, millis, require, restart, run, start, succeeds, wait_for
from .programs import program
from .rest import Size

SAMPLES = 5


def cold_start() -> Figures:
    begin = time.monotonic()
    start_node(images=False)
    yield "Cold start to node Ready, including containerd, ms", millis(begin)


def idle(_: str, size: Size) -> Figures:
    pid, seconds = start_node(images=False), size(60, 5)
    time.sleep(seconds)
    cpu, written = cpu_seconds(pid), mebibytes(pid, "write_bytes", "io")
    time.sleep(seconds)
    yield "Anonymous memory of an idle skiff, MiB", mebibytes(pid, "RssAnon")
    yield "Anonymous memory of its containerd, MiB", mebibytes(run("pgrep", "-x", "containerd").strip(), "RssAnon")
    yield "Idle CPU, % of a core", (cpu_seconds(pid) - cpu) * 100 / seconds
    yield f"Idle disk writes in {seconds} s, KiB", mebibytes(pid, "write_bytes", "io") - written


def start_compared_node(side: str) -> None:
    containerd = start_containerd()
    if side == "upstream":
        start_control_plane(side)
        start_kubelet(containerd)
    else:
        start_node(f"--containerd-address={containerd}")


def burst(side: str, size: Size) -> Figures:
    start_compared_node(side)
    wait_for("the node to lose its taints", lambda: not Api().get("/api/v1/nodes/bench")["spec"].get("taints"))
    count, events, running, begin = size(110, 5), Api().watch(PODS), set[str](), time.monotonic()
    Api().create(workload(pod("burst"), count))
    while len(running) < count:
        if (item := next(events))["status"]["phase"] == "Running":
            running.add(item["metadata"]["name"])
    yield f"Burst of {count} pods, until all run, s", time.monotonic() - begin


def pod_start(side: str, size: Size) -> Figures:
    start_compared_node(side)
    api, events, times = Api(), Api(timeout=120).watch(PODS), []
    for number in range(1 + size(5, 2)):
        # Upstream's kubelet polls its containers once a second. A fixed pause would always hit the same part of that second.
        time.sleep(1 + random.random())
        begin, name = time.monotonic(), f"pod-{number}"
        api.create(pod(name))
        next(item for item in events if item["metadata"]["name"] == name and item["status"]["phase"] == "Running")
        times.append(millis(begin))
    yield "Pod start, create to Running, ms", median(times[1:])


def overhead(_: str, size: Size) -> Figures:
    def memory() -> tuple[float, int]:
        """The PSS of all processes except the containers' own, and the number of those."""
        time.sleep(size(30, 2))
        commands = {path.parent.name: path.read_bytes() for path in Path("/proc").glob("[0-9]*/cmdline")}
        others = [pid for pid, command in commands.items() if command and not command.startswith(b"sleep\x00100000")]
        return sum(mebibytes(pid, "Pss", "smaps_rollup") for pid in others), sum(map(bool, commands.values())) - len(others)

    start_node()
    count, (before, _containers) = size(50, 4), memory()
    roll_out(workload(pod("two", containers=2), count))
    after, containers = memory()
    require(containers == 2 * count, f"{containers} of {2 * count} containers are running")
    yield "Node overhead per pod of two containers, PSS, MiB", (after - before) / count


def delete(objects: list[Object]) -> None:
    skiff("delete", "-f", "-", "--grace-period=0", objects=objects)
    wait_for("the shims to exit", lambda: not succeeds("pgrep", "-f", "containerd-shim"))
    time.sleep(1)


def start_with_client(label: str, *objects: Object) -> Figures:
    """The last object is the pod. The first run warms the caches and is not counted."""
    for number in range(1 + SAMPLES):
        begin = time.monotonic()
        skiff("create", "-f", "-", objects=list(objects))
        skiff("wait", "pod", objects[-1]["metadata"]["name"], "--for=jsonpath={.status.phase}=Running", "--timeout=20s")
        yield from [(label, millis(begin))] * (number > 0)
        delete(list(objects))


def pods() -> Figures:
    start_node()
    yield from start_with_client("One pod, create to Running, including two client calls, ms", pod("one"))
    for number in range(SAMPLES):
        many, events, begin = [pod(f"many-{number}-{n}") for n in range(20)], Api(timeout=60).watch(PODS), time.monotonic()
        skiff("create", "-f", "-", objects=many)
        running: dict[str, float] = {}
        while len(running) < len(many):
            if (item := next(events))["status"]["phase"] == "Running":
                running.setdefault(item["metadata"]["name"], millis(begin))
        yield "20 pods at once, the median pod, ms", median(running.values())
        yield "20 pods at once, the last pod, ms", max(running.values())
        delete(many)


def with_footprint(pid: int, work: Figures) -> Figures:
    def sample() -> None:
        while True:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(sum(file.stat().st_blocks for file in Path("data/store").rglob("*")) / 2048)
            time.sleep(0.5)

    sizes: list[float] = []
    threading.Thread(target=sample, daemon=True).start()
    yield from work
    yield "Peak memory, MiB", mebibytes(pid, "VmHWM")
    yield "Peak store size on disk, MiB", max(sizes)
    time.sleep(120)
    yield "Memory two minutes later, MiB", mebibytes(pid)
    yield "Anonymous memory two minutes later, MiB", mebibytes(pid, "RssAnon")
    yield "Store size on disk two minutes later, MiB", sizes[-1]


def churn(seconds: str = "420") -> Figures:
    def work() -> Figures:
        start("pods", program("skiff"), "get", "pods", "-w", "--no-headers")
        begin, cpu = time.monotonic(), cpu_seconds(pid)
        while time.monotonic() - begin < int(seconds):
            for step in "scale --replicas=6", "rollout status --timeout=60s", "rollout restart", "scale --replicas=1", "rollout status --timeout=60s":
                skiff(*step.split(), "deployment/churn")
            print(f"    {time.monotonic() - begin:.0f} s: {mebibytes(pid):.1f} MiB", end="\r", flush=True)
        print()
        count = len({row.split()[0] for row in Path("pods.log").read_text().splitlines()})
        yield f"Pods in {seconds} s", count
        yield "Server CPU per pod, ms", (cpu_seconds(pid) - cpu) * 1000 / count

    pid = start_node()
    roll_out(workload(pod("churn"), 1))
    return with_footprint(pid, work())


def services() -> Figures:
    def work() -> Figures:
        begin = time.monotonic()
        skiff("create", "-f", "-", objects=[service(f"s{number}", "many") for number in range(500)])
        roll_out(workload(pod("many"), 110))
        yield "110 pods started behind each of 500 Services, s", time.monotonic() - begin

    return with_footprint(start_node(), work())


def names() -> Figures:
    start_node()
    api, dns = Api(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    dns.settimeout(5)
    for number in range(1 + SAMPLES):
        time.sleep(0.5)
        labels = b"".join(bytes([len(label)]) + label for label in f"name-{number}.default.svc.cluster.local.".encode().split(b"."))
        query, begin = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!HH", 1, 1), time.monotonic()
        api.create(manifest("v1", "Service", f"name-{number}", spec={"ports": [{"port": 80}]}))
        # These two bytes are the number of answers.
        while dns.sendto(query, ("10.43.0.10", 53)) and dns.recv(512)[6:8] == b"\0\0":
            require(millis(begin) < 10_000, "the Service's name did not resolve within 10 s")
            time.sleep(0.0002)
        yield from [("Service created to name resolving, ms", millis(begin))] * (number > 0)
    roll_out(workload(pod("web", container={"command": ["/serve"]}), 3))
    skiff("expose", "deployment", "web", "--port=8080")
    skiff("create", "ingress", "web", "--rule=web.test/*=web:8080")
    time.sleep(2)
    for number in range(1 + SAMPLES):
        begin = time.monotonic()
        skiff("trace", "http://web.test/")
        yield from [("skiff trace of an Ingress URL with 3 pods, as a process, ms", millis(begin))] * (number > 0)


def scrape() -> Figures:
    """The TLS handshake is not counted, because Prometheus reuses its connections. curl 7.88 often adds 200 ms over HTTP/2."""
    start_node()
    resources = {"requests": {"cpu": "1m", "memory": "4Mi"}, "limits": {"cpu": "500m", "memory": "64Mi"}}
    roll_out(workload(pod("web", container={"command": ["/serve"], "resources": resources, "readinessProbe": {"tcpSocket": {"port": 8080}}}), 110))
    skiff("create", "clusterrolebinding", "scraper", "--clusterrole=system:monitoring", "--serviceaccount=default:default")
    curl = ["curl", "-sSf", "--http1.1", "--max-time", 30, "--cacert", f"{TLS}/cluster-ca.crt", "-o", "page",
            "--oauth2-bearer", skiff("create", "token", "default").strip(), "-w", "%{time_appconnect} %{time_total}"]
    time.sleep(5)
    for path in "/metrics/cadvisor", "/metrics", "/metrics/probes":
        times = [run(*curl, f"https://{ADDRESS}:10250{path}").split() for _ in range(1 + SAMPLES)]
        yield from ((f"{path} with 110 pods, ms", (float(end) - float(connected)) * 1000) for connected, end in times[1:])
        yield f"{path}: samples", sum(not row.startswith("#") for row in Path("page").read_text().splitlines())
        yield f"{path}: size, KiB", Path("page").stat().st_size / 1024


def claim(name: str) -> Object:
    return manifest("v1", "PersistentVolumeClaim", name, spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}})


def pod_with_claims(name: str, claims: list[str], **spec: object) -> Object:
    volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims]
    return pod(name, 1, {"volumeMounts": [{"name": claim, "mountPath": f"/{claim}"} for claim in claims]}, **{"volumes": volumes, **spec})


def bind_claims(pid: int, count: int, rest: int) -> Figures:
    """Ten claims share a pod, without which they are not bound. Its node has no kubelet, so that no container takes CPU time."""
    def create(first: int) -> None:
        api = Api()
        for number in range(first, count, 100):
            claims = [f"many-{n}" for n in range(number, min(count, number + 10))]
            for item in *map(claim, claims), pod_with_claims(claims[0], claims, nodeSelector={"hollow": "yes"}, tolerations=[{"operator": "Exists"}]):
                api.create(item)

    time.sleep(rest)
    yield "Idle memory before the claims, MiB", mebibytes(pid)
    capacity = {"cpu": "64", "memory": "256Gi", "pods": "2000"}
    status = {"capacity": capacity, "allocatable": capacity, "conditions": [{"type": "Ready", "status": "True"}]}
    Api().create(manifest("v1", "Node", "", metadata={"name": "hollow", "labels": {"hollow": "yes"}}, status=status), "")
    events, begin, bound = Api(timeout=60).watch("/api/v1/persistentvolumeclaims"), time.monotonic(), set[str]()
    for first in range(0, 100, 10):
        threading.Thread(target=create, args=(first,)).start()
    while len(bound) < count:
        if (item := next(events))["status"]["phase"] == "Bound":
            bound.add(item["metadata"]["name"])
    yield f"{count:,} claims from 10 clients at once, all bound, ms", millis(begin)
    time.sleep(rest)
    yield "Idle memory after the claims, MiB", mebibytes(pid)


def volumes() -> Figures:
    def mounts() -> set[str]:
        return {row for row in Path("/proc/self/mountinfo").read_text().splitlines() if f" {Path.cwd()}/" in row}

    def recovered() -> int:
        """The number of pods whose volume has the key that was added to the Secret after the restart."""
        return sum(Path(row.split()[4], "added").exists() for row in before)

    # REST is in seconds, and by default longer than the 75 for which the server keeps its history.
    claims, count, rest = (int(os.environ.get(name) or default) for name, default in {"CLAIMS": 1000, "PODS": 200, "REST": 120}.items())
    pid = start_node("--max-pods=250")
    yield from start_with_client("A pod, create to Running, ms", pod("without"))
    yield from start_with_client("The same with a new claim, ms", claim("data"), pod_with_claims("with", ["data"]))
    yield from bind_claims(pid, claims, rest)
    skiff("create", "secret", "generic", "key", "--from-literal=key=secret")
    others = [{"name": "cache", "emptyDir": {"medium": "Memory"}}, {"name": "key", "secret": {"secretName": "key"}}]
    template = pod_with_claims("row", ["data", "cache", "key"], volumes=others, nodeSelector={"kubernetes.io/hostname": "bench"})
    roll_out(workload(template, count, "StatefulSet", podManagementPolicy="Parallel", volumeClaimTemplates=[claim("data")]))
    before = mounts()
    begin = restart("skiff")
    wait_for("the API", lambda: succeeds(program("skiff"), "patch", "secret", "key", '--patch={"stringData": {"added": "yes"}}'))
    yield f"Restart until the volumes of {count} pods are recovered, ms", 1000 * wait_for("the volumes", lambda: recovered() == count, begin=begin)
    yield "Volume mounts", len(before)
    yield "Volume mounts that changed", len(before ^ mounts())
