"""The verbs of `./dev bench`."""

import inspect
import os
import signal
import sys
from collections.abc import Callable
from functools import partial

from . import (
    backup,
    clone,
    compare,
    console,
    envtest,
    idle_rules,
    ingress_address,
    inner_loop,
    jobs,
    local,
    machines,
    memory,
    move,
    node,
    peers,
    publish,
    python_clients,
    records,
    restarts,
    restore,
    routes,
    why,
    writes,
)
from .host import Figures, require
from .programs import program
from .report import show
from .rest import Size

COMMANDS: dict[str, Callable[..., None]] = {"compare": compare.main, "build": peers.clean_build, "pull": peers.pull, "store": peers.store,
                                            "backup": backup.main, "envtest": envtest.main, "memory": memory.main, "publish": publish.main,
                                            "move": move.main, "records": records.main, "writes": writes.main, "jobs": jobs.main,
                                            "restore": restore.main}
# These run on a temporary host.
MEASUREMENTS: dict[str, Callable[..., Figures]] = {
    "start": node.cold_start, "idle": partial(node.idle, "skiff", Size()), "pods": node.pods, "churn": node.churn, "services": node.services,
    "names": node.names, "scrape": node.scrape, "volumes": node.volumes, "kubectl": peers.kubectl, "install": peers.install,
    "machines": machines.measure, "console": console.measure, "routes": routes.measure, "etcdctl": peers.etcdctl,
    "cluster": local.measure, "python": python_clients.measure, "why": why.measure, "restarts": restarts.measure, "clone": clone.measure,
    "inner-loop": inner_loop.measure, "ingress-address": ingress_address.measure, "idle-rules": idle_rules.measure}


def main(verb: str = "all", *arguments: str) -> None:
    verbs = [*COMMANDS, *MEASUREMENTS, "api", "all"]
    require(verb in verbs, f"unknown benchmark {verb}; choose one of {', '.join(verbs)}")
    takes_number = verb in ("churn", "pull", "backup", "restore", "move", "memory", "restarts", "jobs")
    numbers = arguments[1:] if verb == "machines" or arguments[:1] == ("rest",) else arguments * takes_number
    require(all(map(str.isdigit, numbers)), f"{verb}: expected a number, not {' '.join(numbers)}")
    try:
        inspect.signature(COMMANDS.get(verb) or MEASUREMENTS.get(verb, node.pods)).bind(*arguments)
    except TypeError:
        sys.exit(f"bench: too many arguments for {verb}; run ./dev for the usage")
    if verb in COMMANDS:
        return COMMANDS[verb](*arguments)
    if verb == "kubectl":
        known = arguments[:1] in [(), ("rest",)] or (arguments[0] == "admission" and arguments[1:])
        require(known, "expected: kubectl [rest [ROUNDS] | admission FILE]")
        for name in ["kubectl", "kube-apiserver", "etcd"] + ["bench_api"] * bool(arguments):
            program(name)
    if verb != "install":
        print(f"load average {os.getloadavg()[0]:.1f}; the binary has {os.path.getsize(program('skiff')) / 1e6:.0f} MB", flush=True)
    for name in ["start", "pods", "idle"] if verb == "all" else [verb]:
        show(name, {"": partial(MEASUREMENTS[name], *arguments)}, 5 if name in ("start", "cluster", "console", "routes", "inner-loop") else 1)


signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    main(*sys.argv[1:])
except KeyboardInterrupt:
    sys.exit("bench: interrupted")
