"""What pods cost a node while they start, stop and idle."""

import os
import time
from pathlib import Path

from .api import PODS, Api
from .cluster import pod, roll_out, start_node, workload
from .host import Figures, cpu_seconds, mebibytes, run, succeeds, wait_for
from .programs import program
from .rest import Size

SHIMS = ("skiff", "containerd's shim")


def node_pids() -> list[int]:
    """All processes of the temporary host, except the containers' and this one."""
    commands = {int(path.parent.name): path.read_bytes() for path in Path("/proc").glob("[0-9]*/cmdline")}
    return [pid for pid, command in commands.items() if pid != os.getpid() and not command.startswith(b"sleep\0")]


def total_cpu_seconds() -> float:
    """Includes the processes that have exited, whose time the kernel adds to their parent's."""
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split() for pid in node_pids()]
    return sum(int(ticks) for stat in stats for ticks in stat[11:15]) / os.sysconf("SC_CLK_TCK")


def lifecycle(runtime: str, side: str, size: Size) -> Figures:
    def run_pods(count: int) -> None:
        for _ in range(count):
            api.create(pod("one", container={"command": ["sh", "-c", "trap exit TERM; sleep 1000 & wait"]}, terminationGracePeriodSeconds=1))
            next(item for item in events if item["status"]["phase"] == "Running" and "deletionTimestamp" not in item["metadata"])
            run(program("skiff"), "delete", "pod", "one")
        wait_for("the shims to exit", lambda: not succeeds("pgrep", "containerd-shim"))
        time.sleep(1)

    # crun rejects a host that has controllers in both cgroup versions. A new cgroup has none.
    if (unified := Path("/sys/fs/cgroup/unified")).is_mount():
        (unified / Path.cwd().name).mkdir()
        run("mount", "--bind", unified / Path.cwd().name, unified)
    shim = "skiff" if side == "skiff" else "containerd"
    start_node(f"--runtime-shim={shim}", f"--runtime-handler=bench={program(runtime)}", runtime="bench")
    api, events, count = Api(), Api(timeout=120).watch(PODS), size(20, 3)
    run_pods(2)
    before = total_cpu_seconds()
    run_pods(count)
    yield f"CPU to start and stop a pod with {runtime}, ms", (total_cpu_seconds() - before) * 1000 / count


def idle(_: str, size: Size) -> Figures:
    start_node()
    few, many, seconds = size(20, 2), size(110, 5), size(120, 2)
    roll_out(workload(pod("idle"), few))
    time.sleep(size(30, 2))
    yield f"Anonymous memory of a single node with {few} pods, MiB", sum(mebibytes(pid, "RssAnon") for pid in node_pids())
    roll_out(workload(pod("idle"), many))
    time.sleep(size(30, 2))
    before = cpu_seconds(*(pids := node_pids()))
    time.sleep(seconds)
    yield f"Idle CPU of a single node with {many} pods, % of a core", (cpu_seconds(*pids) - before) * 100 / seconds
