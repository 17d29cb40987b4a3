"""`./dev bench compare`: the rows, their sizes and their targets. docs/benchmarks.md describes the method."""

import argparse
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import machines, node, report, rest, runtime, scale
from .host import Figures, require, run
from .programs import BASELINE, program
from .report import Target
from .rest import Size

BOTH = ("skiff", "upstream")


@dataclass
class Row:
    measure: Callable[[str, Size], Figures]
    sides: tuple[str, ...]
    programs: tuple[str, ...]
    # By the start of a figure's label.
    targets: dict[str, Target]


ROWS = {
    "create": Row(rest.create, BOTH, ("h2load",), {"Pod creates": Target(10), "Create latency": Target(10)}),
    "list": Row(rest.list_pods, BOTH, ("h2load",), {"List": Target(12)}),
    "watch": Row(rest.watch, BOTH, ("h2load",), {"Watch": Target(10)}),
    "watch-protobuf": Row(partial(rest.watch, encoding="protobuf"), BOTH, ("h2load",), {"Watch": Target(12)}),
    "grpc": Row(rest.grpc, ("skiff", BASELINE), ("bench_api", "baseline"), {"Pod creates": Target(1)}),
    "deploy": Row(scale.deployments, BOTH, (), {"Deployments": Target(10)}),
    "devices": Row(scale.devices, BOTH, (), {"Pods with one device": Target(5)}),
    "cpu": Row(scale.cpu_per_pod, ("500 nodes", "5000 nodes"), (), {"CPU per pod": Target(at_most=1.2)}),
    "memory": Row(scale.memory, ("skiff",), (), {"Memory": Target(at_most=250)}),
    "scale": Row(scale.limit, ("skiff",), ("h2load",), {
        "Memory": Target(at_most=1024), "Peak": Target(at_most=1024), "API p99": Target(at_most=100), "Restart": Target(at_most=10),
        "Nodes": Target(at_most=0)}),
    "overload": Row(scale.overload, ("skiff",), ("h2load",), {
        "Served": Target(70), "Rejected": Target(1), "Slowest": Target(at_most=10_000), "Nodes": Target(at_most=0)}),
    "overhead": Row(node.overhead, ("skiff",), (), {"Node overhead": Target(at_most=1)}),
    "idle-pods": Row(runtime.idle, ("skiff",), (), {"Anonymous": Target(at_most=48), "Idle CPU": Target(at_most=0.2)}),
    "runc": Row(partial(runtime.lifecycle, "runc"), runtime.SHIMS, ("runc",), {"CPU": Target(1.43)}),
    "crun": Row(partial(runtime.lifecycle, "crun"), runtime.SHIMS, ("crun",), {"CPU": Target(2)}),
    "pod-start": Row(node.pod_start, BOTH, ("containerd", "ctr"), {"Pod start": Target(5)}),
    "burst": Row(node.burst, BOTH, ("containerd", "ctr"), {"Burst": Target(6)}),
    "idle": Row(node.idle, ("skiff",), (), {"Idle disk": Target(at_most=0)}),
    "idle-three": Row(machines.idle_three, ("skiff",), (), {"Idle CPU": Target(at_most=0.5)}),
}


def main(*arguments: str) -> None:
    parser = argparse.ArgumentParser("./dev bench compare", description="Measure skiff and Kubernetes with the same work.")
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)} (default: all)")
    parser.add_argument("--rounds", type=int, metavar="N", help="rounds for each side (default: 5, or 1 with --quick)")
    parser.add_argument("--quick", action="store_true", help="use small sizes to try the benchmark, and judge no targets")
    parser.add_argument("--external-etcd", action="store_true", help="run skiff on etcd instead of its embedded store")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="draw the comparisons with upstream as an SVG file")
    options = parser.parse_intermixed_args(arguments)
    names, rounds = options.rows or list(ROWS), (1 if options.quick else 5) if options.rounds is None else options.rounds
    require(set(names) <= set(ROWS), f"unknown row {', '.join(set(names) - set(ROWS))}; choose from {', '.join(ROWS)}")
    require(rounds > 0, "--rounds must be at least 1")
    upstream = any(ROWS[name].sides == BOTH for name in names)
    require(upstream or not options.chart, "--chart needs a row that compares skiff with upstream, such as create")
    require(not options.chart or options.chart.parent.is_dir(), f"the directory of {options.chart} does not exist")
    embedded = [name for name in names if name in ("grpc", "overhead", "pod-start", "burst", "idle", "idle-three", "idle-pods", "runc", "crun")]
    require(not (options.external_etcd and embedded), f"--external-etcd does not apply to {', '.join(embedded)}; name other rows")
    versioned = ["skiff", *["kube-apiserver"] * upstream, *["etcd"] * (upstream or options.external_etcd)]
    versions = ", ".join(run(program(name), "--version").splitlines()[0].replace(" Version:", "") for name in versioned)
    for name in names:
        for needed in ROWS[name].programs:
            program(needed)
    title = f"{versions}; {len(os.sched_getaffinity(0))} cores; medians of {rounds}" + "; quick run" * options.quick
    print(f"{title}; load average {os.getloadavg()[0]:.1f}", flush=True)
    charted, failed = [], []
    for name in names:
        row, size = ROWS[name], Size(options.quick, "skiff+etcd" if options.external_etcd else "skiff")
        sides = [size.skiff if side == "skiff" else side for side in row.sides]
        results = report.measure(name, {side: partial(row.measure, side, size) for side in sides}, rounds)
        failed += [name] * (results is None)
        for result in results or []:
            target = next((target for start, target in row.targets.items() if result.label.startswith(start)), None)
            print(report.line(result, None if options.quick or options.external_etcd else target), flush=True)
            charted += [result] * bool(target and row.sides == BOTH)
    require(not failed, f"these rows failed and have no figures: {', '.join(failed)}")
    if options.chart:
        options.chart.write_text(report.chart(title, charted))
