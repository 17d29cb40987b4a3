#!/usr/bin/env python3
"""Records how a real kube-apiserver treats the resource.k8s.io kinds. See README.md.

usage: record_devices.py https://HOST:PORT TOKEN [all]
"""

import http.client
import re
import sys

from record import FAULTS, HERE, ROOT, Cluster, Recording, documents, fields, with_fault

SEEDS = HERE / "devices.yaml"
DRY = "?dryRun=All"
# Errors that skiff reports in other words. Such a request is not recorded.
REWORDED = re.compile("|".join([
    # Kubernetes changed these between 1.34 and 1.36.
    r"\.(name|counterSet): Duplicate value",
    r"driver: Required value, \S+driver: Invalid value",
    r'supported values: \\"NoExecute',
    "must include a domain|name required|Required value: exactly one value",
    # skiff has its own CEL parser, stores no empty list, and does not examine a name that is too long.
    "Syntax error",
    r"Invalid value: \[\]",
    r"pool\.name: Too long",
    # Kubernetes reports the errors of a map in random order.
    "allowMultipleAllocations must be true, ",
]))

SELECTORS = [
    "1 == 0",
    "device.attributes['example.com'].model == 'a100' && device.allowMultipleAllocations",
    "device.attributes['example.com'].ecc",
    "device.attributes['example.com'].firmware.isGreaterThan(semver('1.0.0'))",
    "device.capacity['example.com'].memory.compareTo(quantity('1Gi')) >= 0",
    "cel.bind(a, device.attributes['example.com'], has(a.model) && a.model.matches('^a[0-9]+$'))",
    "device.attributes.all(a, device.attributes[a].exists(b, b.startsWith('x')))",
    "device.driver",
    "device.model == 'a100'",
    "device.capacity['example.com'].memory > 1",
    "device.capacity.all(a, device.capacity.all(b, device.capacity.all(c, device.capacity.all(d, a + b == c + d))))",
]

POLICIES = [
    {"default": "1", "validValues": ["1"], "validRange": {"min": "1"}},
    {"default": "3", "validValues": ["2", "1", "1", "11"]},
    {"default": "1", "validRange": {"min": "12", "max": "11", "step": "5"}},
    {"default": "6", "validRange": {"min": "1", "max": "5", "step": "2"}},
]

DEVICE = {"driver": "gpu.example.com", "pool": "rack/node-1", "device": "gpu-0"}
ALLOCATION = {"devices": {"results": [{"request": "nic/fast"} | DEVICE]}}
POD = {"resource": "pods", "name": "web", "uid": "u"}
READY = {"type": "Ready", "status": "True", "reason": "Up", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}
NETWORK = {"interfaceName": "net1", "ips": ["192.0.2.5/24", "2001:db8::5/64"], "hardwareAddress": "02:00:00:00:00:01"}
# In order. Those that are accepted are stored.
STATUSES = [
    {"reservedFor": [POD]},
    {"allocation": {"devices": {"results": [{"request": "nic/slow", "bindingConditions": ["A"]} | DEVICE]}}},
    {"allocation": {"devices": {"config": [{"requests": ["a/b/c"]}, {"source": "Else"}]}, "nodeSelector": {}}},
    {"allocation": {"devices": {"results": [{"request": "gpu", "adminAccess": True} | DEVICE]}}},
    {"allocation": {}},
    {"allocation": ALLOCATION},
    {"allocation": None},
    {"allocation": ALLOCATION, "reservedFor": [POD]},
    {"reservedFor": [{"apiGroup": "apps"}]},
    {"devices": [DEVICE | {"data": [], "conditions": [READY | {"status": "Yes"}],
                           "networkData": {"ips": ["192.0.2.5", "2001:DB8::5/64"]}}]},
    {"devices": [DEVICE | {"data": {"a": 1}, "conditions": [READY], "networkData": NETWORK}]},
    {"allocation": None, "reservedFor": None},
]


def faults(recording, seed, path, seen, keep_all):
    """Each field broken in each way. Keeps one of each sort of response, unless `keep_all`."""
    for place, value in fields(seed):
        for fault in (name for name, suits in FAULTS.items() if suits(value)):
            try:
                lines = recording.answer("POST", path + DRY, with_fault(seed, place, fault))
            except http.client.RemoteDisconnected:  # It panics.
                continue
            text = " ".join(lines)
            sort = re.sub(r'\S+\.|value: (\\"[^"]*"|[^:]*)|must consist.*|Go struct.*', "", lines[1]) if lines[0] != "  201" else fault
            if (keep_all or sort not in seen) and not REWORDED.search(text):
                seen.add(sort)
                pointer = "".join(f"/{str(key).replace('/', '~1')}" for key in place)
                recording.lines += [f"FAULT {pointer} {fault}", *lines]


def main(cluster, keep_all):
    recording, seen = Recording(cluster, "devices.txt"), set()
    for n, seed in enumerate(documents(SEEDS)):
        recording.begin(f"{SEEDS.relative_to(ROOT)} {n}", seed)
        path, one = cluster.path(seed), cluster.path(seed, one=True)
        recording.ask("POST", path + DRY)
        faults(recording, seed, path, seen, keep_all)
        recording.ask("POST", path)
        changes = []
        match seed["kind"], seed["metadata"]["name"]:
            case "DeviceClass", _:
                changes = [{"selectors": [{"cel": {"expression": e}}]} for e in SELECTORS]
            case "ResourceClaim", _:
                changes = [{"devices": {"constraints": []}}]
                for status in STATUSES:
                    recording.ask("MERGE", f"{one}/status", {"status": status})
            case "ResourceClaimTemplate", _:
                changes = [{"metadata": {"labels": {"app": "db"}}}]
                recording.ask("POST", path + DRY, {"spec": {"metadata": {"name": "a", "finalizers": ["a/b"]}}})
            case "ResourceSlice", "seed":
                changes = [{"driver": "a", "nodeName": "b", "pool": {"name": "c"}}, {"allNodes": True}]
                changes += [{"devices": [{"name": "a", "allowMultipleAllocations": True,
                                          "capacity": {"a": {"value": "10", "requestPolicy": policy}}}]}
                            for policy in POLICIES]
        for spec in changes:
            recording.ask("PUT", one + DRY, {"spec": spec})
        recording.ask("DELETE", one)
    recording.write()


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Cluster(*sys.argv[1:3]), sys.argv[3:] == ["all"])
