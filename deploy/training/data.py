"""Bulk data: image pulls and backups. The amounts are small, because these loops run once for each byte."""

import gzip
import itertools
import os
import shutil
import sysconfig
from pathlib import Path

from ..bench.cluster import pod, skiff
from ..bench.peers import layer, start_registry
from ..demo import image, registry

LAYER_BYTES = 3_000_000


def sample_files() -> list[Path]:
    """Text and programs, as in a real image."""
    files = Path(sysconfig.get_path("stdlib")).rglob("*")
    return sorted(path for path in files if path.suffix in (".py", ".so") and path.is_file() and "site-packages" not in path.parts)


def pull_images() -> None:
    files = itertools.cycle(sample_files())
    layers = [gzip.compress(image.layer("1")), layer(files, LAYER_BYTES)]
    registry.store(Path("registry"), "bench", "1", layers)
    name = start_registry(Path("registry"))
    skiff("--namespace=shop", "apply", "-f", "-", objects=[pod("pulled", container={"image": name})])
    skiff("--namespace=shop", "wait", "pod/pulled", "--for=condition=Ready", "--timeout=300s")


def back_up() -> None:
    volume = next(Path("data/volumes").iterdir())
    for number, file in enumerate(sample_files()[:300]):
        shutil.copy(file, volume / str(number))
    Path("passphrase").write_text("training\n")
    place = ("--dir=backups", "--passphrase-file=passphrase")
    for _ in range(2):
        (volume / "table").write_bytes(os.urandom(8 << 20))
        skiff("backup", "create", "--data-dir=data", *place)
    name = max(Path("backups").glob("*.snapshot")).stem
    skiff("backup", "verify", name, *place)
    skiff("backup", "restore", name, "--claim=shop/data-db-0", "--to-dir=restored", "--data-dir=data", *place)
    skiff("snapshot", "save", "--data-dir=data")
