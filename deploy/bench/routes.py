"""Thousands of HTTPRoutes or Ingresses on one node: their memory, how soon a new one works, and whether changes drop requests."""

import http.client
import threading
import time
from collections import Counter

from .api import Api, Object, manifest
from .cluster import pod, roll_out, skiff, start_node, workload
from .host import ADDRESS, Figures, mebibytes, millis, require, start, stop, wait_for
from .programs import program

GATEWAY_API = "gateway.networking.k8s.io/v1"
PATHS = {"HTTPRoute": f"/apis/{GATEWAY_API}/namespaces/default/httproutes", "Ingress": "/apis/networking.k8s.io/v1/namespaces/default/ingresses"}
SAMPLES = 50
# The server has then dropped its watch history and returned the memory.
SETTLE_SECONDS = 120


def route(kind: str, name: str) -> Object:
    if kind == "HTTPRoute":
        rules = [{"backendRefs": [{"name": "web", "port": 8080}]}]
        return manifest(GATEWAY_API, kind, name, spec={"parentRefs": [{"name": "web"}], "hostnames": [f"{name}.test"], "rules": rules})
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 8080}}}}
    return manifest("networking.k8s.io/v1", kind, name, spec={"rules": [{"host": f"{name}.test", "http": {"paths": [path]}}]})


def status(connection: http.client.HTTPConnection, name: str) -> int:
    connection.request("GET", "/", headers={"Host": f"{name}.test"})
    response = connection.getresponse()
    response.read()
    return response.status


def measure(kind: str = "HTTPRoute") -> Figures:
    require(kind in PATHS, f"expected one of {', '.join(PATHS)}")
    server = start_node()
    roll_out(workload(pod("web", container={"command": ["/serve"]}), 1))
    skiff("expose", "deployment", "web", "--port=8080")
    api, client = Api(), http.client.HTTPConnection(ADDRESS, timeout=30)
    if kind == "HTTPRoute":
        listeners = [{"name": "http", "protocol": "HTTP", "port": 80}]
        api.create(manifest(GATEWAY_API, "Gateway", "web", spec={"gatewayClassName": "skiff", "listeners": listeners}))

    def create(numbers: range) -> None:
        for number in numbers:
            api.call("POST", PATHS[kind], route(kind, f"r{number}"))
        last = f"r{numbers[-1]}"
        wait_for("the last status", lambda: any(api.get(f"{PATHS[kind]}/{last}").get("status", {}).values()))
        wait_for("the last route", lambda: status(client, last) == 200)

    def settled_memory(last: str) -> tuple[float, float]:
        """That of the server, and that of a standalone ingress, which only runs meanwhile."""
        ingress = start("ingress", program("skiff"), "ingress", "--ingress-http-port=8080", "--ingress-https-port=8443", "--ingress-health-port=0")
        time.sleep(SETTLE_SECONDS)
        api.connection.close()
        client.close()
        require(status(http.client.HTTPConnection(ADDRESS, 8080, timeout=30), last) == 200, "the standalone ingress lacks a route")
        memory = mebibytes(server, "RssAnon"), mebibytes(ingress.pid, "RssAnon")
        stop("ingress")
        return memory

    create(range(1))
    before = settled_memory("r0")
    statuses: Counter[int] = Counter()
    done = threading.Event()

    def keep_requesting() -> None:
        connection = http.client.HTTPConnection(ADDRESS, timeout=30)
        while not done.wait(0.002):
            try:
                statuses[status(connection, "r0")] += 1
            except (OSError, http.client.HTTPException):
                statuses[0] += 1
                connection.close()

    thread = threading.Thread(target=keep_requesting, daemon=True)
    thread.start()
    create(range(1, 3000))
    done.set()
    thread.join()
    yield "Requests while 3,000 routes were created", statuses.total()
    yield "Failed requests among them", statuses.total() - statuses[200]
    for number in range(3000, 3000 + SAMPLES):
        time.sleep(0.1)
        begin = time.monotonic()
        api.call("POST", PATHS[kind], route(kind, f"r{number}"))
        while status(client, f"r{number}") == 404:
            require(millis(begin) < 10_000, "a new route did not work within 10 s")
        yield "Create request to first response, among 3,000 routes, ms", millis(begin)
    create(range(3000 + SAMPLES, 5000))
    after = settled_memory("r4999")
    yield "Memory for 5,000 routes, with the API server and the store, MiB", after[0] - before[0]
    yield "The same in a standalone ingress, MiB", after[1] - before[1]
