"""The web console in headless Chromium: on one real node, and then with 100 simulated ones."""

import json
import os
from functools import partial

from .api import Api, manifest, serves
from .cluster import simulate, skiff, start_node
from .host import ROOT, Figures, run, wait_for
from .programs import program
from .scale import deploy


def in_browser(size: str) -> Figures:
    output = run("node", ROOT / "tools/console/web/scripts/bench.mjs", size, env={**os.environ, "SKIFF_BIN": program("skiff")})
    yield from json.loads(output).items()


def measure() -> Figures:
    start_node()
    yield from in_browser("small")
    simulate(100)
    skiff("cordon", "bench")
    for namespace in ("load-0", "load-1"):
        Api().create(manifest("v1", "Namespace", namespace), "")
        wait_for("a service account", partial(serves, f"/api/v1/namespaces/{namespace}/serviceaccounts/default"))
    deploy(5000, services=True)
    yield from in_browser("large")
