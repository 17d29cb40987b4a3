"""`skiff backup create` compared with tar and lz4 on the same volume. Both wait until their output is on disk."""

import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .api import manifest
from .cluster import skiff, start_node
from .host import Figures, mebibytes, require, run
from .node import pod_with_claims
from .programs import program
from .report import Result, Target, line, measure

MIB = 1 << 20
ROUNDS = 5
TIME, MEMORY = "Backup time, s", "Peak memory of the command, and the server's growth, MiB"


def fill(volume: Path, megabytes: int) -> None:
    """Half of each file is random and half is rows of text. A tenth of the data is in files of 32 KiB."""
    rows = "".join(f"{n},customer-{random.randrange(9999)},{random.random():.4f},shipped\n" for n in range(20_000)).encode()
    for number in range(megabytes):
        if number % 10:
            with open(volume / f"table-{number // 500}", "ab") as table:
                table.write(os.urandom(MIB // 2) + rows[:MIB // 2])
            continue
        (volume / str(number)).mkdir()
        for small in range(32):
            (volume / f"{number}/{small}").write_bytes(os.urandom(16 << 10) + rows[:16 << 10])
    run("sync", "--file-system", volume)


def timed(*command: object) -> tuple[float, float]:
    """Seconds, and peak memory in MiB."""
    shutil.rmtree("out", ignore_errors=True)
    os.mkdir("out")
    begin = time.monotonic()
    with open("backup.log", "w") as log:
        process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log)
        _, status, usage = os.wait4(process.pid, 0)
    require(status == 0, f"{command[0]} failed")
    return time.monotonic() - begin, usage.ru_maxrss / 1024


def rounds(megabytes: int) -> Figures:
    server = start_node()
    claim = manifest("v1", "PersistentVolumeClaim", "data", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}})
    skiff("apply", "-f", "-", objects=[claim, pod_with_claims("user", ["data"])])
    skiff("wait", "pod/user", "--for=condition=Ready", "--timeout=120s")
    volume = next(Path("data/volumes").iterdir())
    fill(volume, megabytes)
    commands: dict[str, Callable[[], tuple[float, float]]] = {
        "skiff": partial(timed, program("skiff"), "backup", "create", "--dir=out", "--data-dir=data"),
        "tar": partial(timed, "bash", "-ceo", "pipefail", f"tar -cS --xattrs -C {volume} . | {program('lz4')} -1 -B5 >out/tar; sync out/tar")}
    for number in range(ROUNDS):
        for side in sorted(commands, reverse=bool(number % 2)):
            before = mebibytes(server, "RssAnon")
            seconds, memory = commands[side]()
            yield side, seconds
            if side == "skiff":
                yield MEMORY, memory + max(0, mebibytes(server, "RssAnon") - before)


def main(megabytes: str = "10000") -> None:
    program("skiff")
    program("lz4")
    results = measure("backup", {"": partial(rounds, int(megabytes))}, 1)
    require(results, "the backup benchmark failed")
    samples = {result.label: result.samples[""] for result in results or []}
    print(line(Result(TIME, {side: samples[side] for side in ("skiff", "tar")}), Target(at_least=1 / 1.5)))
    print(line(Result(MEMORY, {"": samples[MEMORY]}), Target(at_most=100)))
