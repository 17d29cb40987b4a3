"""`./dev bench memory`: the smallest memory limit under which a node starts, runs the demo and completes a rollout."""

import bisect
import os
import shutil
import signal
import sys
import time
from functools import partial
from pathlib import Path
from statistics import median

from . import host, report
from .cluster import skiff, start_containerd, start_control_plane, start_kubelet, start_node
from .host import ROOT, Figures, isolated, mebibytes, require
from .programs import program

LIMITS_MIB = [power * quarters // 4 for power in (32, 64, 128, 256, 512, 1024) for quarters in (4, 5, 6, 7)]
RUNTIME = ("containerd", "containerd-shim-runc-v2", "runc")
KUBERNETES = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet")
SECONDS = "Start, demo and rollout without a limit, s"
ANONYMOUS = "Anonymous memory after the rollout, MiB"
UNLIMITED_MIB = 1 << 20


def copy_programs(side: str) -> None:
    """A cgroup is not charged for pages that are already cached, so the node gets uncached copies of its programs."""
    paths = [Path(program(name)) for name in (*RUNTIME, "skiff" if side == "skiff" else "etcd")]
    paths += [Path(program("kube-apiserver")).with_name(name) for name in KUBERNETES if side == "upstream"]
    directory = Path("bin").absolute()
    directory.mkdir()
    for path in paths:
        host.replacements[str(path)] = str(shutil.copy(path, directory))
        with open(directory / path.name) as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    os.environ["PATH"] = f"{directory}:{os.environ['PATH']}"


def create_cgroup(limit_mib: int) -> Path:
    is_v2 = Path("/sys/fs/cgroup/cgroup.procs").exists()
    group = Path("/sys/fs/cgroup", "" if is_v2 else "memory", f"{Path.cwd().name}-node")
    group.mkdir()
    (group / ("memory.max" if is_v2 else "memory.limit_in_bytes")).write_text(f"{limit_mib}M")
    swap = group / ("memory.swap.max" if is_v2 else "memory.swappiness")
    if swap.exists():
        swap.write_text("0")
    return group


def attempt(side: str, limit_mib: int, timeout_seconds: float) -> Figures:
    """The containers have cgroups of their own, and the client runs outside the limit."""
    copy_programs(side)
    host.cgroup = create_cgroup(limit_mib)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"    not finished after {timeout_seconds:.1f} s"))
    signal.setitimer(signal.ITIMER_REAL, timeout_seconds)
    begin = time.monotonic()
    if side == "skiff":
        start_node()
    else:
        socket = start_containerd()
        start_control_plane(side)
        start_kubelet(socket)
    skiff("apply", "-f", ROOT / "deploy/demo/demo.yaml")
    for verb, name in ("status", "backend"), ("status", "web"), ("restart", "web"), ("status", "web"):
        skiff("--namespace=demo", "rollout", verb, f"deployment/{name}")
    signal.alarm(0)
    yield SECONDS, time.monotonic() - begin
    if limit_mib < UNLIMITED_MIB:
        return
    # The old pods stop meanwhile.
    time.sleep(5)
    pids = (host.cgroup / "cgroup.procs").read_text().split()
    yield ANONYMOUS, sum(mebibytes(pid, "RssAnon") for pid in pids)


def search(side: str) -> Figures:
    """It compares the fastest attempts, because one missed readiness probe can double a fast node's time."""
    def finishes(limit_mib: int) -> bool:
        print(f"{side} with {limit_mib} MiB", file=sys.stderr)
        return isolated(partial(attempt, side, limit_mib, 2 * unlimited[SECONDS]), show_logs=False) is not None

    def suffices(limit_mib: int) -> bool:
        return any(finishes(limit_mib) for _ in range(3))

    print(f"{side} without a limit", file=sys.stderr)
    runs = [dict(isolated(partial(attempt, side, UNLIMITED_MIB, 600)) or []) for _ in range(5)]
    require(all(runs), f"{side} failed without a limit")
    unlimited = {SECONDS: min(run[SECONDS] for run in runs), ANONYMOUS: median(run[ANONYMOUS] for run in runs)}
    yield from unlimited.items()
    limits = [limit for limit in LIMITS_MIB if limit > unlimited[ANONYMOUS]]
    index = bisect.bisect_left(limits, True, key=suffices)
    require(index < len(limits), f"{side} failed with every limit")
    yield "Smallest memory limit for a node with the demo, MiB", limits[index]


def main(rounds: str = "5") -> None:
    require(int(rounds) > 0, "memory: ROUNDS must be at least 1")
    print(*map(report.line, measure(int(rounds))), sep="\n")


def measure(rounds: int) -> list[report.Result]:
    for name in "skiff", "kube-apiserver", "etcd", "ctr", *RUNTIME:
        program(name)
    results: dict[str, report.Result] = {}
    for side in ("skiff", "upstream") * rounds:
        for label, value in search(side):
            results.setdefault(label, report.Result(label)).samples.setdefault(side, []).append(value)
    return list(results.values())
