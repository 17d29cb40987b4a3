"""Programs that use the API: informers, an operator, a batch system and dashboards."""

import json
import subprocess
import time
from pathlib import Path

from ..bench.api import PODS, TLS, URL, Api, Object, load, manifest
from ..bench.cluster import skiff
from ..bench.host import require, start
from ..bench.programs import program
from ..bench.watchers import MEDIA_TYPES
from .workloads import template

ORDERS = "/apis/shop.test/v1/namespaces/default/orders"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
WATCHED = ["/api/v1/pods?", "/api/v1/pods?", "/api/v1/pods?labelSelector=app%3Dfront&", "/api/v1/nodes?", "/api/v1/services?",
           "/apis/apps/v1/deployments?", "/apis/apps/v1/replicasets?", "/apis/discovery.k8s.io/v1/endpointslices?"]
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"


def token() -> str:
    return skiff("create", "token", "operator").strip()


def start_watches() -> None:
    """They run until the scenario ends. Programs in Go ask for protobuf, and most others for JSON."""
    skiff("create", "serviceaccount", "operator")
    skiff("create", "clusterrolebinding", "operator", "--clusterrole=cluster-admin", "--serviceaccount=default:operator")
    curl = [program("curl"), "--silent", "--show-error", "--fail", "--cacert", f"{TLS}/cluster-ca.crt",
            "--oauth2-bearer", token()]
    for number, path in enumerate(WATCHED):
        for encoding, media_type in MEDIA_TYPES.items():
            # A watch that has fallen behind is ended, so each starts again a few times.
            urls = [f"{URL}{path}watch=1&allowWatchBookmarks=true"] * 20
            start(f"watch-{number}-{encoding}", *curl, "--header", f"Accept: {media_type}", *urls, stdout=subprocess.DEVNULL)


def apply(api: Api, path: str, item: Object) -> None:
    api.connection.request("PATCH", f"{path}?fieldManager=operator&force=true", json.dumps(item), {"Content-Type": "application/apply-patch+yaml"})
    response = api.connection.getresponse()
    text = response.read()
    require(response.status < 300, f"applying {path}: status {response.status}: {text[:500]!r}")


def run_operator() -> None:
    """For each custom object it writes a status, a child object and an Event, and renews its Lease."""
    skiff("apply", "-f", Path(__file__).with_name("orders.yaml"))
    skiff("wait", "crd/orders.shop.test", "--for=condition=Established")
    api = Api()
    lease = api.create(manifest("coordination.k8s.io/v1", "Lease", "operator", spec={"holderIdentity": "operator"}))
    for number in range(400):
        name, now = f"order-{number}", time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
        spec = {"customer": f"customer-{number % 40}", "items": [{"name": f"item-{item}", "count": 2} for item in range(1 + number % 6)]}
        order = api.create(manifest("shop.test/v1", "Order", name, spec=spec))
        order["status"] = {"conditions": [{"type": "Paid", "status": "True", "lastTransitionTime": f"{now}Z"}]}
        api.call("PUT", f"{ORDERS}/{name}/status", order)
        api.call("PATCH", f"{ORDERS}/{name}", {"spec": {"notes": {"door": "back"}}})
        owner = {"apiVersion": "shop.test/v1", "kind": "Order", "name": name, "uid": order["metadata"]["uid"]}
        for state in "packed", "shipped":
            child = manifest("v1", "ConfigMap", "", metadata={"name": name, "ownerReferences": [owner]}, data={"state": state})
            apply(api, f"/api/v1/namespaces/default/configmaps/{name}", child)
        api.create(manifest("v1", "Event", name, involvedObject={**owner, "namespace": "default"}, reason="Shipped", message="The order has left"))
        lease["spec"]["renewTime"] = f"{now}.{number:06}Z"
        lease = api.call("PUT", f"{LEASES}/operator", lease)
    for output in "wide", "yaml":
        skiff("get", "orders", f"--output={output}")
    skiff("delete", "orders", "--all")


def submit_pods() -> None:
    """A batch system creates its pods itself, several at a time."""
    task = {**template("task", restartPolicy="Never"), "metadata": {"generateName": "task-", "labels": {"app": "task"}}}
    for _ in range(2):
        load(token(), PODS, task, 1200, "--clients=2", "--max-concurrent-streams=5")
        Api().call("DELETE", f"{PODS}?labelSelector=app%3Dtask&gracePeriodSeconds=0")


def store_many_objects() -> None:
    """The server compresses the objects of a kind once there are more than 8,192."""
    path, settings = "/api/v1/namespaces/default/configmaps", "".join(f"feature-{number} = {number * 7919}\n" for number in range(70))
    item = manifest("v1", "ConfigMap", "", metadata={"generateName": "tenant-"}, data={"settings.ini": settings})
    load(token(), path, item, 10_000, "--clients=2", "--max-concurrent-streams=5")
    load(token(), path, None, 2)


def read_everything() -> None:
    paths = [f"{PODS}?limit=500", f"{PODS}?labelSelector=app%3Dfront", "/api/v1/nodes", "/apis/apps/v1/deployments", "/api/v1/events?limit=500"]
    for media_type in *MEDIA_TYPES.values(), TABLE, METADATA:
        for path in paths:
            load(token(), path, None, 6, f"--header=accept: {media_type}")
    load(token(), f"{PODS}/queue-0", None, 5000, "--clients=4")
    load(token(), PODS, None, 2, "--header=accept-encoding: gzip")
    for command in "get pods", "get pods --output=json", "get deployments --output=yaml":
        skiff(*command.split())
