"""A single node with real containers: its start, a Helm chart, the client and the CNI plugin."""

import json
import os
import subprocess
from pathlib import Path

from ..bench.api import serves
from ..bench.cluster import skiff, start_node, wait_for_node
from ..bench.host import ROOT, require, restart, run, wait_for
from ..bench.programs import program

CHART = Path(__file__).with_name("chart")
TIMEOUT = "--timeout=300s"
CLIENT_COMMANDS = [
    "get pods", "get pods --output=wide", "get all --all-namespaces", "get deployment web --output=yaml", "get pods --output=json",
    "get pods --output=jsonpath={.items[*].status.podIP}", "get events", "describe pods", "describe deployment web", "describe nodes",
    "logs deployment/web --container=web", "logs job/now", "exec db-0 -- ls /data", "rollout history deployment/web", "top nodes",
    "label service web tier=front --overwrite", "auth can-i list pods", "explain deployment.spec", "api-resources", "version",
    "create token web", "trace http://shop.test/", "history", "get --raw /metrics", "get --raw /api/v1/nodes/bench/proxy/metrics/cadvisor",
    "get --raw /api/v1/nodes/bench/proxy/stats/summary"]


def start_server() -> None:
    start_node()


def start_with_demo() -> None:
    start_node()
    skiff("apply", "-f", ROOT / "deploy/demo/demo.yaml")
    skiff("--namespace=demo", "rollout", "status", "deployment/web", TIMEOUT)


def restart_server() -> None:
    restart("skiff")
    wait_for("the API server", lambda: serves("/readyz"))
    wait_for_node()
    skiff("--namespace=demo", "rollout", "restart", "deployment/web")
    skiff("--namespace=demo", "rollout", "status", "deployment/web", TIMEOUT)
    skiff("delete", "namespace", "demo")


def helm(*arguments: object) -> None:
    run(program("helm"), *arguments, "--namespace=shop", "--wait", TIMEOUT, stderr=subprocess.PIPE)


def install_chart() -> None:
    helm("install", "shop", CHART, "--create-namespace")
    helm("upgrade", "shop", CHART, "--set=greeting=welcome", "--set=replicas=5")
    helm("rollback", "shop")
    skiff("--namespace=shop", "create", "job", "now", "--from=cronjob/report")
    skiff("--namespace=shop", "wait", "job/now", "--for=condition=Complete", TIMEOUT)


def uninstall_chart() -> None:
    helm("uninstall", "shop")
    skiff("delete", "namespace", "shop")


def use_client() -> None:
    for command in CLIENT_COMMANDS * 3:
        skiff("--namespace=shop", *command.split())
    # These exit with 1 if they find a problem, which a busy machine can cause.
    for arguments in [["why", "--all-namespaces"], ["status"]] * 3:
        done = subprocess.run([program("skiff"), *arguments], capture_output=True, text=True, timeout=300, check=False)
        require(done.returncode in (0, 1), f"skiff {arguments[0]} failed with status {done.returncode}\n{done.stderr}")


def call_cni_plugin() -> None:
    """As another container runtime does."""
    network = {"cniVersion": "1.0.0", "name": "other", "type": "skiff-bridge", "bridge": "other0", "isDefaultGateway": True, "ipMasq": True,
               "ipam": {"type": "host-local", "subnet": "198.19.200.0/24", "dataDir": os.path.abspath("leases")}}
    for name in (f"sandbox-{number}" for number in range(20)):
        run("ip", "netns", "add", name)
        for command in "ADD", "DEL":
            variables = {"CNI_COMMAND": command, "CNI_CONTAINERID": name, "CNI_NETNS": f"/run/netns/{name}", "CNI_IFNAME": "eth0", "CNI_PATH": "/"}
            run(program("skiff"), input=json.dumps(network), env={**os.environ, **variables})
