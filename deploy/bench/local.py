"""Benchmarks of `skiff cluster`, run by an ordinary user."""

import os
import shutil
import time
from pathlib import Path

from .host import Figures, mebibytes, millis, run
from .programs import program

NOBODY = 65534


def cluster(*arguments: object) -> float:
    """Returns the command's duration in milliseconds."""
    begin = time.monotonic()
    with open("cluster.log", "a") as log:
        run("./skiff", "cluster", *arguments, user=NOBODY, group=NOBODY, extra_groups=[], stderr=log,
            env={"HOME": os.getcwd(), "PATH": f"{os.getcwd()}/bin:/usr/local/bin:/usr/bin"})
    return millis(begin)


def prepare_user() -> None:
    shutil.copy(program("skiff"), "skiff")
    os.mkdir("bin")
    shutil.copy(program("containerd"), "bin")
    os.chown(".", NOBODY, NOBODY)
    Path("ids").write_text(f"{NOBODY}:100000:65536\n")
    for file in "/etc/subuid", "/etc/subgid":
        run("mount", "--bind", "ids", file)
    # A user namespace can mount procfs only if no part of an existing one is hidden.
    run("mount", "--mkdir", "-t", "proc", "proc", "/run/proc")
    os.sync()


def measure() -> Figures:
    prepare_user()
    for label, servers, agents in ("One node", 1, 0), ("Three servers and two agents", 3, 2):
        yield f"{label}: create to Ready, ms", cluster("create", "--servers", servers, "--agents", agents)
        yield f"{label}: delete, ms", cluster("delete")
    for number in range(10):
        cluster("create", number)
    time.sleep(5)
    pids = [path.name for path in Path("/proc").glob("[0-9]*") if f"Uid:\t{NOBODY}" in (path / "status").read_text()]
    yield "Ten idle clusters with containerd: PSS, MiB", sum(mebibytes(pid, "Pss", "smaps_rollup") for pid in pids)
