"""Many watches of new pods, each on its own HTTP/2 connection. The client counts events without parsing them, to leave the CPU to the server."""

import re
import selectors
import socket
import ssl
import struct

from .api import PODS, TLS, Api
from .host import require

MEDIA_TYPES = {"JSON": "application/json", "protobuf": "application/vnd.kubernetes.protobuf"}
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = INITIAL_WINDOW_SIZE = 4
# More than a watch receives, so the windows need no updates.
WINDOW_BYTES = 1 << 30
TIMEOUT_SECONDS = 120


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack("!IBI", len(payload) << 8 | kind, flags, stream) + payload


def literal(text: str) -> bytes:
    """An HPACK string without Huffman coding, of up to 16 KiB."""
    extra = len(text) - 127
    return bytes([len(text)] if extra < 0 else [127, extra & 127 | 128, extra >> 7]) + text.encode()


class Watcher:
    def __init__(self, token: str, encoding: str, version: str) -> None:
        """Returns when the response has begun."""
        context = ssl.create_default_context(cafile=f"{TLS}/cluster-ca.crt")
        context.set_alpn_protocols(["h2"])
        self.socket = context.wrap_socket(socket.create_connection(("127.0.0.1", 6443), TIMEOUT_SECONDS), server_hostname="127.0.0.1")
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, struct.pack("!HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
                            + frame(WINDOW_UPDATE, 0, 0, struct.pack("!I", WINDOW_BYTES)))
        self.token, self.encoding, self.stream, self.events, self.is_open = token, encoding, -1, 0, False
        self.frames = self.body = self.last_event = b""
        self.watch(version)
        while not self.is_open:
            self.receive()

    def watch(self, version: str) -> None:
        headers = {":method": "GET", ":scheme": "https", ":authority": "127.0.0.1", ":path": f"{PODS}?watch=1&resourceVersion={version}",
                   "authorization": f"Bearer {self.token}", "accept": MEDIA_TYPES[self.encoding]}
        self.stream, self.body = self.stream + 2, b""
        block = b"".join(b"\0" + literal(name) + literal(value) for name, value in headers.items())
        self.socket.sendall(frame(HEADERS, END_STREAM | END_HEADERS, self.stream, block))

    def receive(self) -> None:
        """Reads one TLS record. A watch that the server ends is resumed, as an informer does."""
        record = self.socket.recv(1 << 14)
        require(record, "the server closed a watcher's connection")
        self.frames += record
        while len(self.frames) >= (end := 9 + int.from_bytes(self.frames[:3])):
            kind, flags, payload, self.frames = self.frames[3], self.frames[4], self.frames[9:end], self.frames[end:]
            require(kind not in (RST_STREAM, GOAWAY), "the server reset a watch")
            self.is_open |= kind == HEADERS
            if kind == DATA:
                self.count(self.body + payload)
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind in (DATA, HEADERS) and flags & END_STREAM:
                self.watch(Api().get(f"{PODS}/{self.last_pod()}")["metadata"]["resourceVersion"])

    def count(self, body: bytes) -> None:
        start, end, is_json = 0, 0, self.encoding == "JSON"
        while end < (following := body.find(b"\n", end) + 1 if is_json else end + 4 + int.from_bytes(body[end:end + 4])) <= len(body):
            start, end, self.events = end, following, self.events + 1
        self.last_event, self.body = body[start:end] or self.last_event, body[end:]

    def last_pod(self) -> str:
        """An error is always the last event of its watch, so the others need no check."""
        names: list[bytes] = re.findall(rb"web-[a-z0-9]+-[a-z0-9]{5}", self.last_event)
        require(names and b"ADDED" in self.last_event, f"unexpected watch event: {(self.last_event or self.body)[:300]!r}")
        return names[0].decode()


def receive_all(watchers: list[Watcher], events: int) -> None:
    with selectors.DefaultSelector() as selector:
        for watcher in watchers:
            selector.register(watcher.socket, selectors.EVENT_READ, watcher)
        while selector.get_map():
            ready = selector.select(TIMEOUT_SECONDS)
            require(ready, "the watchers did not receive all events")
            for key, _ in ready:
                key.data.receive()
                if key.data.events >= events:
                    selector.unregister(key.fileobj)
    ends = {(watcher.events, watcher.last_pod()) for watcher in watchers}
    require([count for count, _ in ends] == [events], f"the watchers received different events: {ends}")
