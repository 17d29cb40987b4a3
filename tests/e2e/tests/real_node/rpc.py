"""A gRPC client for Unix sockets. Like gRPC for Python and C++, it sends the socket's path as the authority."""

import ast
import json
import socket
import subprocess
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from deploy.bench.host import ROOT

DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
WINDOW_BYTES = (1 << 24).to_bytes(4, "big")


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def field(number: int, value: str | bytes) -> bytes:
    return bytes([number << 3 | 2, len(value)]) + (value.encode() if isinstance(value, str) else value)


def call(path: str, method: str, reply: str, request: bytes = b"", timeout: float | None = 180) -> Iterator[dict[str, Any]]:
    """Sends the request at once, and returns the messages of the response. An error has none."""
    def messages() -> Iterator[dict[str, Any]]:
        with connection, connection.makefile("rb") as reader:
            data = b""
            while head := reader.read(9):
                kind, flags, payload = head[3], head[4], reader.read(int.from_bytes(head[:3], "big"))
                if kind in (SETTINGS, PING) and not flags & ACK:
                    connection.sendall(frame(kind, ACK, 0, payload * (kind == PING)))
                data += payload * (kind == DATA)
                while len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
                    yield decode(reply, data[5:end])
                    data = data[end:]
                if kind not in (DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE) or (kind == HEADERS and flags & END_STREAM):
                    return

    headers = {":method": "POST", ":scheme": "http", ":path": method, ":authority": quote(path[1:], safe=""),
               "content-type": "application/grpc", "te": "trailers"}
    block = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in headers.items()).encode()
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(timeout)
    if connection.connect_ex(path):
        return iter([])
    connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"\0\4" + WINDOW_BYTES)
                       + frame(WINDOW_UPDATE, 0, 0, WINDOW_BYTES) + frame(HEADERS, END_HEADERS, 1, block)
                       + frame(DATA, END_STREAM, 1, len(request).to_bytes(5, "big") + request))
    return messages()


def decode(message: str, data: bytes) -> dict[str, Any]:
    """Every field is a list. A field that skiff's definitions lack has its number as its name, and no value."""
    command = ["protoc", f"--decode=cri.{message}" if message else "--decode_raw", *["api.proto"] * bool(message)]
    text = subprocess.run(command, cwd=ROOT / "kubelet/src/cri", input=data, stdout=subprocess.PIPE, check=True).stdout
    lines = (line.split(maxsplit=1) for line in text.decode().splitlines())

    def parse() -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for name, value in iter(lambda: next(lines, ["}"]), ["}"]):
            name, value = name.rstrip(":"), parse() if value == "{" else ast.literal_eval(value) if value[0] == '"' else value
            if name.isdigit():
                fields[name] = "*"
            elif isinstance(value, dict) and "key" in value:
                key, value = value["key"][0], value["value"][0]
                fields.setdefault(name, {})[key] = json.loads(value) if key == "info" else value
            else:
                fields.setdefault(name, []).append(value)
        return fields

    return parse()
