"""The memory of a server and an agent over many Jobs, and what finished pods cost the agent."""

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .api import PODS, Api, Object, manifest
from .cluster import pod, skiff
from .host import Figures, check_processes, cpu_seconds, mebibytes, require, wait_for
from .machines import HOSTS, NETWORK, up
from .programs import program
from .report import Target, line, measure

JOBS = "/apis/batch/v1/namespaces/default/jobs"
SERVER = "server-1"
AGENT = "agent-1"
JOBS_AT_ONCE = 12
PROGRESS_SECONDS = 30
# Longer than the server keeps its watch history, and than the agent keeps the logs of deleted pods.
REST_SECONDS = 150
# The time limit of a run grows with its Jobs.
TIMEOUT_SECONDS_PER_JOB = 2

SERVER_GROWTH = "Growth of the server after the first quarter of the Jobs, MiB"
AGENT_GROWTH = "Growth of the agent after the first quarter of the Jobs, MiB"
FINISHED_POD = "Agent's memory for each finished pod, KiB"
DELETE_MEMORY = "Deleting finished pods: agent's added memory at the peak, MiB"
DELETE_THREADS = "Deleting finished pods: agent's added threads at the peak"
TARGETS = {SERVER_GROWTH: Target(at_most=2), AGENT_GROWTH: Target(at_most=2), FINISHED_POD: Target(at_most=10),
           DELETE_MEMORY: Target(at_most=20), DELETE_THREADS: Target(at_most=16)}


def connect() -> Api:
    return Api(address=f"{NETWORK}.1:6443", tls=str(HOSTS / SERVER / "data/tls"))


def pid(host: str) -> int:
    return int((HOSTS / host / "pid").read_text())


def memory(host: str) -> float:
    return mebibytes(pid(host), "RssAnon")


def threads(host: str) -> int:
    return len(list(Path(f"/proc/{pid(host)}/task").iterdir()))


def progress(text: str) -> None:
    print(f"    {text}: server {memory(SERVER):.1f} MiB, agent {memory(AGENT):.1f} MiB and {threads(AGENT)} threads", file=sys.stderr)


def report(label: str, value: float) -> tuple[str, float]:
    """Also prints the figure now, so that a long run that fails later has not lost it."""
    print(f"    {label}: {value:.2f}", file=sys.stderr)
    return label, value


def job(name: str, group: str, **spec: object) -> Object:
    container = {"command": ["sh", "-c", "echo done >/scratch/result; cat /settings/greeting"], "resources": {"limits": {"memory": "64Mi"}},
                 "volumeMounts": [{"name": "settings", "mountPath": "/settings"}, {"name": "scratch", "mountPath": "/scratch"}]}
    volumes = [{"name": "settings", "configMap": {"name": "settings"}}, {"name": "scratch", "emptyDir": {}}]
    pod_spec = pod(name, container=container, volumes=volumes, restartPolicy="Never", nodeSelector={"kubernetes.io/hostname": AGENT})["spec"]
    labels = {"group": group}
    template = {"metadata": {"labels": labels}, "spec": pod_spec}
    return manifest("batch/v1", "Job", name, metadata={"name": name, "labels": labels}, spec={"backoffLimit": 0, "template": template, **spec})


def run_jobs(group: str, numbers: range, **spec: object) -> None:
    """Returns when all have completed."""
    api = connect()
    events = connect().watch(JOBS)
    running: set[str] = set()
    last_progress = time.monotonic()

    def wait_for_one() -> None:
        for item in events:
            name = item["metadata"]["name"]
            conditions = {condition["type"] for condition in item["status"].get("conditions", []) if condition["status"] == "True"}
            require("Failed" not in conditions, f"the Job {name} failed: {item['status']}")
            if name in running and "Complete" in conditions:
                running.remove(name)
                return

    for number in numbers:
        if len(running) == JOBS_AT_ONCE:
            wait_for_one()
        name = f"{group}-{number}"
        api.create(job(name, group, **spec))
        running.add(name)
        if time.monotonic() - last_progress > PROGRESS_SECONDS:
            check_processes()
            progress(f"{number:,} Jobs")
            last_progress = time.monotonic()
    while running:
        wait_for_one()


def wait_until_deleted(group: str) -> None:
    for path in JOBS, PODS:
        def is_empty(path: str = path) -> bool:
            return not connect().get(f"{path}?labelSelector=group%3D{group}&limit=1")["items"]

        wait_for(f"the deletion of {path}", is_empty, 3600)


def rest(text: str, seconds: int) -> None:
    time.sleep(seconds)
    progress(f"{text}, at rest")


def growth(count: int, rest_seconds: int) -> Figures:
    """The cluster has the same objects at both samples."""
    samples = []
    seconds = 0.0
    cpu = {host: -cpu_seconds(pid(host)) for host in (SERVER, AGENT)}
    for numbers in range(count // 4), range(count // 4, count):
        begin = time.monotonic()
        run_jobs("short", numbers, ttlSecondsAfterFinished=0)
        wait_until_deleted("short")
        seconds += time.monotonic() - begin
        rest(f"{numbers.stop:,} Jobs", rest_seconds)
        samples.append({host: memory(host) for host in (SERVER, AGENT)})
    yield report(SERVER_GROWTH, samples[1][SERVER] - samples[0][SERVER])
    yield report(AGENT_GROWTH, samples[1][AGENT] - samples[0][AGENT])
    yield report(f"{count:,} Jobs, {JOBS_AT_ONCE} at a time, Jobs/s", count / seconds)
    for host in SERVER, AGENT:
        yield report(f"CPU of skiff on {host} per Job, ms", (cpu[host] + cpu_seconds(pid(host))) * 1000 / count)


def idle_cpu(seconds: float) -> float:
    before = cpu_seconds(pid(AGENT))
    time.sleep(seconds)
    return (cpu_seconds(pid(AGENT)) - before) * 100 / seconds


def finished(kept: int, deleted: int, rest_seconds: int) -> Figures:
    yield report("Agent's idle CPU without pods, % of a core", idle_cpu(rest_seconds / 2))
    before = memory(AGENT)
    run_jobs("deleted", range(deleted))
    run_jobs("kept", range(deleted, kept))
    rest(f"{kept:,} finished pods", rest_seconds)
    count = sum(item["status"]["phase"] == "Succeeded" for item in connect().items(PODS))
    require(count == kept, f"expected {kept} finished pods, found {count}")
    yield report(FINISHED_POD, (memory(AGENT) - before) * 1024 / kept)
    # By default five minutes, which include the kubelet's periodic sync of all pods.
    yield report(f"Agent's idle CPU with {kept:,} finished pods, % of a core", idle_cpu(rest_seconds * 2))


def peaks(work: Callable[[], None]) -> tuple[float, int]:
    """The most memory and threads that the agent adds during `work`."""
    samples = [(memory(AGENT), threads(AGENT))]
    done = threading.Event()

    def sample() -> None:
        while not done.wait(0.05):
            samples.append((memory(AGENT), threads(AGENT)))

    threading.Thread(target=sample, daemon=True).start()
    work()
    done.set()
    memories, counts = zip(*samples, strict=True)
    return max(memories) - memories[0], max(counts) - counts[0]


def deletion(rest_seconds: int) -> Figures:
    def delete() -> None:
        connect().call("DELETE", f"{JOBS}?labelSelector=group%3Ddeleted&propagationPolicy=Background")
        wait_until_deleted("deleted")
        progress("deleted")
        # The agent removes their logs during this time.
        rest("deleted", rest_seconds)

    added_memory, added_threads = peaks(delete)
    yield report(DELETE_MEMORY, added_memory)
    yield report(DELETE_THREADS, added_threads)


def run(count: int, kept: int, deleted: int, rest_seconds: int) -> Figures:
    list(up(servers=1, agents=1))
    skiff("delete", "namespace", "demo")
    connect().create(manifest("v1", "ConfigMap", "settings", data={"greeting": "hello\n"}))
    progress("no Jobs")
    if count:
        yield from growth(count, rest_seconds)
    else:
        rest("no Jobs", rest_seconds)
    if kept:
        yield from finished(kept, deleted, rest_seconds)
    if deleted:
        yield from deletion(rest_seconds)


def main(jobs: str = "20000", kept: str = "5000", deleted: str = "") -> None:
    counts = int(jobs), int(kept), int(deleted or int(kept) * 2 // 5)
    rest_seconds = os.environ.get("REST") or str(REST_SECONDS)
    require(rest_seconds.isdigit() and int(rest_seconds) > 0, f"REST must be a positive number of seconds, not {rest_seconds}")
    require(counts[2] <= counts[1], f"cannot delete {deleted} of {kept} finished pods")
    require(any(counts), "there are no Jobs to run")
    program("skiff")
    timeout = 3600 + 7 * int(rest_seconds) + TIMEOUT_SECONDS_PER_JOB * sum(counts)
    results = measure("jobs", {"": partial(run, *counts, int(rest_seconds))}, 1, timeout)
    require(results, "the jobs benchmark failed")
    for result in results or []:
        print(line(result, TARGETS.get(result.label)))
