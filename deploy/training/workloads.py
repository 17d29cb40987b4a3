"""Work for the controllers and the scheduler, on simulated nodes."""

from ..bench.api import Object, manifest
from ..bench.cluster import service, simulate, skiff, start_control_plane, workload

NODES = 60
TIMEOUT = "--timeout=600s"


def template(name: str, **spec: object) -> Object:
    """A pod with the fields that charts usually set."""
    server = {"name": "server", "image": f"registry.example/{name}:1.0", "args": ["--listen=:8080", "--log-format=json"],
              "ports": [{"name": "http", "containerPort": 8080}, {"name": "metrics", "containerPort": 9090}],
              "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}, {"name": "REGION", "value": "north"}],
              "livenessProbe": {"httpGet": {"path": "/live", "port": "http"}}, "volumeMounts": [{"name": "cache", "mountPath": "/cache"}],
              "resources": {"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"cpu": "1", "memory": "256Mi"}},
              "securityContext": {"runAsNonRoot": True, "capabilities": {"drop": ["ALL"]}}}
    return manifest("v1", "Pod", name, spec={"containers": [server], "volumes": [{"name": "cache", "emptyDir": {}}], **spec})


def spread(name: str) -> Object:
    """The pods prefer different nodes."""
    selector = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": name}}}
    return template(name, topologySpreadConstraints=[{"maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", **selector}], affinity={
        "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 50, "podAffinityTerm": selector}]}})


def start_simulated_cluster() -> None:
    start_control_plane("skiff")
    simulate(NODES)


def roll_out() -> None:
    objects = [workload(template(f"app-{number}"), 3 * number) for number in range(1, 21)]
    objects += [workload(spread("front"), 80), workload(template("queue"), 20, "StatefulSet", serviceName="queue")]
    objects.append(workload(template("logs"), 0, "DaemonSet"))
    del objects[-1]["spec"]["replicas"]
    names = [f"{item['kind'].lower()}/{item['metadata']['name']}" for item in objects]
    services = [service(item["metadata"]["name"], item["metadata"]["name"]) for item in objects]
    for version, flags in ("1.0", []), ("1.1", []), ("1.2", ["--server-side", "--force-conflicts"]):
        for item in objects:
            item["spec"]["template"]["spec"]["containers"][0]["image"] = f"registry.example/{item['metadata']['name']}:{version}"
        skiff("apply", "-f", "-", *flags, objects=objects + services)
        for name in names:
            skiff("rollout", "status", name, TIMEOUT)


def run_jobs() -> None:
    pods = {"spec": template("batch", restartPolicy="Never")["spec"]}
    jobs = [manifest("batch/v1", "Job", f"batch-{number}", spec={"completions": 10, "parallelism": 5, "template": pods}) for number in range(60)]
    skiff("apply", "-f", "-", objects=jobs)
    skiff("wait", "jobs", "--all", "--for=condition=Complete", TIMEOUT)
    skiff("delete", "jobs", "--all", "--cascade=foreground")


def drain_and_delete() -> None:
    for node in skiff("get", "nodes", "--output=name").split()[:3]:
        skiff("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--force")
    skiff("delete", "deployments,statefulsets,daemonsets,services", "--all", "--cascade=foreground")
