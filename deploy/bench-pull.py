#!/usr/bin/env python3
"""Compares `skiff image pull` with `ctr images pull`: ./dev bench pull [MEGABYTES]. Needs root.

The image has five layers of this host's /usr, 200 MB compressed by default, and docker-registry
serves it on loopback. The two programs take turns, and each pull gets a new, empty containerd."""

import contextlib
import gzip
import io
import itertools
import os
import pathlib
import shutil
import socket
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time

sys.dont_write_bytecode = True
from demo import registry  # noqa: E402

ROUNDS = 5
LAYER_SHARES = [0.15, 0.35, 0.25, 0.2, 0.05]
MAX_FILE_BYTES = 8 << 20
TIMEOUT_SECONDS = 600
CONTAINERD = """version = 2
root = "{0}/root"
state = "{0}/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
[grpc]
address = "{0}/containerd.sock"
"""


def host_files():
    for top in ["/usr/bin", "/usr/sbin", "/usr/lib", "/usr/share"]:
        for path in sorted(pathlib.Path(top).rglob("*")):
            if not path.is_symlink() and path.is_file() and path.stat().st_size <= MAX_FILE_BYTES:
                yield path


def layer(files, compressed_bytes):
    out = io.BytesIO()
    with gzip.GzipFile(fileobj=out, mode="wb", compresslevel=4) as packed, tarfile.open(fileobj=packed, mode="w") as tar:
        while out.tell() < compressed_bytes:
            tar.add(next(files))
    return out.getvalue()


@contextlib.contextmanager
def serving(command, family, address, env=None):
    """Runs a server, and waits until it accepts connections."""
    server = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + 60
        while True:
            with socket.socket(family) as probe:
                if probe.connect_ex(address) == 0:
                    break
            if server.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"bench: {command[0]} did not start")
            time.sleep(0.05)
        yield
    finally:
        server.terminate()
        server.wait()


def measure(directory, command):
    """The seconds that a pull into a new containerd takes."""
    directory.mkdir()
    (directory / "config.toml").write_text(CONTAINERD.format(directory))
    address = str(directory / "containerd.sock")
    with serving(["containerd", "--config", directory / "config.toml"], socket.AF_UNIX, address):
        subprocess.run(["ctr", "--address", address, "version"], check=True, capture_output=True)
        os.sync()
        start = time.monotonic()
        pull = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        seconds = time.monotonic() - start
    if pull.returncode != 0:
        sys.exit(f"bench: {command[0]} failed: {pull.stderr}")
    shutil.rmtree(directory)
    return seconds


def main():
    skiff, megabytes = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 200
    if os.geteuid() != 0 or not all(map(shutil.which, ["containerd", "ctr", "docker-registry"])):
        sys.exit("bench: this needs root, containerd, ctr and docker-registry: run deploy/install.sh --bench")
    with tempfile.TemporaryDirectory(prefix="skiff-bench-pull-") as temporary:
        served, node = pathlib.Path(temporary, "registry"), pathlib.Path(temporary, "node")
        print("building the image", file=sys.stderr)
        files = itertools.cycle(host_files())
        layers = [layer(files, share * megabytes * 1e6) for share in LAYER_SHARES]
        registry.store(served, "bench", "1", layers)
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        image, address = f"127.0.0.1:{port}/bench:1", node / "containerd.sock"
        commands = {
            "skiff": [skiff, "image", "pull", image, "--containerd-address", address, "--data-dir", node / "data",
                      "--run-dir", node / "run", "--private-registry", node / "registries.yaml"],
            "ctr": ["ctr", "--address", address, "images", "pull", "--plain-http", image],
        }
        times = {name: [] for name in commands}
        env = {**os.environ, "REGISTRY_HTTP_ADDR": f"127.0.0.1:{port}"}
        with serving(["docker-registry", "serve", served / "config.yml"], socket.AF_INET, ("127.0.0.1", port), env):
            for turn in range(ROUNDS):
                for name in sorted(commands, reverse=turn % 2 == 1):
                    times[name].append(measure(node, commands[name]))
                    print(f"round {turn + 1} of {ROUNDS}: {name} {times[name][-1]:.2f} s", file=sys.stderr)
    print(f"Pulling and unpacking {sum(map(len, layers)) / 1e6:.0f} MB in {len(layers)} layers, medians of {ROUNDS}:")
    for name, seconds in times.items():
        print(f"{name:6} {statistics.median(seconds):6.2f} s  ({min(seconds):.2f} to {max(seconds):.2f})")
    print(f"skiff takes {statistics.median(times['skiff']) / statistics.median(times['ctr']):.2f} of ctr's time")


if __name__ == "__main__":
    main()
