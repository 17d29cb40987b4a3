"""Starts skiff or Kubernetes at its default paths on a temporary host, and runs `pods.yaml`."""

import ctypes
import os
import shutil
import socket
from pathlib import Path

from deploy.bench import cluster
from deploy.bench.api import PODS, Api, Object, serves
from deploy.bench.host import ADDRESS, require, run, start, wait_for
from deploy.bench.programs import program

CLONE_NEWCGROUP, CLONE_NEWUTS = 0x02000000, 0x04000000
CGROUPS = Path("/sys/fs/cgroup")


def isolate_cgroups() -> None:
    """Gives the host an empty cgroup tree, so that /kubepods is its own."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    trees = {Path(path): (kind, options) for _, path, kind, options, *_ in mounts
             if kind.startswith("cgroup") and Path(path).is_relative_to(CGROUPS)}

    def enter(name: str) -> None:
        for tree, (_, options) in trees.items():
            (tree / name).mkdir()
            for file in ("cpuset.cpus", "cpuset.mems") if "cpuset" in options else ():
                (tree / name / file).write_text((tree / file).read_text())
            (tree / name / "cgroup.procs").write_text("0")
            if tree == CGROUPS:
                (tree / "cgroup.subtree_control").write_text("+cpu +memory +pids")

    enter(Path.cwd().name)
    require(ctypes.CDLL(None).unshare(CLONE_NEWCGROUP) == 0, "failed to create a cgroup namespace")
    for tree, (kind, options) in trees.items():
        run("umount", "--lazy", tree)
        run("mount", "-t", kind, "-o", options, kind, tree)
    enter("node")


def start_node(side: str) -> None:
    isolate_cgroups()
    require(ctypes.CDLL(None).unshare(CLONE_NEWUTS) == 0, "failed to create a UTS namespace")
    socket.sethostname("bench")
    run("mkdir", "-p", "var/lib", "var/log", "var/disk", "/run/etc", "/run/etc-work")
    os.symlink("/run", "var/run")
    # It hides the machine's own configuration of skiff, and takes what the programs write.
    run("mount", "-t", "overlay", "-o", "lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work", "overlay", "/etc")
    shutil.rmtree("/etc/skiff", ignore_errors=True)
    run("mount", "--bind", "--make-private", "var", "/var")
    run("mount", "--make-shared", "/var")
    if side == "skiff":
        os.symlink("/var/lib/skiff", "data")
        os.makedirs("/var/lib/skiff/images")
        shutil.copy(cluster.write_images()[0], "data/images")
        start("skiff", program("skiff"), "server", f"--write-kubeconfig={Path.cwd()}/kubeconfig", "--node-name=bench",
              f"--node-ip={ADDRESS}", "--eviction-hard=nodefs.available<16Mi", "--default-runtime=runc")
        cluster.wait_for_node()
        wait_for("the default service account", lambda: serves(cluster.DEFAULT_ACCOUNT))
    else:
        cluster.start_control_plane("upstream")
        cluster.start_kubelet(cluster.start_containerd(default_paths=True), default_paths=True)
        cluster.start_upstream("kube-proxy", "--kubeconfig=kubeconfig", "--hostname-override=bench", "--proxy-mode=nftables",
                               "--conntrack-max-per-core=0", "--oom-score-adj=0")


def run_pods() -> None:
    def settled(pod: Object) -> bool:
        restarts = int(pod["metadata"]["name"] == "restarted")
        return any(status["ready"] and status["restartCount"] == restarts for status in pod["status"].get("containerStatuses", []))

    cluster.skiff("create", "-f", Path(__file__).with_name("pods.yaml"))
    try:
        wait_for("the pods", lambda: all(map(settled, Api().items(PODS))), 300)
    except SystemExit:
        print(cluster.skiff("get", "pods,events"))
        raise
