"""The rows that load only the API server. Neither side runs controllers or a scheduler."""

import time
from dataclasses import dataclass

from .api import PODS, TLS, URL, Api, Object, finish_load, load, start_load
from .cluster import start_control_plane, start_server
from .host import Figures, cpu_seconds, millis, require, run, succeeds, wait_for
from .programs import BASELINE, program
from .watchers import MEDIA_TYPES, Watcher, receive_all

# 32 requests at a time, on four connections.
CLIENTS = ("--clients=4", "--max-concurrent-streams=8")
CONTAINER = {
    "name": "web", "image": "registry.example/web:1.2.3", "ports": [{"containerPort": 8080}],
    "env": [{"name": "MODE", "value": "production"}], "readinessProbe": {"httpGet": {"path": "/healthz", "port": 8080}},
    "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}}}
POD: Object = {"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [CONTAINER]},
               "metadata": {"generateName": "web-5d8f9c7b4-", "labels": {"app": "web", "pod-template-hash": "5d8f9c7b4"}}}


@dataclass
class Size:
    """The options that a row's work depends on."""
    quick: bool = False
    skiff: str = "skiff"

    def __call__(self, full: int, quick: int) -> int:
        return quick if self.quick else full


def check_pods(count: int) -> None:
    pods = [("managedFields" in pod["metadata"], "serviceAccountToken" in str(pod["spec"].get("volumes"))) for pod in Api().items(PODS)]
    require(pods == [(True, True)] * count, f"expected {count} pods with managedFields and a token volume, found {pods.count((True, True))}")


def prepare(side: str, pods: int) -> tuple[list[int], str]:
    """The first pods also warm up the server. Returns its PIDs and a token."""
    pids, token = start_control_plane(side, controllers=False), Api().token()
    load(token, PODS, POD, pods, *CLIENTS)
    time.sleep(1)
    return pids, token


def create(side: str, size: Size) -> Figures:
    first, count = size(1000, 40), size(10_000, 400)
    yield from measure_creates(*prepare(side, first), count)
    check_pods(first + count)


def measure_creates(pids: list[int], token: str, count: int) -> Figures:
    cpu = cpu_seconds(*pids)
    responses = load(token, PODS, POD, count, *CLIENTS)
    yield "Pod creates over REST, pods/s", count / responses.seconds
    yield "Create latency, p99, ms", responses.percentile(99)
    yield "CPU per create, ms", (cpu_seconds(*pids) - cpu) * 1000 / count


def list_pods(side: str, size: Size) -> Figures:
    count = size(5000, 200)
    return measure_lists(*prepare(side, count), count, size(20, 3))


def measure_lists(pids: list[int], token: str, count: int, lists: int) -> Figures:
    check_pods(count)
    for name, accept in MEDIA_TYPES.items():
        api = Api()
        api.get("/version")
        begin = time.monotonic()
        api.connection.request("GET", PODS, headers={"Accept": accept})
        response = api.connection.getresponse()
        body, cpu = response.read(), cpu_seconds(*pids)
        yield f"First list as {name}, over HTTP/1.1, ms", millis(begin)
        require(response.headers["Content-Type"].startswith(accept) and body.count(b"web:1.2.3") == count, f"the {name} list is incomplete")
        responses = load(token, PODS, None, lists, f"--header=accept: {accept}")
        require(abs(responses.body_bytes / lists - len(body)) < 10, f"a {name} list is incomplete")
        yield f"List of {count:,} pods as {name}, ms", responses.percentile(50)
        yield f"CPU per list as {name}, ms", (cpu_seconds(*pids) - cpu) * 1000 / lists


def watch(side: str, size: Size, encoding: str = "JSON") -> Figures:
    return measure_watches(*prepare(side, size(500, 40)), size(100, 10), size(2000, 200), encoding)


def measure_watches(pids: list[int], token: str, watchers: int, count: int, encoding: str) -> Figures:
    version = Api().get(f"{PODS}?limit=1")["metadata"]["resourceVersion"]
    clients = [Watcher(token, encoding, version) for _ in range(watchers)]
    begin, cpu = time.monotonic(), cpu_seconds(*pids)
    creates = start_load(token, PODS, POD, f"--requests={count}", *CLIENTS)
    receive_all(clients, count)
    finish_load(creates)
    yield f"Watch fan-out to {watchers} clients as {encoding}, events/s", watchers * count / (time.monotonic() - begin)
    yield "CPU per event, including the create, µs", (cpu_seconds(*pids) - cpu) * 1e6 / (watchers * count)


def combined(side: str, size: Size) -> Figures:
    """Creates, lists and protobuf watches on one server."""
    first, total = size(1000, 40), size(5000, 200)
    pids, token = prepare(side, first)
    yield from measure_creates(pids, token, total - first)
    yield from measure_lists(pids, token, total, size(7, 3))
    yield from measure_watches(pids, token, size(100, 10), size(1000, 200), "protobuf")


def grpc(side: str, _: Size) -> Figures:
    """The baseline has no tokens, so both sides get a client certificate. `bench_api` counts the pods afterwards."""
    binary = "baseline" if side == BASELINE else "skiff"
    pid = start_server("--disable-agent", "--disable=controllers", "--disable=scheduler", binary=binary)
    wait_for("the API server", lambda: succeeds(program(binary), "get", "namespace", "default"))
    rate, latency, cpu = (float(row.split()[-1]) for row in run(program("bench_api"), "other", 1, URL, TLS, pid, "grpc-create").splitlines())
    yield "Pod creates over gRPC, pods/s", rate
    yield "Create latency over gRPC, p99, ms", latency
    yield "CPU per create over gRPC, ms", cpu / 1000
