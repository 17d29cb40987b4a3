"""Runs the binary in SKIFF_BIN through the work that users give it. `./dev dist` optimizes the packaged build for that work.

The compiler optimizes code that never runs here for size. What runs most often is optimized for speed, so no step should
outweigh the others. A process writes its counters when it exits, so every process is stopped and none is killed."""

import signal
import sys
from functools import partial

from ..bench.host import isolated, require
from ..bench.programs import program
from .scenarios import SCENARIOS, run_scenario


def main(*names: str) -> None:
    require(set(names) <= set(SCENARIOS), f"unknown training scenario; choose from {', '.join(SCENARIOS)}")
    for name in "skiff", "helm", "h2load", "curl", "containerd", "runc", "docker-registry":
        program(name)
    for name in names or SCENARIOS:
        print(f"training: {name}", flush=True)
        require(isolated(partial(run_scenario, name)) is not None, f"the training scenario {name} failed")


signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    main(*sys.argv[1:])
except KeyboardInterrupt:
    sys.exit("training: interrupted")
