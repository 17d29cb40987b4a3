"""`./dev bench publish`: measures the package's binary, and rewrites the figures in the docs and the README's chart."""

import argparse
import hashlib
import json
import os
import platform
import re
import subprocess
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path

from . import envtest, ingress, local, machines, memory, node, peers, report, rest, runtime, scale
from .compare import BOTH
from .host import ROOT, Figures, require, run
from .programs import program
from .report import Result, number
from .rest import Size

BEGIN, END = "<!-- ./dev bench publish writes from here -->\n", "<!-- to here -->\n"
PROGRAMS = ("kube-apiserver", "etcd", "h2load", "nginx", "docker-registry", "ctr", "crun", *memory.RUNTIME)
# These rows go to docs/sizing.md, and the others to docs/benchmarks.md.
SIZING = ("memory-limit", "memory", "overhead", "idle-pods", "idle-three")
CHARTED = ("Smallest", "Pod creates", "List", "Deployments", "Pod start", "Burst")


@dataclass
class Row:
    measure: Callable[[], list[Result] | None]
    # The starts of the labels to publish.
    labels: tuple[str, ...] = ("",)


def rows(size: Size) -> dict[str, Row]:
    """The first four measure memory, and run once because each takes minutes."""
    rounds = size(5, 1)

    def repeat(work: Callable[[str, Size], Figures], sides: tuple[str, ...] = ("skiff",), times: int = rounds) -> Callable[[], list[Result] | None]:
        return partial(report.measure, "", {side: partial(work, side, size) for side in sides}, times)

    return {
        "memory": Row(repeat(scale.memory, times=1), ("Memory", "Anonymous")),
        "overhead": Row(repeat(node.overhead, times=1)),
        "idle-pods": Row(repeat(runtime.idle, times=1)),
        "memory-limit": Row(partial(memory.measure, 1), ("Smallest", "Anonymous")),
        "api": Row(repeat(rest.combined, BOTH), ("Pod creates", "Create latency", "First list as protobuf", "List", "Watch")),
        "deploy": Row(repeat(partial(scale.deployments, nodes=100), BOTH)),
        "pod-start": Row(repeat(node.pod_start, BOTH)),
        "burst": Row(repeat(node.burst, BOTH)),
        **{name: Row(repeat(partial(runtime.lifecycle, name), runtime.SHIMS)) for name in ("runc", "crun")},
        "envtest": Row(partial(report.measure, "", {side: partial(envtest.measure, side) for side in BOTH}, rounds), ("Start and stop",)),
        "pull": Row(partial(peers.measure_pull, size(200, 10), rounds)),
        "ingress": Row(repeat(ingress.measure, ("skiff", "nginx"))),
        "cluster": Row(partial(report.measure, "", {"skiff": local.measure}, rounds),
                       ("One node: create", "Three servers and two agents: create", "Ten")),
        "overload": Row(repeat(partial(scale.overload, loads=("creates",), seconds=20)), ("Load offered", "Served", "Peak", "Slowest")),
        "idle-three": Row(repeat(machines.idle_three), ("Idle CPU",)),
    }


def build_package() -> Path:
    """Returns the binary in the package. Unlike a plain release build, it is optimized with a profile."""
    require(subprocess.run([ROOT / "dev", "dist", "--package"], check=False).returncode == 0, "the package could not be built")
    return ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target") / f"{platform.machine()}-unknown-linux-gnu/release/skiff"


def describe_host() -> str:
    versions = {name: re.findall(r"\d+\.\d+\.\d+", run(program(name), "--version"))[0] for name in ("skiff", "kube-apiserver", "etcd", "containerd")}
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text().replace("(R)", "")) or [platform.machine()]
    return (f"skiff {versions['skiff']}, a binary of {os.path.getsize(program('skiff')) / 1e6:.0f} MB, "
            f"on {len(os.sched_getaffinity(0))} cores ({models[0]}) with {platform.freedesktop_os_release()['PRETTY_NAME']} "
            f"and containerd {versions['containerd']}. Kubernetes is {versions['kube-apiserver']}, with etcd {versions['etcd']}.\n")


def tables(figures: list[tuple[str, Result]]) -> str:
    """One Markdown table for each program that skiff is compared with."""
    groups: dict[tuple[str, ...], list[list[str]]] = {}
    for name, result in sorted(figures, key=lambda figure: -len(figure[1].samples)):
        sides = tuple(side.replace("upstream", "Kubernetes") for side in result.samples)
        header, ratio = ["Row", "Measurement", *sides, *["Ratio"] * (len(sides) - 1)], result.ratio()
        cells = [f"`{name}`", result.label, *map(number, result.medians()), *([f"{ratio:.1f}×"] if ratio else [])]
        groups.setdefault(sides, [header, ["---"] * len(header)]).append(cells)
    return "\n".join("".join(f"| {' | '.join(cells)} |\n" for cells in table) for table in groups.values())


def write_figures(page: Path, host: str, figures: list[tuple[str, Result]]) -> None:
    text = page.read_text()
    page.write_text(f"{text.partition(BEGIN)[0]}{BEGIN}\n{host}\n{tables(figures)}\n{END}{text.partition(END)[2]}")


def main(*arguments: str) -> None:
    parser = argparse.ArgumentParser("./dev bench publish", description="Measure every published figure, and update the docs.")
    parser.add_argument("--quick", action="store_true", help="use small sizes to try the benchmark, and change no docs")
    size, sizing, benchmarks = Size(parser.parse_args(arguments).quick), ROOT / "docs/sizing.md", ROOT / "docs/benchmarks.md"
    for page in (sizing, benchmarks):
        require(BEGIN in page.read_text() and END in page.read_text(), f"{page} lacks the comments that mark its figures")
    containerd = Path(run(ROOT / "deploy/programs.sh", "containerd-2").strip())
    os.environ["PATH"] = f"{containerd.parent}:{os.environ['PATH']}"
    for name in PROGRAMS:
        program(name)
    if not size.quick and not os.environ.get("SKIFF_BIN"):
        os.environ["SKIFF_BIN"] = str(build_package())
    host = describe_host()
    digest = hashlib.sha256(Path(program("skiff")).read_bytes() + f"{host}{size}".encode()).hexdigest()
    directory = Path(os.environ.get("CARGO_TARGET_DIR") or "target", "bench", digest[:12])
    directory.mkdir(parents=True, exist_ok=True)
    print(f"{host}Finished rows are kept in {directory}. Delete one to measure it again.", flush=True)
    figures, failed = [], []
    for name, row in rows(size).items():
        print(f"\n{name}", flush=True)
        saved = directory / f"{name}.json"
        results = [Result(**fields) for fields in json.loads(saved.read_text())] if saved.exists() else row.measure()
        if results is None:
            failed.append(name)
            continue
        saved.write_text(json.dumps([asdict(result) for result in results]))
        print(*map(report.line, results), sep="\n", flush=True)
        figures += [(name, result) for result in results if result.label.startswith(row.labels)]
    require(not failed, f"the docs are unchanged, because these rows failed: {', '.join(failed)}")
    print(f"\n{tables(figures)}", end="")
    if not size.quick:
        write_figures(sizing, host, [(name, result) for name, result in figures if name in SIZING])
        write_figures(benchmarks, host, [(name, result) for name, result in figures if name not in SIZING])
        charted = [result for _, result in figures if result.label.startswith(CHARTED)]
        benchmarks.with_name("compare.svg").write_text(report.chart("skiff and upstream Kubernetes on the same host", charted))
