"""Benchmarks of three servers and two agents in the lab of network namespaces."""

import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from pathlib import Path

from .cluster import pod, roll_out, skiff, wait_for_node, workload
from .host import ROOT, Figures, cpu_seconds, mebibytes, millis, require, run, start, succeeds, wait_for
from .programs import program
from .rest import Size

HOSTS = Path(".dev/lab/hosts")
NETWORK = "198.19.123"
RECEIVE = """import socket, time
peer = socket.create_server(("", 5201)).accept()[0]
buffer, total, begin = bytearray(1 << 20), 0, time.monotonic()
while count := peer.recv_into(buffer): total += count
print(total * 8 / (time.monotonic() - begin) / 1e9)"""
SEND = """import socket, sys, time
peer, data, end = socket.create_connection((sys.argv[1], 5201)), bytes(1 << 20), time.monotonic() + 5
while time.monotonic() < end: peer.sendall(data)"""


def lab(*arguments: object) -> None:
    run("deploy/lab/netns.sh", *arguments)


def up(servers: int = 3, agents: int = 2) -> Figures:
    # The lab keeps its state beside its script.
    run("cp", "-a", ROOT / "deploy", "deploy")
    os.environ.update(SKIFF=program("skiff"), SKIFF_LAB_NAME="lab", SKIFF_LAB_NETWORK=NETWORK, KUBECONFIG=f"{Path.cwd()}/.dev/lab/kubeconfig")
    begin = time.monotonic()
    lab("up", servers, agents)
    yield "Three servers and two agents up, with the demo, ms", millis(begin)


def follow(name: str, *command: object) -> list[tuple[float, list[str]]]:
    """Returns a list that receives the time and the words of each line that the command prints."""
    lines: list[tuple[float, list[str]]] = []
    output: Iterable[str] = start(name, *command, stdout=subprocess.PIPE).stdout or []
    threading.Thread(target=lambda: lines.extend((time.monotonic(), line.split()) for line in output), daemon=True).start()
    return lines


def first_line(lines: list[tuple[float, list[str]]], word: str) -> tuple[float, list[str]]:
    """Waits for the first line that starts with `word` and has no empty column."""
    def matching() -> list[tuple[float, list[str]]]:
        return [(at, fields) for at, fields in lines if fields[0] == word and "<none>" not in fields]
    wait_for(word, matching)
    return matching()[0]


def join() -> Figures:
    routes = [follow(f"routes-{host}", "ip", "-n", f"lab-{host}", "-o", "monitor", "route") for host in os.listdir(HOSTS)]
    nodes = follow("nodes", program("skiff"), "get", "nodes", "-w", "--no-headers", "-o",
                   "custom-columns=N:.metadata.name,R:.spec.podCIDR,A:.status.addresses[0].address")
    agents = [f"agent-{number}" for number in range(3, 8)]
    for size, name in enumerate(agents, 3):
        lab("grow", "agents", size)
        wait_for_node(name)
        yield "skiff agent to node Ready, including the join, ms", (time.time() - (HOSTS / name / "pid").stat().st_mtime) * 1000
        assigned, fields = first_line(nodes, name)
        last = max(first_line(host, fields[1])[0] for host in routes)
        yield "Routes to the new node on all other nodes, ms", max(0, last - assigned) * 1000
    for name in agents:
        lab("remove", "agents", name)


def idle(seconds: int = 60, settle: int = 90) -> Figures:
    skiff("-n", "demo", "delete", "deployments", "--all")
    roll_out(workload(pod("ten", nodeSelector={"kubernetes.io/hostname": "agent-1"}), 10))
    time.sleep(settle)
    pids = {host: int((HOSTS / host / "pid").read_text()) for host in sorted(os.listdir(HOSTS))}
    before = {host: cpu_seconds(pid) for host, pid in pids.items()}
    time.sleep(seconds)
    percents = {host: (cpu_seconds(pid) - before[host]) * 100 / seconds for host, pid in pids.items()}
    yield "Idle CPU of the busiest of three servers, % of a core", max(percents[f"server-{number}"] for number in (1, 2, 3))
    for host, pid in pids.items():
        title = host + " with ten pods" * (host == "agent-1")
        yield from [(f"{title}: idle CPU, % of a core", percents[host]), (f"{title}: memory, MiB", mebibytes(pid))]


def idle_three(_: str, size: Size) -> Figures:
    list(up())
    return idle(size(30, 5), size(15, 5))


def build_plain_path() -> None:
    """Two hosts on one link, each with a tunnel, a bridge and a pod, and no rules."""
    run("ip", "-batch", "-", input="".join(f"netns add {name}\n" for name in ("switch", "host1", "host2", "pod1", "pod2")))
    run("ip", "-n", "switch", "link", "add", "br0", "up", "type", "bridge")
    for n, other in (1, 2), (2, 1):
        run("ip", "-n", "switch", "-batch", "-", input=f"link add p{n} master br0 up type veth peer name eth0 netns host{n}\n")
        run("ip", "-n", f"host{n}", "-batch", "-", input=f"""addr add {NETWORK}.{n}/24 dev eth0
            link set eth0 up
            link add tunnel up type vxlan id 1 dstport 8472 dev eth0 remote {NETWORK}.{other}
            addr add 198.19.125.{n}/24 dev tunnel
            route add 198.19.{125 + other}.0/24 via 198.19.125.{other}
            link add br0 up type bridge
            addr add 198.19.{125 + n}.1/24 dev br0
            link add pod mtu 1450 master br0 up type veth peer name eth0 mtu 1450 netns pod{n}\n""")
        run("nsenter", f"--net=/run/netns/host{n}", "sysctl", "-qw", "net.ipv4.ip_forward=1")
        run("ip", "-n", f"pod{n}", "-batch", "-",
            input=f"addr add 198.19.{125 + n}.2/24 dev eth0\nlink set eth0 up\nroute add default via 198.19.{125 + n}.1\n")


def stream() -> Figures:
    pods: list[str] = []
    for host in "server-1", "server-2":
        roll_out(workload(pod(host, nodeSelector={"kubernetes.io/hostname": host}), 1))
        address = skiff("get", "pods", f"--selector=app={host}", "--output=jsonpath={.items[0].status.podIP}")
        spaces = map(str, Path("/proc", (HOSTS / host / "pid").read_text().strip(), "root/run/netns").iterdir())
        pods += (netns for netns in spaces if succeeds("nsenter", f"--net={netns}", "ip", "addr", output=f" {address}/"))
    build_plain_path()
    paths = {"One TCP stream between two hosts, Gbit/s": ["/run/netns/lab-server-1", "/run/netns/lab-server-2", f"{NETWORK}.2"],
             "The same between pods on them (VXLAN), Gbit/s": [*pods, address],
             "The same path configured manually, without skiff, Gbit/s": ["/run/netns/pod1", "/run/netns/pod2", "198.19.127.2"]}
    for label, (sender, receiver, target) in [*paths.items()] * 5:
        server = subprocess.Popen(["nsenter", f"--net={receiver}", sys.executable, "-c", RECEIVE], stdout=subprocess.PIPE)
        time.sleep(0.5)
        run("nsenter", f"--net={sender}", sys.executable, "-c", SEND, target)
        yield label, float(server.communicate(timeout=60)[0])
    skiff("delete", "deployment", "server-1", "server-2")


def replace() -> Figures:
    def hosts() -> list[str]:
        return skiff("get", "pods", "-l", "app=ten", "--field-selector=status.phase=Running", "-o", "jsonpath={.items[*].spec.nodeName}").split()

    def kill(lost: str) -> float:
        lab("kill", lost)
        skiff("wait", "node", lost, '--for=jsonpath={.spec.taints[?(@.effect=="NoExecute")].effect}=NoExecute', "--timeout=180s")
        return wait_for("new pods", lambda: sum(host != lost for host in hosts()) >= 10)

    toleration = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3}
    for _ in range(3):
        roll_out(workload(pod("ten", tolerations=[toleration]), 10))
        lost = next(host for host in hosts() if "agent" in host)
        yield "Pods of a dead node replaced, ms after their toleration expires", (kill(lost) - 3) * 1000
        lab("start", lost)
        skiff("delete", "deployment", "ten")
        wait_for_node(lost)


def virtual_ip() -> Figures:
    """Kills the holder of the API's virtual IP, and waits until another server is ready at that address."""
    address, servers = f"{NETWORK}.100", [f"server-{number}" for number in (1, 2, 3)]
    context = ssl.create_default_context(cafile=HOSTS / "server-1/data/tls/cluster-ca.crt")

    def is_ready() -> bool:
        try:
            with socket.create_connection((address, 6443), 0.05) as connection:
                connection.settimeout(5)
                with context.wrap_socket(connection, server_hostname=address) as tls:
                    tls.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
                    return b" 200 " in tls.recv(64)
        except OSError:
            return False

    def holders() -> list[str]:
        return [host for host in servers if succeeds("ip", "-n", f"lab-{host}", "address", "show", "lo", output=f" {address}/")]

    Path("virtual-ip.yaml").write_text(f"api-virtual-ip: {address}\n")
    os.environ["SKIFF_CONFIG_FILE"] = os.path.abspath("virtual-ip.yaml")
    lab("stop", "server-1")
    lab("start", "server-1")
    for _ in range(5):
        wait_for("three servers", lambda: succeeds(program("skiff"), "status", output="can tolerate 1 "))
        time.sleep(5)
        wait_for("one holder", lambda: len(holders()) == 1 and is_ready())
        holder = holders()[0]
        os.kill(int((HOSTS / holder / "pid").read_text()), signal.SIGKILL)
        begin = time.monotonic()
        # The killed process may still respond for a moment.
        time.sleep(0.05)
        yield "The API's virtual IP is ready again after a kill of its holder, ms", wait_for("the virtual IP", is_ready, begin=begin) * 1000
        lab("start", holder)


def measure(part: str = "all", seconds: str = "60") -> Figures:
    parts = {"start": iter([]), "join": join(), "stream": stream(), "replace": replace(), "idle": idle(int(seconds)),
             "virtual-ip": virtual_ip()}
    require(part in [*parts, "all"], f"unknown benchmark {part}; choose one of {', '.join(parts)}, all")
    yield from up()
    for name, figures in parts.items():
        yield from figures if part in (name, "all") else []
