"""The steps of the training. Each scenario runs on a temporary host of its own."""

import time
from collections.abc import Callable

from ..bench.host import Figures, started, stop
from . import clients, data, hosts, node, traffic, workloads

SCENARIOS: dict[str, list[Callable[[], None]]] = {
    "start": [node.start_with_demo, node.restart_server],
    "application": [node.start_server, node.install_chart, traffic.use_ingress, traffic.resolve_names, node.use_client, node.call_cni_plugin,
                    data.pull_images, data.back_up, node.uninstall_chart],
    "control-plane": [workloads.start_simulated_cluster, clients.start_watches, workloads.roll_out, workloads.run_jobs, clients.run_operator,
                      clients.submit_pods, clients.store_many_objects, clients.read_everything, workloads.drain_and_delete],
    "cluster": [hosts.start_three_servers, hosts.join_agent, hosts.use_all_nodes, hosts.move_volume],
}


def run_scenario(name: str) -> Figures:
    for step in SCENARIOS[name]:
        begin = time.monotonic()
        step()
        print(f"    {step.__name__.replace('_', ' ')}: {time.monotonic() - begin:.0f} s", flush=True)
    for process in reversed(list(started)):
        stop(process)
    return iter([])
