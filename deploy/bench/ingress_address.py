"""The outage at the ingress's address when its holder loses power or restarts, in a lab of three servers and two agents."""

import os
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path

from .cluster import skiff
from .host import Figures, require, run, succeeds, wait_for
from .machines import NETWORK, lab, up
from .programs import program

ADDRESS = f"{NETWORK}.240"
ROUNDS = 5
REQUEST_INTERVAL_SECONDS = 0.02
PROBE_TIMEOUT_SECONDS = 0.1
# A request during a restart may wait. It is lost only if it gets no response in this time.
LOST_AFTER_SECONDS = 5.0


def is_served(timeout: float = PROBE_TIMEOUT_SECONDS) -> bool:
    try:
        with socket.create_connection((ADDRESS, 80), timeout) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\nHost: web.demo.test\r\n\r\n")
            return b" 200 " in connection.recv(64)
    except OSError:
        return False


def holder() -> str:
    template = 'go-template={{range $node, $list := .data}}{{$node}}{{end}}'
    return skiff("--namespace=kube-system", "get", "configmap", "skiff-load-balancer", "--output", template)


def settle() -> None:
    wait_for("three servers and all nodes", lambda: succeeds(program("skiff"), "status", output="can tolerate 1 "))
    wait_for("the address", is_served)
    time.sleep(5)


def lost_requests(disturb: Callable[[], None]) -> int:
    results: list[bool] = []
    done = threading.Event()

    def send() -> None:
        while not done.wait(REQUEST_INTERVAL_SECONDS):
            results.append(is_served(LOST_AFTER_SECONDS))

    client = threading.Thread(target=send)
    client.start()
    try:
        disturb()
        settle()
    finally:
        done.set()
        client.join()
    require(any(results), "no request succeeded")
    return results.count(False)


def start(host: str) -> None:
    """An agent would reject the pool's setting."""
    config = "pool.yaml" if host.startswith("server-") else "empty.yaml"
    run("deploy/lab/netns.sh", "start", host, env={**os.environ, "SKIFF_CONFIG_FILE": os.path.abspath(config)})


def restart_holder() -> None:
    host = holder()
    lab("stop", host)
    start(host)


def outage_after_power_loss() -> float:
    host = holder()
    run(program("skiff"), "cluster", "kill", host, env={**os.environ, "XDG_STATE_HOME": os.path.abspath(".dev/lab"), "XDG_CONFIG_HOME": "/etc"})
    seconds = wait_for("the address on another node", is_served)
    start(host)
    settle()
    return seconds


def measure() -> Figures:
    Path("pool.yaml").write_text(f"load-balancer-pool: {ADDRESS}/32\n")
    Path("empty.yaml").write_text("{}\n")
    list(up())
    for host in "server-1", "server-2", "server-3":
        lab("stop", host)
        start(host)
    wait_for("the Service", lambda: succeeds(program("skiff"), "apply", "--filename=deploy/lab/ingress-address.yaml"))
    settle()
    for _ in range(ROUNDS):
        yield "Requests lost at the ingress's address while its holder restarts", lost_requests(restart_holder)
    for _ in range(ROUNDS):
        yield "The address responds again after its holder lost power, ms", outage_after_power_loss() * 1000
