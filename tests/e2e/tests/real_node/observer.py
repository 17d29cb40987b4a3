"""Observes a node as a privileged DaemonSet would. It does not know which kubelet runs."""

import contextlib
import http.client
import json
import os
import re
import ssl
import stat
import subprocess
import threading
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Any

from deploy.bench.api import PODS, Api, manifest
from deploy.bench.cluster import DEFAULT_ACCOUNT, IMAGE
from deploy.bench.host import run, wait_for

from . import rpc

# A fact, and the pod or container that it is about.
Facts = Iterator[tuple[str, str]]
NODE = "node"
KUBELET = "/var/lib/kubelet"
KERNEL = [int(number) for number in re.findall(r"\d+", os.uname().release)]
EVENT_TYPES = "created", "started", "stopped", "deleted"
VERBOSE = b"\x10\x01"
# Text that differs between runs or hosts.
VARYING = {r"[0-9a-f]{64}|\b[0-9a-f]{32}\b": "HEX", r"cni-[-0-9a-f]{36,}": "cni-RANDOM", r"kube-api-access-\w+": "kube-api-access",
           r"\.\.\d{4}_[\d_.]+": "..TIME", r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[-+][\d:]+)": "TIME", r"\b10(\.\d+){3}\b": "IP",
           r"/proc/\d+": "/proc/PID", r"(?<=/)[0-9a-f]{8}\b": "RANDOM", r"\b(amd|arm)64\b": "ARCH", r"/var/run/netns": "/run/netns"}
# Fields whose values do.
VARYING_FIELDS = re.compile(r"(_at|timestamp|info\.pid|[._]size|sizeBytes|runtime_version|oom_score_adj|oomScoreAdj|container\.hash|volume-sizes"
                            r"|volumes-free|(kernel|Runtime|kubelet)Version|(boot|machine|systemUU)ID|osImage)$|(capacity|allocatable)\.(?!pods)")
# A list's items are identified by the first of these fields that they have.
ITEM_KEYS = "destination", "container_path", "type", "key"
# Labels whose values dashboards select by.
SELECTED_LABELS = "container", "id", "image", "name", "namespace", "persistentvolumeclaim", "probe_type"


def flatten(path: str, value: Any, values: bool = True) -> Iterator[str]:
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from flatten(f"{path}.{key}", json.loads(item) if key.endswith("container.ports") else item, values)
    elif isinstance(value, list):
        for item in value:
            key = next((key for key in ITEM_KEYS if isinstance(item, dict) and key in item), None)
            if key:
                yield from [f"{path}[{''.join(item[key])}]"] * (len(item) == 1)
                yield from flatten(f"{path}[{''.join(item[key])}]", {k: v for k, v in item.items() if k != key}, values)
            else:
                yield from flatten(path, item, values)
    elif values and not value and path.startswith(("cri", "oci")):
        # Go's JSON omits most empty values.
        return
    elif values and not VARYING_FIELDS.search(path):
        yield f"{path}: {value if isinstance(value, str) and value else json.dumps(value)}"
    else:
        # A counter that is zero has no `value`.
        yield path.removesuffix(".value")


def describe(topic: str, subject: str, value: Any, values: bool = True) -> Facts:
    return ((line, subject) for line in flatten(f"{topic} ", value, values))


def mounts(pid: object) -> Iterator[tuple[str, str, str]]:
    """The mount point, the mounted directory, and the type with its options. The host decides a disk's type and options."""
    for line in Path(f"/proc/{pid}/mountinfo").read_text().splitlines():
        (_, _, _, root, point, options, *_), (kind, *rest) = (half.split() for half in line.split(" - "))
        _, on_disk, below = root.partition(Path.cwd().name)
        flags = [flag for flag in options.split(",") if "atime" not in flag]
        flags += ["noswap"] * ("kubernetes.io~" in point and ("noswap" in rest[-1] or KERNEL < [6, 4]))
        yield point, below, f"disk {flags[0]}" if on_disk else f"{kind} {','.join(flags)}"


class Observer:
    def __init__(self) -> None:
        self.socket = next(filter(os.path.exists, ["/run/containerd/containerd.sock", "/run/skiff/cri.sock"]))
        request = manifest("authentication.k8s.io/v1", "TokenRequest", "default")
        self.token = Api().call("POST", f"{DEFAULT_ACCOUNT}/token", request)["status"]["token"]
        self.events: list[dict[str, Any]] = []
        events = rpc.call(self.socket, "/runtime.v1.RuntimeService/GetContainerEvents", "ContainerEventResponse", timeout=None)
        threading.Thread(target=lambda: [self.events.append(event) for event in events], daemon=True).start()

    def find_pods(self) -> None:
        self.pods = {pod["metadata"]["uid"]: pod["metadata"]["name"] for pod in Api().items(PODS)}
        self.sandboxes = {item["id"][0]: item["metadata"][0]["name"][0] for item in self.cri("ListPodSandbox")["items"]}
        self.containers = {item["id"][0]: "/".join([self.sandboxes[item["pod_sandbox_id"][0]], *chain(*item["metadata"][0].values())])
                           for item in self.cri("ListContainers")["containers"]}

    def normalize(self, facts: Facts) -> set[tuple[str, str]]:
        """A fact about the node that has the ID of a pod or container is about that one."""
        def one(fact: str, subject: str) -> tuple[str, str]:
            for word, names in ("CONTAINER", self.containers), ("SANDBOX", self.sandboxes), ("UID", self.pods):
                for key, name in names.items():
                    if key in fact and f"cni-{key}" not in fact:
                        fact, subject = fact.replace(key, word), name if subject == NODE else subject
            for pattern, word in VARYING.items():
                fact = re.sub(pattern, word, fact)
            # One line is enough to show where the kubelet's directory really is.
            fact = fact if fact.startswith("mount") and "secret" in fact else fact.replace(os.path.realpath(KUBELET), KUBELET)
            return re.sub(rf"(: |default_|NAME=|pod=){subject.split('/')[0]}(?=$|_)", r"\1POD", fact), subject

        return {one(*fact) for fact in set(facts)}

    def cri(self, method: str, request: bytes = b"", reply: str | None = None) -> Any:
        service = "Image" if "Image" in method else "Runtime"
        reply = f"{method}Response" if reply is None else reply
        return next(rpc.call(self.socket, f"/runtime.v1.{service}Service/{method}", reply, request), "fails")

    def get(self, port: int, path: str) -> tuple[object, str]:
        connection = (http.client.HTTPSConnection("127.0.0.1", port, timeout=180, context=ssl._create_unverified_context())
                      if port == 10250 else http.client.HTTPConnection("127.0.0.1", port, timeout=180))
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.token}"} if port == 10250 else {})
        except ConnectionRefusedError:
            return "refused", ""
        response = connection.getresponse()
        return response.status, response.read().decode() if response.status == 200 else ""

    def running(self) -> Facts:
        for topic in self.files, self.cgroups, self.processes, self.listeners, self.summary, self.metrics, self.runtime, self.containerd:
            yield from topic()
        node = Api().get("/api/v1/nodes/bench")
        yield from describe("node", NODE, {key: node["metadata"][key] for key in ("labels", "annotations")} | node["status"])

    def files(self) -> Facts:
        for top in KUBELET, "/var/log", "/run/netns":
            for directory, directories, files in os.walk(top):
                for path in (Path(directory, name) for name in directories + files):
                    with contextlib.suppress(FileNotFoundError):
                        target = f" -> {path.readlink()}" if path.is_symlink() else ""
                        yield f"file {path} {stat.filemode(path.lstat().st_mode)}{target}", NODE
        for path in Path("/var/log/pods").glob("*/*/*.log"):
            yield from ((f"log {path} {line.strip()}", NODE) for line in path.read_text().splitlines())
        table = list(mounts("self"))
        # The mounts before the temporary host's own /var are the machine's.
        own = max(index for index, mount in enumerate(table) if mount[0] == "/var") + 1
        yield from ((f"mount {point} {kind}", NODE) for point, _, kind in table[own:] if point.startswith(("/var/", "/run/")))

    def cgroups(self) -> Facts:
        tree = next(filter(os.path.isdir, ["/sys/fs/cgroup/memory", "/sys/fs/cgroup"]))
        return ((f"cgroup {path.removeprefix(tree) or '/'}", NODE) for path, _, _ in os.walk(tree))

    def processes(self) -> Facts:
        for key, name in self.containers.items():
            if not (pid := self.cri("ContainerStatus", rpc.field(1, key) + VERBOSE)["info"]["info"]["pid"]):
                continue
            process = Path(f"/proc/{pid}")
            yield f"process cgroup {re.findall(r'(?m)(?::memory|^0:):(.*)', (process / 'cgroup').read_text())[0]}", name
            parent = re.findall(r"PPid:\s(\d+)", (process / "status").read_text())[0]
            yield f"process parent {Path(f'/proc/{parent}/comm').read_text().strip()}", name
            for kind in "net", "pid", "ipc", "uts":
                yield f"process namespace {kind} {'host' if (process / 'ns' / kind).samefile(f'/proc/self/ns/{kind}') else 'own'}", name
            for point, source, kind in mounts(pid):
                # The kernel decides which masked paths and cgroup hierarchies exist. The OCI spec lists them all.
                if not point.startswith(("/proc/", "/sys/")) and (name, point) != ("agent/main", "/dev/shm"):
                    yield f"process mount {point} {kind} {source}".strip(), name

    def listeners(self) -> Facts:
        for kind, _, _, _, address, *_ in map(str.split, run("ss", "-Hlntu").splitlines()):
            host, port = address.rsplit(":", 1)
            yield f"port {kind} {'*' if host in ('0.0.0.0', '[::]') else host}:{port if int(port) < 32768 else 'RANDOM'}", NODE
        yield from ((f"socket {path}", NODE) for path in run("find", "/run", "-xdev", "-type", "s").split())
        pages = {10248: "healthz", 10249: "healthz proxyMode configz", 10250: "healthz pods configz runningpods/ logs/", 10256: "healthz livez"}
        for port, paths in pages.items():
            for path in paths.split():
                status, text = self.get(port, f"/{path}")
                yield f"http {port}/{path} {status}", NODE
                yield from describe(f"http {port}/{path}", NODE, json.loads(text) if text and port == 10256 else [])
        for method, reply, request in [("List", "ListPodResourcesResponse", b""), ("GetAllocatableResources", "AllocatableResourcesResponse", b""),
                                       ("Get", "ListPodResourcesResponse", rpc.field(1, "web") + rpc.field(2, "default"))]:
            replies = rpc.call(f"{KUBELET}/pod-resources/kubelet.sock", f"/v1.PodResourcesLister/{method}", reply, request)
            yield from describe(f"pod-resources {method}", NODE, next(replies, "fails"))

    def summary(self) -> Facts:
        summary = json.loads(self.get(10250, "/stats/summary")[1])
        for item in summary["node"].pop("systemContainers", []):
            yield from describe("summary systemContainers", item["name"], item, values=False)
        yield from describe("summary node", NODE, summary["node"], values=False)
        for pod in summary["pods"]:
            name = pod["podRef"]["name"]
            for kind in "containers", "volume":
                for item in pod.pop(kind, []):
                    yield from describe(f"summary {kind}", f"{name}/{item['name'].split('-')[0]}", item, values=False)
            yield from describe("summary pod", name, pod, values=False)

    def metrics(self) -> Facts:
        for port, path in [(10249, ""), *((10250, path) for path in ("", "/cadvisor", "/resource", "/probes", "/slis"))]:
            text, topic = self.get(port, f"/metrics{path}")[1], f"metrics {port}{path}"
            types = dict(re.findall(r"(?m)^# TYPE (\S+) (\S+)", text))
            for name, pairs in re.findall(r"(?m)^(\w+)(\{.*\})? ", text):
                # To Prometheus, an empty label is no label.
                labels = {key: value for key, value in sorted(re.findall(r'(\w+)="((?:\\.|[^"])*)"', pairs)) if value and key != "le"}
                name = name if name in types else name.rsplit("_", 1)[0]
                identity = {key: labels.pop(key) for key in (*SELECTED_LABELS, "pod") if key in labels and ("id" in labels or "pod" in labels)}
                subject = "/".join(identity[key] for key in ("pod", "container") if key in identity) or identity.get("id", NODE)
                subject += "/pause" * (identity.get("name") in self.sandboxes)
                yield f"{topic} {name} {types.get(name)} {{{','.join(labels)}}}", subject
                if identity:
                    yield f"{topic} labels {', '.join(f'{key}={value}' for key, value in identity.items())}", subject

    def runtime(self) -> Facts:
        for method in "Version", "Status", "RuntimeConfig":
            yield from describe(f"cri {method}", NODE, self.cri(method))
        yield from describe("cri ImageFsInfo", NODE, self.cri("ImageFsInfo"), values=False)
        yield from describe("cri ListImages", NODE, [item for item in self.cri("ListImages")["images"] if IMAGE in item["repo_tags"]])
        yield from describe("cri ImageStatus", NODE, self.cri("ImageStatus", rpc.field(1, rpc.field(1, IMAGE)) + VERBOSE))
        for method, items in ("ListPodSandbox", "items"), ("ListContainers", "containers"):
            for item in self.cri(method)[items]:
                yield from describe(f"cri {method}", (self.sandboxes | self.containers)[item["id"][0]], item)
        for kind, names in ("PodSandbox", self.sandboxes), ("Container", self.containers):
            for key, name in names.items():
                reply = self.cri(f"{kind}Status", rpc.field(1, key) + VERBOSE)
                info = reply["info"] = reply["info"]["info"]
                spec = info.pop("runtimeSpec") or {}
                info.update({key: "*" for key in ("cniResult", "sandboxMetadata", "runtimeOptions") if info.get(key)})
                if name == "agent/main":
                    # A privileged container has all of the host's.
                    spec["linux"]["devices"] = spec["process"]["capabilities"] = "*"
                yield from describe(f"cri {kind}Status", name, reply)
                yield from describe(f"oci {kind}", name, spec if kind == "Container" else {"annotations": spec.get("annotations")})
                if name in ("web", "web/main"):
                    # Both replies have the encoding of a list.
                    reply = "ListContainerStatsResponse" if kind == "Container" else ""
                    for method, request in (f"{kind}Stats", rpc.field(1, key)), (f"List{kind}Stats", rpc.field(1, rpc.field(1, key))):
                        yield from describe(f"cri {method}", name, self.cri(method, request, reply), values=False)

    def containerd(self) -> Facts:
        def ctr(*arguments: str) -> str:
            command = ["ctr", f"--address={self.socket}", "--namespace=k8s.io", "--connect-timeout=3m", *arguments]
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

        for kind in "namespaces", "containers", "tasks", "images":
            yield from ((f"containerd {kind} {item}", NODE) for item in ctr(kind, "list", "-q").split())
        for key, name in (self.sandboxes | self.containers).items():
            if name in ("web", "web/main"):
                info = json.loads(ctr("containers", "info", key) or "{}")
                fields = {key: info.get(key) for key in ("Labels", "Image", "Snapshotter", "SnapshotKey")}
                fields |= {"Runtime": info.get("Runtime", {}).get("Name"), "Extensions": list(info.get("Extensions", []))}
                yield from describe("containerd info", name, fields)

    def deletion(self) -> Facts:
        """Deletes a pod, and observes what outlasts its directory and its cgroup."""
        uid = Api().call("DELETE", f"{PODS}/deleted")["metadata"]["uid"]
        wait_for("the pod's removal", lambda: not Path(KUBELET, "pods", uid).exists() and all(uid not in fact for fact, _ in self.cgroups()))
        yield from ((f"deletion {fact}", name) for fact, name in self.normalize(self.files()) if name.startswith("deleted"))

        def events() -> dict[str, Any]:
            return {EVENT_TYPES[int(event.get("container_event_type", "0")[0])]: event for event in self.events
                    if self.containers.get(event["container_id"][0]) == "deleted/main"}

        wait_for("the CRI's events about the deletion", lambda: {"stopped", "deleted"} <= events().keys())
        yield f"deletion events {' '.join(kind for kind in EVENT_TYPES if kind in events())}", "deleted/main"
        yield from ((f"deletion start event has {key}", "deleted/main") for key in events()["started"])
