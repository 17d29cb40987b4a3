"""The cost of pod creates and Event writes, compared with another build."""

import os
from functools import partial

from . import rest
from .api import Api, Object, load
from .host import Figures, cpu_seconds, require
from .programs import program
from .records import creates, run_with
from .report import show

EVENTS = "/api/v1/namespaces/default/events"
EVENT: Object = {"apiVersion": "v1", "kind": "Event", "metadata": {"generateName": "web-5d8f9c7b4-x2x7q-"}, "type": "Normal",
                 "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": "default", "name": "web-5d8f9c7b4-x2x7q"},
                 "reason": "Pulled", "message": 'Container image "registry.example/web:1.2.3" already present on machine',
                 "source": {"component": "kubelet", "host": "node-1"}, "count": 1}
MAX_EVENTS = 4096
WRITES = 30_000


def events() -> Figures:
    """The store is at its limit of Events, so the time includes deleting as many as are written."""
    pids, token = rest.prepare("skiff", 40)
    load(token, EVENTS, EVENT, MAX_EVENTS, *rest.CLIENTS)
    cpu = cpu_seconds(*pids)
    responses = load(token, EVENTS, EVENT, WRITES, *rest.CLIENTS)
    yield "Event writes over REST, Events/s", WRITES / responses.seconds
    yield "CPU per Event, ms", (cpu_seconds(*pids) - cpu) * 1000 / WRITES
    kept = len(list(Api().items(EVENTS)))
    require(MAX_EVENTS // 2 < kept < 2 * MAX_EVENTS, f"expected about {MAX_EVENTS} Events, found {kept}")


def main() -> None:
    require(os.environ.get("SKIFF_RELEASE_BIN"), "set SKIFF_RELEASE_BIN to the build to compare with")
    program("h2load")
    binaries = {"skiff": program("skiff"), "release": os.path.abspath(os.environ["SKIFF_RELEASE_BIN"])}
    for measure in (creates, events):
        show(measure.__name__, {side: partial(run_with, binary, measure) for side, binary in binaries.items()}, 5)
