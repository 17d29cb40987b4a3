"""Three servers and an agent, each in a network namespace of its own."""

import shutil
from pathlib import Path

from ..bench.api import Api, manifest
from ..bench.cluster import pod, roll_out, service, skiff, start_node, wait_for_node, workload
from ..bench.host import ADDRESS, run, start, succeeds, wait_for
from ..bench.node import claim, pod_with_claims
from ..bench.programs import program
from .data import sample_files

NETWORK = "198.19.201"


def join(name: str, number: int, role: str, *flags: str) -> None:
    """Connects a new host to this one, which routes between them."""
    run("ip", "-batch", "-", input=f"""netns add {name}
        link add to-{name} up type veth peer name eth0 netns {name}
        address add {NETWORK}.{4 * number + 1}/30 dev to-{name}\n""")
    run("ip", "-n", name, "-batch", "-", input=f"""link set lo up
        link set eth0 up
        address add {NETWORK}.{4 * number + 2}/30 dev eth0
        route add default via {NETWORK}.{4 * number + 1}\n""")
    token = skiff("token", "create", f"--role={role}").strip()
    home = Path("hosts", name).absolute()
    start(name, "nsenter", f"--net=/run/netns/{name}", program("skiff"), role, f"--server=https://{ADDRESS}:6443", f"--token={token}",
          f"--node-name={name}", f"--data-dir={home}/data", f"--run-dir={home}/run", f"--log-dir={home}/pods", *flags)


def start_three_servers() -> None:
    start_node()
    for number in 2, 3:
        join(f"server-{number}", number, "server", "--disable-agent", f"--write-kubeconfig={Path.cwd()}/kubeconfig-{number}")
    wait_for("three servers", lambda: succeeds(program("skiff"), "status", output="can tolerate 1 "))


def join_agent() -> None:
    images = Path("hosts/agent/data/images")
    images.mkdir(parents=True)
    (images / "web.tar").hardlink_to("web.tar")
    join("agent", 4, "agent", "--eviction-hard=nodefs.available<16Mi")
    wait_for_node("agent")


def use_all_nodes() -> None:
    skiff("apply", "-f", "-", objects=[service(f"web-{number}", "web") for number in range(40)])
    for version in "1", "2":
        container = {"command": ["/serve"], "env": [{"name": "VERSION", "value": version}]}
        roll_out(workload(pod("web", container=container, nodeSelector={"kubernetes.io/hostname": "agent"}), 10))
    skiff("logs", "--selector=app=web")
    skiff("exec", "deployment/web", "--", "true")
    api = Api()
    for number in range(1500):
        api.create(manifest("v1", "Secret", f"secret-{number}", stringData={"password": f"{number:032}"}))
    skiff("delete", "deployment", "web", "--cascade=foreground")


def move_volume() -> None:
    skiff("apply", "-f", "-", objects=[claim("files"), pod_with_claims("writer", ["files"], nodeSelector={"kubernetes.io/hostname": "agent"})])
    skiff("wait", "pod/writer", "--for=condition=Ready", "--timeout=300s")
    skiff("delete", "pod/writer")
    volume = next(Path("hosts/agent/data/volumes").iterdir())
    for number, file in enumerate(sample_files()[:500]):
        shutil.copy(file, volume / str(number))
    skiff("volume", "move", "files", "--to=bench")
