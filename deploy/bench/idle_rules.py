"""The CPU that a node with many Services uses while nothing changes."""

import os
import time
from pathlib import Path

from .api import Api
from .cluster import pod, roll_out, service, start_node, workload
from .host import Figures, cpu_seconds, wait_for

SERVICES = 5000
SAMPLES = 5
# Longer than the interval of every periodic check of the rules.
SAMPLE_SECONDS = 65
QUIET_PERCENT = 5


def cpu_with_children(pid: int) -> float:
    """Includes the programs that the process has waited for, such as nft and iptables-save."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    child_ticks = int(fields[13]) + int(fields[14])
    return cpu_seconds(pid) + child_ticks / os.sysconf("SC_CLK_TCK")


def cpu_percent(pid: int, seconds: float) -> float:
    before = cpu_with_children(pid)
    time.sleep(seconds)
    return (cpu_with_children(pid) - before) * 100 / seconds


def measure(mode: str = "nftables") -> Figures:
    pid = start_node(f"--proxy-mode={mode}")
    roll_out(workload(pod("many"), 1))
    api = Api()
    for number in range(SERVICES):
        api.create(service(f"s{number}", "many"))
    wait_for("the rules", lambda: cpu_percent(pid, 10) < QUIET_PERCENT, limit=400)
    for _ in range(SAMPLES):
        yield f"Idle CPU with {SERVICES:,} Services in {mode} mode, % of a core", cpu_percent(pid, SAMPLE_SECONDS)
