"""Restarts of a node under a steady load of HTTP requests and DNS lookups. No client retries."""

import asyncio
import itertools
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

from .api import Api, manifest
from .cluster import skiff, start_node
from .host import ADDRESS, Figures, millis, restart, succeeds, wait_for
from .ingress import start_nginx

PER_SECOND = 1000
TIMEOUT_SECONDS = 5
SERVICE_IP = "10.43.7.7"
QUERY = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + b"\x03web\x07default\x03svc\x07cluster\x05local\0" + struct.pack("!HH", 1, 1)


async def request() -> bool:
    loop = asyncio.get_running_loop()
    with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
        await loop.sock_connect(client, (ADDRESS, 80))
        await loop.sock_sendall(client, b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
        is_ok = (await loop.sock_recv(client, 4096)).startswith(b"HTTP/1.1 200")
        # The side that closes first keeps the port for a minute, and the client has too few ports for that.
        while await loop.sock_recv(client, 4096):
            pass
        return is_ok


async def lookup() -> bool:
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client:
        client.connect(("10.43.0.10", 53))
        client.send(QUERY)
        return (await asyncio.get_running_loop().sock_recv(client, 512)).endswith(socket.inet_aton(SERVICE_IP))


@dataclass
class Load:
    once: Callable[[], Awaitable[bool]]
    outcomes: Counter[str] = field(default_factory=Counter)
    slowest: float = 0

    async def attempt(self) -> None:
        begin = time.monotonic()
        try:
            self.outcomes["ok" if await asyncio.wait_for(self.once(), TIMEOUT_SECONDS) else "wrong response"] += 1
        except OSError as error:
            self.outcomes[type(error).__name__] += 1
        self.slowest = max(self.slowest, millis(begin))


async def send(loads: list[Load], done: threading.Event) -> None:
    """Attempts start on schedule, however long the earlier ones take."""
    begin = time.monotonic()
    async with asyncio.TaskGroup() as attempts:
        for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
            await asyncio.sleep(max(0, begin + number / PER_SECOND - time.monotonic()))
            for load in loads:
                attempts.create_task(load.attempt())


def measure(count: str = "20") -> Figures:
    start_node("--keep-serving", images=False)
    start_nginx("backend", "server { listen 8081 reuseport; return 200 hello; }")
    Api().create(manifest("v1", "Service", "web", spec={"clusterIP": SERVICE_IP, "ports": [{"port": 8081}]}))
    Api().create(manifest("discovery.k8s.io/v1", "EndpointSlice", "", metadata={"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
                          addressType="IPv4", ports=[{"port": 8081}], endpoints=[{"addresses": [ADDRESS]}]))
    skiff("create", "ingress", "web", "--rule=/*=web:8081")
    wait_for("the route", lambda: succeeds("curl", f"http://{ADDRESS}/", output="hello"), 30)
    loads, done = {"requests": Load(request), "lookups": Load(lookup)}, threading.Event()
    sender = threading.Thread(target=lambda: asyncio.run(send(list(loads.values()), done)), daemon=True)
    sender.start()
    for number in range(int(count)):
        print(f"    restart {number + 1} of {count}", end="\r", flush=True)
        time.sleep(1)
        restart("skiff")
        wait_for("the takeover", lambda: "took over from the previous process" in Path("skiff.log").read_text(errors="replace"))
    time.sleep(1)
    done.set()
    sender.join()
    for name, load in loads.items():
        print(f"    {name}: {dict(load.outcomes)}")
        yield f"Sent {name}", load.outcomes.total()
        yield f"Failed {name} in {count} restarts", load.outcomes.total() - load.outcomes["ok"]
        yield f"Slowest of the {name}, ms", load.slowest
