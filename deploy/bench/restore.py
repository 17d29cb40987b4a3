"""`skiff backup restore --lost-claims` onto three nodes, compared with restic on the same encrypted backup. Both wait until the data is on disk."""

import shutil
from functools import partial
from pathlib import Path

from .api import manifest
from .backup import ROUNDS, SIDES, fill, timed
from .cluster import skiff
from .host import Figures, require, run
from .machines import HOSTS, up
from .node import pod_with_claims
from .programs import program
from .report import Result, Target, line, measure

NODES = ["server-1", "agent-1", "agent-2"]
CLAIMS = 20
TIMEOUT_SECONDS = 3600


def create_claims(megabytes: int) -> list[Path]:
    """Returns their directories."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    claims = {f"data-{number}": NODES[number % len(NODES)] for number in range(CLAIMS)}
    objects = [manifest("v1", "PersistentVolumeClaim", name, spec=spec) for name in claims]
    for node in NODES:
        own = [name for name, place in claims.items() if place == node]
        objects.append(pod_with_claims(node, own, nodeSelector={"kubernetes.io/hostname": node}))
    skiff("apply", "-f", "-", objects=objects)
    skiff("wait", "pod", *NODES, "--for=condition=Ready", "--timeout=120s")
    skiff("delete", "pod", *NODES)
    volumes = [HOSTS / node / "data/volumes" / skiff("get", "pvc", name, "-o", "jsonpath={.spec.volumeName}") for name, node in claims.items()]
    for volume in volumes:
        fill(volume, megabytes // CLAIMS)
    return volumes


def total_bytes(directories: list[Path]) -> int:
    return sum(file.stat().st_size for directory in directories for file in directory.rglob("*") if file.is_file())


def rounds(megabytes: int) -> Figures:
    list(up(1))
    volumes = create_claims(megabytes)
    expected_bytes = total_bytes(volumes)
    Path("passphrase").write_text("benchmark\n")
    place = ("--dir=backups", "--passphrase-file=passphrase")
    on_server = ("nsenter", "--net=/run/netns/lab-server-1", program("skiff"), "backup")
    data_dir = f"--data-dir={HOSTS}/server-1/data"
    run(*on_server, "create", *place, data_dir)
    repository = next(Path("backups/restic").iterdir())
    restic = f"{program('restic')} --repo={repository} --password-file=passphrase --cache-dir=cache restore latest:/volumes --target=copy"
    commands = {"skiff": (*on_server, "restore", "--lost-claims", *place, data_dir), "restic": ("sh", "-c", f"{restic} && sync --file-system copy")}
    results = {"skiff": volumes, "restic": [Path("copy")]}
    for number in range(ROUNDS):
        for side in sorted(SIDES, reverse=bool(number % 2)):
            for directory in [*volumes, Path("copy")]:
                shutil.rmtree(directory, ignore_errors=True)
            run("sync", "--file-system", ".")
            yield side, timed(*commands[side])[0]
            require(total_bytes(results[side]) == expected_bytes, f"{side} has not restored all data")


def main(megabytes: str = "10000") -> None:
    for name in SIDES:
        program(name)
    figures = measure("restore", {"": partial(rounds, int(megabytes))}, 1, TIMEOUT_SECONDS)
    require(figures, "the restore benchmark failed")
    samples = {result.label: result.samples[""] for result in figures or []}
    print(line(Result(f"Restore of {CLAIMS} claims, s", {side: samples[side] for side in SIDES}), Target(at_least=1)))
