"""The rows with simulated nodes, and with all controllers and the scheduler running."""

import sys
import time
from functools import partial
from pathlib import Path

from .api import PODS, RESET, Api, Object, finish_load, load, manifest, serves, start_load
from .cluster import issue, service, simulate, start_control_plane, workload
from .host import Figures, cpu_seconds, mebibytes, millis, require, restart, started, wait_for
from .rest import CLIENTS, CONTAINER, POD, Size

REPLICAS = 100
DEPLOYMENTS_PER_NAMESPACE = 30
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
# Longer than the 50 seconds after which a silent node is marked as not ready.
GRACE_SECONDS = 60


def prepare(side: str, nodes: int, pods: int) -> list[int]:
    pids = start_control_plane(side)
    simulate(nodes)
    for first in range(0, pods // REPLICAS, DEPLOYMENTS_PER_NAMESPACE):
        namespace = f"load-{first // DEPLOYMENTS_PER_NAMESPACE}"
        Api().create(manifest("v1", "Namespace", namespace), "")
        wait_for("a service account", partial(serves, f"/api/v1/namespaces/{namespace}/serviceaccounts/default"))
    return pids


def is_ready(api: Api, path: str) -> bool:
    return bool(api.get(path).get("status", {}).get("readyReplicas") == REPLICAS)


def deploy(pods: int, services: bool = False, spec: Object | None = None) -> float:
    """Returns the seconds from the first request until all pods are Ready."""
    api, begin, paths = Api(), time.monotonic(), []
    for number in range(pods // REPLICAS):
        name, namespace = f"web-{number}", f"load-{number // DEPLOYMENTS_PER_NAMESPACE}"
        if services:
            api.create(service(name, name), namespace)
        api.create(workload(manifest("v1", "Pod", name, spec=spec or {"containers": [CONTAINER]}), REPLICAS), namespace)
        paths.append(f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}")
    for done, path in enumerate(paths):
        wait_for(f"Deployment {done + 1} of {len(paths)}", partial(is_ready, api, path), 3600, begin)
    return time.monotonic() - begin


def readiness() -> set[tuple[str, str]]:
    """The nodes that are Ready, and since when."""
    return {(node["metadata"]["name"], condition["lastTransitionTime"]) for node in Api().items("/api/v1/nodes")
            for condition in node["status"]["conditions"] if (condition["type"], condition["status"]) == ("Ready", "True")}


def deployments(side: str, size: Size, nodes: int = 1000) -> Figures:
    nodes, pods = size(nodes, 20), size(10 * nodes, 200)
    pids = prepare(side, nodes, pods)
    time.sleep(max(2, nodes / 100))
    cpu = cpu_seconds(*pids)
    yield f"Deployments of {pods:,} pods Ready on {nodes:,} nodes, s", deploy(pods)
    yield "Control plane CPU per pod, ms", (cpu_seconds(*pids) - cpu) * 1000 / pods
    yield "Control plane memory, MiB", sum(map(mebibytes, pids))


def devices(side: str, size: Size) -> Figures:
    """Each pod gets a claim from a template, and there are exactly as many devices as pods."""
    nodes, per_node, version, driver = size(100, 10), 10, "resource.k8s.io/v1", "gpu.skiff.test"
    pods = nodes * per_node
    pids = prepare(side, nodes, pods)
    api, selector = Api(), {"cel": {"expression": f"device.driver == '{driver}'"}}
    api.call("POST", f"/apis/{version}/deviceclasses", manifest(version, "DeviceClass", driver, spec={"selectors": [selector]}))
    for name in [node["metadata"]["name"] for node in api.items("/api/v1/nodes")]:
        spec = {"driver": driver, "nodeName": name, "pool": {"name": name, "generation": 1, "resourceSliceCount": 1},
                "devices": [{"name": f"gpu-{number}", "attributes": {"index": {"int": number}}} for number in range(per_node)]}
        api.call("POST", f"/apis/{version}/resourceslices", manifest(version, "ResourceSlice", name, spec=spec))
    claim = {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": driver}}]}}
    api.create(manifest(version, "ResourceClaimTemplate", "gpu", spec={"spec": claim}), "load-0")
    time.sleep(2)
    cpu = cpu_seconds(*pids)
    seconds = deploy(pods, spec={"containers": [{**CONTAINER, "resources": {"claims": [{"name": "gpu"}]}}],
                                 "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "gpu"}]})
    used = cpu_seconds(*pids) - cpu
    results = [result for claim in Api().items(f"/apis/{version}/resourceclaims") for result in claim["status"]["allocation"]["devices"]["results"]]
    require(len({(result["pool"], result["device"]) for result in results}) == pods, "the pods do not each have their own device")
    yield f"Pods with one device each, {pods:,} Ready on {nodes:,} nodes, s", seconds
    yield "Control plane CPU per pod, ms", used * 1000 / pods


def cpu_per_pod(side: str, size: Size) -> Figures:
    nodes, pods, lease_period = int(side.split()[0]), size(10_000, 200), 10
    pids = prepare(size.skiff, size(nodes, nodes // 50), pods)
    time.sleep(size(10, 1))
    before = cpu_seconds(*pids)
    time.sleep(lease_period)
    idle = cpu_seconds(*pids)
    seconds = deploy(pods)
    cpu = cpu_seconds(*pids) - idle
    yield "CPU per pod, create to Ready, ms", cpu * 1000 / pods
    yield "The same without the nodes' heartbeats, ms", (cpu - (idle - before) * seconds / lease_period) * 1000 / pods


def fill(side: str, size: Size, pods: int, services: bool) -> Figures:
    nodes = size(5000, 50)
    pids = prepare(side, nodes, pods)
    yield f"{pods:,} pods Ready on {nodes:,} nodes, s", deploy(pods, services)
    # The watch history and the store's history expire within that time.
    time.sleep(size(120, 1))
    yield f"Memory with {pods:,} pods, two minutes later, MiB", sum(map(mebibytes, pids))
    yield "Anonymous memory at that time, MiB", sum(mebibytes(pid, "RssAnon") for pid in pids)
    yield f"Peak memory with {pods:,} pods, MiB", sum(mebibytes(pid, "VmHWM") for pid in pids)


def memory(side: str, size: Size) -> Figures:
    return fill(side, size, size(50_000, 500), services=False)


def limit(side: str, size: Size) -> Figures:
    yield from fill(side, size, size(150_000, 1500), services=True)
    token, pods = Api().token(), "/api/v1/namespaces/load-0/pods"
    one = Api().get(f"{pods}?limit=1")["items"][0]["metadata"]["name"]
    requests = {"get a pod": (f"{pods}/{one}", None), "list a Deployment's pods": (f"{pods}?labelSelector=app%3Dweb-0", None),
                "create a pod": (pods, POD)}
    for name, (path, body) in requests.items():
        responses = load(token, path, body, size(1500, 100), "--rps=50", "--max-concurrent-streams=100")
        yield f"API p99 at 50 requests per second: {name}, ms", responses.percentile(99)
    ready, begin = readiness(), restart("skiff")
    yield "Restart until the API serves pods, s", wait_for("the API", lambda: serves("/readyz") and serves(f"{pods}/{one}"), 900, begin)
    time.sleep(size(GRACE_SECONDS, 1))
    yield "Nodes that were marked not ready after the restart", size(5000, 50) - len(ready & readiness())
    yield "Peak memory of skiff after the restart, MiB", mebibytes(started["skiff"].pid, "VmHWM")


def overload(side: str, size: Size, loads: tuple[str, ...] = ("lists", "creates"), seconds: int = GRACE_SECONDS) -> Figures:
    """The creates are dry runs, so that stored pods do not hide how much memory the waiting requests take."""
    nodes, seconds, clients = size(100, 10), size(seconds, 8), 16
    pid = prepare(side, nodes, 0)[0]
    token, ready = Api().token(), readiness()
    load(token, PODS, POD, 1000, *CLIENTS)
    # The simulated nodes have an administrator's credentials, which flow control exempts. This node does not.
    issue("node", "/O=system:nodes/CN=system:node:probe")
    Api("node").create(manifest("coordination.k8s.io/v1", "Lease", "probe", spec={"holderIdentity": "probe"}), "kube-node-lease")
    wait_for("the pods", lambda: not Api().get(f"{PODS}?fieldSelector=status.phase%3DPending&limit=1")["items"])
    time.sleep(2)
    for name in loads:
        path, body = (PODS, None) if name == "lists" else (f"{PODS}?dryRun=All", POD)
        responses = finish_load(start_load(token, path, body, "--duration=5", *CLIENTS))
        capacity = len(responses.millis) / responses.seconds
        yield f"Memory before too many {name}, MiB", mebibytes(pid)
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        print(f"    the server can serve {capacity:.0f} {name} per second; sending more for {seconds} s", file=sys.stderr)
        node = Api("node")
        node.get(f"{LEASES}/probe")
        flood = start_load(token, path, body, f"--duration={seconds}", f"--clients={clients}", "--max-concurrent-streams=1000",
                           f"--rps={11 * capacity / clients}")
        renewals, deadline = [], time.monotonic() + seconds + 120
        while flood.poll() is None and time.monotonic() < deadline:
            begin = time.monotonic()
            node.call("PATCH", f"{LEASES}/probe", {"spec": {"renewTime": time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime())}})
            renewals.append(millis(begin))
            time.sleep(1)
        responses = finish_load(flood, allowed=(200, 201, 429, RESET))
        yield f"Load offered, in multiples of the capacity for {name}", responses.sent / seconds / capacity
        yield f"Rejected with 429, % of {name}", 100 * responses.statuses[429] / len(responses.millis)
        yield f"Reset without a response, number of {name}", responses.statuses[RESET]
        yield f"Served, % of the capacity for {name}", 100 * (responses.statuses[200] + responses.statuses[201]) / seconds / capacity
        yield f"Peak memory under too many {name}, MiB", mebibytes(pid, "VmHWM")
        yield f"Slowest lease renewal under too many {name}, ms", max(renewals)
    yield "Nodes that were marked not ready under overload", nodes - len(ready & readiness())
