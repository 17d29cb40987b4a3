"""A node's ingress compared with nginx. Both proxy to another nginx on the same host, add the same headers and write no access log."""

from pathlib import Path

from .api import TLS, Api, manifest
from .cluster import skiff, start_node
from .host import ADDRESS, Figures, require, run, start, succeeds, wait_for
from .programs import program
from .rest import Size

HEADERS = {"Host": "$host", "Connection": "''", "X-Forwarded-For": "$remote_addr", "X-Real-IP": "$remote_addr", "X-Forwarded-Proto": "$scheme",
           "X-Forwarded-Port": "$server_port", "X-Forwarded-Host": "$host", "X-Request-ID": "$request_id"}
LOADS = {"HTTP/1.1": ("http", "--h1", "--clients=64"), "HTTP/2 over TLS": ("https", "--clients=16", "--max-concurrent-streams=4")}


def start_nginx(name: str, servers: str) -> None:
    directories = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    Path(f"{name}.conf").write_text(f"""daemon off; worker_processes 2; pid {name}.pid; events {{}}
        http {{ access_log off; keepalive_requests 1000000000; {directories} {servers} }}""")
    start(name, program("nginx"), "-e", "stderr", "-p", Path.cwd(), "-c", f"{name}.conf")


def measure(side: str, size: Size) -> Figures:
    """The node runs on both sides, so that both pay for connection tracking."""
    start_node(*["--disable=ingress"] * (side == "nginx"), images=False)
    start_nginx("backend", "server { listen 8081 reuseport; return 200 hello; }")
    if side == "nginx":
        headers = "".join(f"proxy_set_header {name} {value};" for name, value in HEADERS.items())
        start_nginx("proxy", f"""upstream web {{ server {ADDRESS}:8081; keepalive 64; keepalive_requests 1000000000; }}
            server {{ listen 80 reuseport; listen 443 ssl http2 reuseport; ssl_protocols TLSv1.3;
                ssl_certificate {TLS}/admin.crt; ssl_certificate_key {TLS}/admin.key;
                location / {{ proxy_http_version 1.1; {headers} proxy_pass http://web; }} }}""")
    else:
        Api().create(manifest("v1", "Service", "web", spec={"ports": [{"port": 8081}]}))
        Api().create(manifest("discovery.k8s.io/v1", "EndpointSlice", "", metadata={"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
                              addressType="IPv4", ports=[{"port": 8081}], endpoints=[{"addresses": [ADDRESS]}]))
        skiff("create", "ingress", "web", "--rule=/*=web:8081")
    wait_for("the route", lambda: succeeds("curl", f"http://{ADDRESS}/", output="hello"), 30)
    for name, (scheme, *flags) in LOADS.items():
        summary = run(program("h2load"), f"--duration={size(3, 1)}", *flags, f"{scheme}://{ADDRESS}/")
        require(" 0 failed, 0 errored, 0 timeout" in summary and " 0 3xx, 0 4xx, 0 5xx" in summary, f"requests failed:\n{summary[-1500:]}")
        yield f"{name}, requests/s", float(summary.split(" req/s")[0].split()[-1])
