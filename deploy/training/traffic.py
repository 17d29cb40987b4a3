"""Requests through the ingress, and DNS lookups. They need the chart."""

import json
import socket
import struct
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from ..bench.api import Api, manifest
from ..bench.cluster import skiff
from ..bench.host import ADDRESS, require, run, succeeds, wait_for
from ..bench.programs import program

BACKEND_PORT = 8081
BROWSER_HEADERS = ["accept: text/html,application/json;q=0.9,*/*;q=0.8", "accept-language: en-GB,en;q=0.7", "accept-encoding: gzip, br",
                   "cookie: session=6f1c0a7e52d94b38; theme=dark", "referer: https://shop.test/basket"]
BODIES = {"/status": b"ok", "/orders": json.dumps([{"id": number, "state": "shipped"} for number in range(60)]).encode(), "/app.js": bytes(100_000)}
CLUSTER_DNS = ("10.43.0.10", 53)
A, PTR, AAAA, SRV = 1, 12, 28, 33
# A pod's resolver tries its search domains first, so most lookups find nothing.
LOOKUPS = [(name, record) for record in (A, AAAA) for name in (
    "web.shop.svc.cluster.local", "db.shop.svc.cluster.local", "db-0.db.shop.svc.cluster.local", "kubernetes.default.svc.cluster.local",
    "web.shop.shop.svc.cluster.local", "payments.example.shop.svc.cluster.local", "payments.example.svc.cluster.local",
    "payments.example.cluster.local")] + [("_http._tcp.web.shop.svc.cluster.local", SRV), ("1.0.43.10.in-addr.arpa", PTR)]


class Backend(BaseHTTPRequestHandler):
    """Unlike the demo's server, it keeps its connections open, as most applications do."""
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    # The head and the body then leave in one write.
    wbufsize = -1

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = BODIES[self.path.partition("?")[0]]
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass


def start_backend() -> None:
    ThreadingHTTPServer.request_queue_size = 128
    threading.Thread(target=ThreadingHTTPServer((ADDRESS, BACKEND_PORT), Backend).serve_forever, daemon=True).start()
    Api().create(manifest("v1", "Service", "api", spec={"ports": [{"port": BACKEND_PORT}]}), "shop")
    Api().create(manifest("discovery.k8s.io/v1", "EndpointSlice", "", metadata={"name": "api", "labels": {"kubernetes.io/service-name": "api"}},
                          addressType="IPv4", ports=[{"port": BACKEND_PORT}], endpoints=[{"addresses": [ADDRESS]}]), "shop")
    skiff("--namespace=shop", "create", "ingress", "api", f"--rule=api.shop.test/*=api:{BACKEND_PORT},tls=web-tls",
          "--annotation=nginx.ingress.kubernetes.io/ssl-redirect=false")
    wait_for("the route", lambda: succeeds(program("curl"), "--fail", "--header", "Host: api.shop.test", f"http://{ADDRESS}/status"))


def send(scheme: str, host: str, paths: list[str], count: int, *flags: str) -> None:
    target = f"--connect-to={ADDRESS}:{443 if scheme == 'https' else 80}"
    headers = [f"--header={header}" for header in BROWSER_HEADERS]
    summary = run(program("h2load"), target, f"--requests={count}", *headers, *flags, *(f"{scheme}://{host}{path}" for path in paths))
    require(f" {count} 2xx," in summary, f"requests to {host} failed:\n{summary[-1500:]}")


def use_ingress() -> None:
    start_backend()
    paths = ["/orders?page=2", "/status"] * 10 + ["/app.js"]
    for scheme, *flags in ("http", "--h1"), ("https", "--h1"), ("https", "--max-concurrent-streams=6"):
        send(scheme, "api.shop.test", paths, 10_000, "--clients=12", *flags)
        send(scheme, "api.shop.test", ["/status"], 1000, "--clients=12", f"--data={__file__}", *flags)
        # Many short connections, to pods that close theirs.
        send(scheme, "shop.test", ["/"], 300, "--clients=100", "--rate=5", "--rate-period=50ms", *flags)


def resolve_names() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as resolver:
        resolver.settimeout(30)
        for number, (name, record) in enumerate(LOOKUPS * 1000):
            labels = b"".join(bytes([len(label)]) + label for label in f"{name}.".encode().split(b"."))
            resolver.sendto(struct.pack("!6H", number, 0x100, 1, 0, 0, 0) + labels + struct.pack("!HH", record, 1), CLUSTER_DNS)
            resolver.recv(512)
