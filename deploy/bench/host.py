"""Runs a measurement on a temporary host, and provides the processes and counters of that host.

The host has its own network, mount and PID namespaces, so its processes, mounts and rules end with the measurement.
Its working directory holds all files, including each process's log."""

import contextlib
import functools
import os
import pickle
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

ROOT = Path(__file__).resolve().parents[2]
ADDRESS = "198.18.255.2"
ROUND_TIMEOUT_SECONDS = 7200
SETUP = f"""mount --make-rshared /; mount -t tmpfs tmpfs /run
for tree in fs kernel vm; do mount --bind -o ro /proc/sys/$tree /proc/sys/$tree; done
ip link add eth0 type veth peer name peer; ip address add {ADDRESS}/30 dev eth0
for link in lo peer eth0; do ip link set $link up; done; ip route add default via 198.18.255.1
"$@"; exit"""

Figures = Iterator[tuple[str, float]]
Process = subprocess.Popen[str]
started: dict[str, Process] = {}
last_progress = 0.0
# For the processes that `start` starts: their cgroup, and copies to run instead of their programs.
cgroup: Path | None = None
replacements: dict[str, str] = {}


def require(condition: object, message: str) -> None:
    if not condition:
        sys.exit(f"bench: {message}")


def run(*command: object, timeout: float = 1000, **options: Any) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, stdout=subprocess.PIPE, text=True, timeout=timeout, check=False, **options)
    require(done.returncode == 0, f"{' '.join(words)[:200]} failed with status {done.returncode}\n{done.stdout[-2000:]}{done.stderr or ''}")
    return str(done.stdout)


def start(name: str, *command: object, **options: Any) -> Process:
    """Starts a process that must keep running until `stop`. Its output goes to NAME.log."""
    command = (replacements.get(str(command[0]), command[0]), *command[1:])
    if cgroup:
        command = ("sh", "-ec", 'echo $$ >"$0"; exec "$@"', cgroup / "cgroup.procs", *command)
    with open(f"{name}.log", "w") as log:
        options = {"stdout": log, "stderr": log, "stdin": subprocess.DEVNULL, **options}
        started[name] = subprocess.Popen([str(word) for word in command], text=True, **options)
    return started[name]


def stop(name: str) -> None:
    started[name].terminate()
    started.pop(name).wait(120)


def restart(name: str) -> float:
    """Returns the time of the new start."""
    command = started[name].args
    stop(name)
    begin = time.monotonic()
    start(name, *cast(list[str], command))
    return begin


def check_processes() -> None:
    for name, process in started.items():
        require(process.poll() is None, f"{name} exited with status {process.returncode}")


def wait_for(what: str, condition: Callable[[], object], limit: float = 180, begin: float = 0) -> float:
    """Returns the seconds since `begin`. It polls at 2% of that time, up to 5 s, which keeps long waits cheap."""
    global last_progress
    begin = begin or time.monotonic()
    while not condition():
        check_processes()
        now = time.monotonic()
        require(now - begin < limit, f"timed out after {limit} s waiting for {what}")
        if now - max(begin, last_progress) > 30:
            print(f"    {now - begin:.0f} s: waiting for {what}", file=sys.stderr)
            last_progress = now
        time.sleep(min(max(0.005, (now - begin) / 50), 5))
    return time.monotonic() - begin


def succeeds(*command: object, output: str = "") -> bool:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=60, check=False)
    return done.returncode == 0 and output in done.stdout


def millis(begin: float) -> float:
    return (time.monotonic() - begin) * 1000


def cpu_seconds(*pids: int) -> float:
    """Reads each process's CPU clock, as clock_getcpuclockid(3) names it. /proc/PID/stat counts only in 10 ms."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def mebibytes(pid: int | str, field: str = "VmRSS", file: str = "status") -> float:
    return sum(map(int, re.findall(rf"^{field}:\s*(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE))) / 1024


def isolated(measure: Callable[[], Figures], show_logs: bool = True, timeout: float = ROUND_TIMEOUT_SECONDS) -> list[tuple[str, float]] | None:
    """Returns all figures of a measurement, or None if it failed."""
    require(os.geteuid() == 0, "the benchmarks create namespaces: run them as root")
    with tempfile.TemporaryDirectory(prefix="skiff-bench-") as directory:
        work = Path(directory).resolve()
        (work / "measure").write_bytes(pickle.dumps(measure))
        environment = {**os.environ, "TMPDIR": str(work), "HOME": str(work), "KUBECONFIG": f"{work}/kubeconfig",
                       "PYTHONPATH": str(ROOT), "no_proxy": "*", "NO_PROXY": "*"}
        command = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", SETUP,
                   "sh", sys.executable, "-Bc", f"import {__name__} as host; host.main()"]
        process = subprocess.Popen(command, cwd=work, env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                if process.wait(timeout) == 0:
                    return list(pickle.loads((work / "figures").read_bytes()))
            for log in sorted(work.glob("*.log")) if show_logs else []:
                print(f"--- {log.name}", *(line[:300] for line in run("tail", "-n3", log).splitlines()), sep="\n", file=sys.stderr)
            return None
        finally:
            if process.poll() is None:
                for init in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
                    os.kill(int(init), signal.SIGKILL)
                process.wait(120)
            remove_cgroups(work)


def remove_cgroups(work: Path) -> None:
    """skiff names its cgroup after the FNV-1a digest of its data directory. Other programs get the name of `work`."""
    def digest(path: Path) -> int:
        return functools.reduce(lambda state, byte: (state ^ byte) * 0x100000001B3 % 2**64, bytes(path), 0xCBF29CE484222325)

    groups = [Path(line) for record in work.glob(".dev/*/skiff/clusters/*/cgroups") for line in record.read_text().splitlines()]
    nodes = [f"skiff-{digest(data):016x}" for data in (work / "data", *work.glob("hosts/*/data"))]
    for name in work.name, f"{work.name}-node", *nodes:
        groups += [*Path("/sys/fs/cgroup").glob(name), *Path("/sys/fs/cgroup").glob(f"*/{name}")]
    for group in filter(Path.exists, groups):
        run("find", group, "-depth", "-type", "d", "-delete")


def main() -> None:
    resolver = Path("/etc/resolv.conf").resolve()
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    figures = list(pickle.loads(Path("measure").read_bytes())())
    check_processes()
    Path("figures").write_bytes(pickle.dumps(figures))
