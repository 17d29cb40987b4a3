"""The benchmarks beside kubectl, ctr and etcd, and those of building and installing."""

import gzip
import io
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import tomllib
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from ..demo import registry
from . import local
from .api import TLS, URL, serves
from .cluster import DEFAULT_ACCOUNT, pod, skiff, start_kube_apiserver, start_node, start_server
from .host import ROOT, Figures, millis, require, run, start, started, stop, succeeds, wait_for
from .programs import build, program
from .report import Result, line, measure


def kubectl(load: str = "", argument: str = "") -> Figures:
    """Both servers run at once. Neither has a node, so the pods stay Pending."""
    pid, theirs = start_server("--disable-agent"), "https://127.0.0.1:7443"
    wait_for("skiff", lambda: serves(DEFAULT_ACCOUNT))
    servers = {"skiff": (URL, pid), "kube-apiserver (CPU time excludes etcd)": (theirs, start_kube_apiserver(7443)[0])}
    upstream = [program("kubectl"), f"--server={theirs}"]
    wait_for("kube-apiserver", lambda: succeeds(*upstream, "create", "serviceaccount", "default"))
    skiff("create", "-f", "-", objects=[pod(f"pod-{number}") for number in range(20)])
    run(*upstream, "create", "-f", "-", input="\n".join(json.dumps(pod(f"pod-{number}")) for number in range(20)))
    time.sleep(5)
    clients = {"kubectl get pods of kube-apiserver": upstream, "kubectl get pods of skiff": upstream[:1], "skiff get pods": [program("skiff")]}
    # The first turn fills the discovery cache.
    for turn, (name, client) in itertools.product(range(1 + int(os.environ.get("RUNS") or 101)), clients.items()):
        begin = time.monotonic()
        require(run(*client, "get", "pods").count("Pending") == 20, f"{name} did not list 20 pods")
        yield from [(f"{name}, 20 pods, ms", millis(begin))] * (turn > 0)
    if load == "admission":
        for name, (url, pid) in servers.items():
            run(program("kubectl"), f"--server={url}", "create", "-f", ROOT / argument)
            wait_for("the CRD", partial(succeeds, program("kubectl"), f"--server={url}", "get", "httproutes"))
            print(name, run(program("bench_api"), "other", 5, url, TLS, pid, "admission"), sep="\n")
    elif load == "rest":
        run(*upstream, "delete", "pods", "--all")
        stop("skiff")
        modes = ["rest", argument or 3], ["other", argument or 3, theirs, TLS, started["kube-apiserver"].pid]
        for name, mode in zip(servers, modes, strict=True):
            print(name, run(program("bench_api"), *mode, timeout=3600), sep="\n")


def layer(files: Iterator[Path], compressed_bytes: float) -> bytes:
    out = io.BytesIO()
    with gzip.GzipFile(fileobj=out, mode="wb", compresslevel=4) as packed, tarfile.open(fileobj=packed, mode="w") as tar:
        while out.tell() < compressed_bytes:
            tar.add(next(files))
    return out.getvalue()


def start_registry(directory: Path) -> str:
    """Returns the name of its image."""
    start("registry", program("docker-registry"), "serve", directory / "config.yml", env={"REGISTRY_HTTP_ADDR": "127.0.0.1:5000"})
    wait_for("the registry", lambda: succeeds("curl", "-f", "http://127.0.0.1:5000/v2/"))
    return "127.0.0.1:5000/bench:1"


def pull_on_local_nodes(directory: Path) -> Figures:
    image, seconds = start_registry(directory), []
    local.prepare_user()
    local.cluster("create", "--agents", 1)
    for node in "server-1", "agent-1":
        os.sync()
        seconds.append(local.cluster("shell", node, "skiff", "image", "pull", image) / 1000)
    local.cluster("delete")
    yield "The same image on the first node of a local cluster, s", seconds[0]
    yield "The same image on its second node, s", seconds[1]
    yield "The second node's time, % of the first's", 100 * seconds[1] / seconds[0]


def pull_once(side: str, directory: Path, label: str) -> Figures:
    """Both sides pull into the containerd of a new node."""
    start_node(images=False)
    image, here = start_registry(directory), Path.cwd()
    socket = here / "run/containerd/containerd.sock"
    os.sync()
    begin = time.monotonic()
    if side == "ctr":
        run(program("ctr"), f"--address={socket}", "images", "pull", "--plain-http", image)
    else:
        run(program("skiff") if side == "skiff" else os.environ["SKIFF_RELEASE_BIN"], "image", "pull", image, f"--containerd-address={socket}",
            f"--data-dir={here}/data", f"--run-dir={here}/run", f"--private-registry={here}/registries.yaml", stderr=subprocess.PIPE)
    yield label, time.monotonic() - begin


def pull(megabytes: str = "200") -> None:
    peer = "release" if os.environ.get("SKIFF_RELEASE_BIN") else "ctr"
    print(*map(line, measure_pull(int(megabytes), 5, peer) or sys.exit(1)), sep="\n")


def measure_pull(megabytes: int, rounds: int, peer: str = "ctr") -> list[Result] | None:
    """The image has five layers of this host's /usr."""
    for name in "skiff", "ctr", "containerd", "docker-registry":
        program(name)
    paths = (path for top in ("bin", "sbin", "lib", "share") for path in sorted(Path("/usr", top).rglob("*")))
    files = itertools.cycle(path for path in paths if not path.is_symlink() and path.is_file() and path.stat().st_size <= 8 << 20)
    print("building the image for", run(program("containerd"), "--version").strip())
    layers = [layer(files, share * megabytes * 1e6) for share in (0.15, 0.35, 0.25, 0.2, 0.05)]
    label = f"Pulling and unpacking {sum(map(len, layers)) / 1e6:.0f} MB in five layers, s"
    with tempfile.TemporaryDirectory(prefix="skiff-bench-") as directory:
        registry.store(Path(directory), "bench", "1", layers)
        pulled = measure("pull", {side: partial(pull_once, side, Path(directory), label) for side in ("skiff", peer)}, rounds)
        shared = pulled and measure("pull on local nodes", {"skiff": partial(pull_on_local_nodes, Path(directory))}, rounds)
        return pulled and shared and pulled + shared


def install(package: str = "") -> Figures:
    """On a host with systemd that already has the package's dependencies."""
    version = os.environ.get("SKIFF_VERSION") or tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    name = f"skiff_{version}_{run('dpkg', '--print-architecture').strip()}.deb"
    path = ROOT / (package or Path(os.environ.get("CARGO_TARGET_DIR") or "target", "dist", name))
    require(path.exists(), f"{path} does not exist; run: ./dev dist")
    run("install", "-D", path, "disk/opt/bench.deb")
    run("ip", "netns", "attach", "bench", 1)
    boot = start("boot", ROOT / "tests/e2e/boot.sh", "bench", Path("disk").absolute(), "bench", Path.cwd().name).pid

    def shell() -> list[str]:
        return ["nsenter", "--all", "--root", "--wd", "--target", Path(f"/proc/{boot}/task/{boot}/children").read_text().strip(), "sh", "-c"]

    # The package is visible only after the host has switched to its own root file system.
    wait_for("systemd", lambda: succeeds(*shell(), "test -e /opt/bench.deb && systemctl is-active multi-user.target"))
    os.environ.update(TMPDIR="/tmp", HOME="/root", KUBECONFIG="")
    # Debian's container images do not let packages start services.
    run(*shell(), "rm -f /usr/sbin/policy-rc.d")
    for _ in range(5):
        begin = time.monotonic()
        run(*shell(), "apt-get install -y /opt/bench.deb")
        wait_for("the node", lambda: succeeds(*shell(), "skiff get nodes", output=" Ready "))
        yield "apt-get install to node Ready, ms", millis(begin)
        run(*shell(), "apt-get purge -y skiff")
    yield "Package size, MB", path.stat().st_size / 1e6


def clean_build() -> None:
    with tempfile.TemporaryDirectory() as target:
        begin = time.monotonic()
        build("-p", "skiff", "--target-dir", target)
        print(f"Clean release build: {time.monotonic() - begin:.0f} s, {Path(target, 'release/skiff').stat().st_size / 1e6:.0f} MB")


def etcdctl(load: str = "s") -> Figures:
    """etcdctl's own performance check, which takes a minute, against three members of the store."""
    peers = {f"m{number}": f"http://127.0.0.{number}:2380" for number in (1, 2, 3)}
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    for name, peer in peers.items():
        client = peer.replace(":2380", ":2379")
        start(name, program("skiff"), "store", f"--name={name}", f"--data-dir={name}", f"--initial-cluster={cluster}",
              f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
              f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}")
    wait_for("the store", lambda: succeeds(program("etcdctl"), "endpoint", "health"))
    # It exits with 1 if one request was slow, which says more about the disk than about the store.
    output = run("sh", "-c", '"$@" 2>&1 || true', "sh", program("etcdctl"), "check", "perf", "--load", load)
    figures = {"Writes/s": r"PASS: Throughput is (\d+)", "Slowest request, s": r"Slowest request took (?:too long: )?([\d.]+)"}
    for label, pattern in figures.items():
        found = re.search(pattern, output)
        if not found:
            sys.exit(f"bench: etcdctl's check failed:\n{output[-2000:]}")
        yield label, float(found[1])


def store(*arguments: str) -> None:
    """Each row compares with the better of the installed etcd and etcd 3.5."""
    command = [program("etcd_bench"), "--skiff", program("skiff"), "--dir", tempfile.gettempdir()]
    for etcd in filter(None, [shutil.which("etcd"), program("etcd")]):
        command += ["--etcd", f"{run(etcd, '--version').split()[2]}={etcd}"]
    quick = ["--rounds", "1", "--seconds", "2", "--overwrites", "1000000", "--kills", "3"] * ("--quick" in arguments)
    os.execv(command[0], [*command, *quick, *(argument for argument in arguments if argument != "--quick")])
