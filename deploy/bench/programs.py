"""Finds, builds or fetches the programs to measure. A temporary host has no network, so it inherits their paths."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from .host import ROOT, require, run

BASELINE = "936b530"
VARIABLES = {"skiff": "SKIFF_BIN", "bench_api": "BENCH_API", "baseline": "SKIFF_BASELINE_BIN"}
CRATES = {"bench_api": "skiff-apiserver", "etcd_bench": "skiff-store"}
BUILD_TIMEOUT_SECONDS = 4 * 3600


def build(*flags: object, **options: object) -> None:
    require(shutil.which("cargo"), "cargo is not on the PATH; add it, or set SKIFF_BIN and BENCH_API to existing builds")
    run("cargo", "build", "--release", "--locked", *flags, timeout=BUILD_TIMEOUT_SECONDS, **options)


def baseline() -> Path:
    binary = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", f"skiff/skiff-{BASELINE}-release")
    if not binary.exists():
        print(f"building release {BASELINE} into {binary}, once", file=sys.stderr)
        binary.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=binary.parent) as source:
            run("git", "archive", "--output", f"{source}/source.tar", BASELINE)
            run("tar", "-xf", "source.tar", cwd=source)
            build("-p", "skiff", "--target-dir", "target", cwd=source)
            Path(source, "target/release/skiff").rename(binary)
    return binary


def locate(name: str) -> object:
    release = Path(os.environ.get("CARGO_TARGET_DIR") or "target", "release")
    if name == "skiff":
        run(ROOT / "tools/console/build.sh")
        build("-p", "skiff")
        return release / name
    if name in CRATES:
        build("-p", CRATES[name], "--example", name)
        return release / "examples" / name
    if name in ("kubectl", "kube-apiserver", "etcd", "crun", "restic", "helm"):
        return run(ROOT / "deploy/programs.sh", name).strip()
    return baseline() if name == "baseline" else shutil.which(name) or name


def program(name: str) -> str:
    variable = VARIABLES.get(name, "SKIFF_BENCH_" + name.upper().replace("-", "_"))
    path = os.environ[variable] = os.path.abspath(os.environ.get(variable) or str(locate(name)))
    require(os.access(path, os.X_OK), f"{name} is not at {path}; " +
            (f"correct {variable}" if name in VARIABLES else "run: deploy/install.sh --bench"))
    return path
