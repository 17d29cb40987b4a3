"""`skiff volume move` between two agents, compared with rsync's own protocol on the same link. Both wait until the copy is on disk."""

import os
import shutil
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .api import manifest
from .backup import MIB, ROUNDS, timed
from .cluster import skiff
from .host import Figures, mebibytes, require, run, start, succeeds, wait_for
from .machines import HOSTS, up
from .node import pod_with_claims
from .programs import program
from .report import Result, Target, line, measure

AGENTS = ["agent-1", "agent-2"]
SMALL_FILE = 8 << 10
MEMORY = "peak memory of the command, and the growth of all three hosts, MiB"


def large_files(volume: Path, megabytes: int) -> None:
    for number in range(megabytes):
        with open(volume / str(number // 500), "ab") as file:
            file.write(os.urandom(MIB))


def small_files(volume: Path, megabytes: int) -> None:
    for number in range(megabytes * MIB // 10 // SMALL_FILE):
        (volume / str(number // 500)).mkdir(exist_ok=True)
        (volume / f"{number // 500}/{number}").write_bytes(os.urandom(SMALL_FILE))


# Random data, so that skiff's compression gains nothing. The small files have a tenth of the bytes.
CONTENTS: dict[str, Callable[[Path, int], None]] = {"Large files": large_files, "Small files": small_files}


def on(host: str, *command: object) -> list[object]:
    return ["nsenter", f"--net=/run/netns/lab-{host}", *command]


def address(host: str) -> str:
    return skiff("get", "node", host, "-o", "jsonpath={.status.addresses[0].address}")


def rsync(volume: Path, source: str, target: str) -> Figures:
    shutil.rmtree("copy", ignore_errors=True)
    os.mkdir("copy")
    run("sync", "--file-system", "copy")
    script = f"rsync -aHAXS --numeric-ids {volume}/ rsync://{address(target)}/copy/ && sync --file-system copy"
    yield "rsync", timed(*on(source, "sh", "-c", script))[0]


def move(target: str) -> Figures:
    pids = [int((host / "pid").read_text()) for host in HOSTS.iterdir()]
    before = [mebibytes(pid, "RssAnon") for pid in pids]
    peaks, done = list(before), threading.Event()

    def sample() -> None:
        while not done.wait(0.1):
            peaks[:] = [max(peak, mebibytes(pid, "RssAnon")) for peak, pid in zip(peaks, pids, strict=True)]

    threading.Thread(target=sample, daemon=True).start()
    seconds, memory = timed(program("skiff"), "volume", "move", "data", "--to", target)
    done.set()
    yield from [("skiff", seconds), (MEMORY, memory + sum(peaks) - sum(before))]
    skiff("volume", "purge", "--all")


def rounds(megabytes: int, megabits: int) -> Figures:
    list(up(1))
    Path("rsyncd.conf").write_text(f"reverse lookup = no\n[copy]\npath = {Path.cwd()}/copy\nread only = no\nuid = 0\ngid = 0\nuse chroot = no\n")
    for host in HOSTS.iterdir() if megabits else []:
        run(*on(host.name, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", f"{megabits}mbit", "burst", "1m", "latency", "20ms"))
    for agent in AGENTS:
        start(f"rsync-{agent}", *on(agent, "rsync", "--daemon", "--no-detach", "--config=rsyncd.conf"))
        wait_for("rsync", partial(succeeds, *on(agent, "rsync", f"rsync://{address(agent)}/")))
    for label, fill in CONTENTS.items():
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{2 * megabytes}Mi"}}}
        user = pod_with_claims("user", ["data"], nodeSelector={"kubernetes.io/hostname": AGENTS[0]})
        skiff("apply", "-f", "-", objects=[manifest("v1", "PersistentVolumeClaim", "data", spec=spec), user])
        skiff("wait", "pod/user", "--for=condition=Ready", "--timeout=120s")
        skiff("delete", "pod/user")
        directory = "data/volumes/" + skiff("get", "pvc/data", "-o", "jsonpath={.spec.volumeName}")
        fill(HOSTS / AGENTS[0] / directory, megabytes)
        for number in range(ROUNDS):
            source, target = AGENTS[::-1] if number % 2 else AGENTS
            for figures in rsync(HOSTS / source / directory, source, target), move(target):
                yield from ((f"{label}: {name}", value) for name, value in figures)
        skiff("delete", "pvc/data")


def main(megabytes: str = "4000", megabits: str = "1000") -> None:
    program("skiff")
    require(shutil.which("rsync"), "rsync is not installed")
    results = measure("move", {"": partial(rounds, int(megabytes), int(megabits))}, 1)
    require(results, "the move benchmark failed")
    samples = {result.label: result.samples[""] for result in results or []}
    for label in CONTENTS:
        print(line(Result(f"{label}: time, s", {side: samples[f"{label}: {side}"] for side in ("skiff", "rsync")}), Target(at_least=1 / 1.5)))
        print(line(Result(f"{label}: {MEMORY}", {"": samples[f"{label}: {MEMORY}"]}), Target(at_most=100)))
