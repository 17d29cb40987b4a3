#!/usr/bin/env python3
"""Records traffic.txt from a real kube-apiserver. See README.md.

usage: record_traffic.py https://HOST:PORT TOKEN
"""

import sys

from record import HERE, ROOT, Cluster, Recording, documents, record_seeds

SEEDS = HERE / "traffic.yaml"


def named(name):
    return {"metadata": {"name": name}}


def rule(subject, *urls):
    urls = {"verbs": ["get"], "nonResourceURLs": list(urls)}
    return {"spec": {"rules": [{"subjects": [subject], "nonResourceRules": [urls]}]}}


def response(**fields):
    return {"spec": {"limited": {"limitResponse": fields}}}


def cidrs(*ranges):
    return {"spec": {"cidrs": list(ranges)}}


USER = {"kind": "User", "user": {"name": "a"}}
EXEMPT = {"type": "Exempt", "limited": None}
# For each seed, changes that a fault in a single field does not reach.
CREATES = [
    [named("exempt"), named("catch-all"), {"spec": {"matchingPrecedence": 1}},
     rule(USER, "/", "/*", "/a b", "/a//b", "/a*", "/*/a", "/*/*"),
     rule(USER | {"kind": "Group", "serviceAccount": {}}, "/a"),
     {"spec": {"rules": [{"subjects": [USER]}]}}],
    [named("exempt"), named("catch-all"), {"spec": {"exempt": {}}}, {"spec": {"type": "Exempt"}},
     named("exempt") | {"spec": EXEMPT | {"exempt": {"nominalConcurrencyShares": -1, "lendablePercent": 101}}},
     response(type="Reject"), response(queuing={"queues": 10000001, "handSize": 1}),
     response(queuing={"queues": 1024, "handSize": 6}), response(queuing={"queues": 1025, "handSize": 6})],
    [named(name) for name in ("a", "192.0.02.7", "::ffff:192.0.2.7", "2001:DB8::7", "2001:db8:0::7", "2001:db8::7")]
    + [{"spec": {"parentRef": {"resource": "a/b", "namespace": "..", "name": "%"}}}],
    [cidrs(cidr) for cidr in ("10.50.0.1/24", "010.50.0.0/24", "10.50.0.0/024", "10.50.0.0/33", "fd50:0::/112",
                              "::ffff:10.50.0.0/120", "10.50.0.0/32")] + [cidrs("10.50.0.0/24", "10.51.0.0/24")],
]
# For each seed, changes to the stored object. Each is rejected.
UPDATES = [
    [("/status", {"status": {"conditions": [{"type": "A"}, {"type": "A"}, {"status": "True"}]}})],
    [("/status", {"status": {"conditions": [{"status": "True"}]}})],
    [("", {"spec": {"parentRef": {"name": "other"}}})],
    [("", cidrs("10.50.0.0/24")), ("", cidrs("10.51.0.0/24", "fd50::/112"))],
]

if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    cluster = Cluster(*sys.argv[1:])
    recording = Recording(cluster, "traffic.txt")
    # Controllers change these objects soon after they are stored, so only rejections are recorded for stored ones.
    record_seeds(recording, SEEDS, verbs=False)
    for n, seed in enumerate(documents(SEEDS)):
        recording.begin(f"{SEEDS.relative_to(ROOT)} {n}", seed)
        recording.ask("POST", cluster.path(seed))
        for change in CREATES[n]:
            recording.ask("POST", cluster.path(seed) + "?dryRun=All", change)
        for subresource, change in UPDATES[n]:
            recording.ask("PUT", cluster.path(seed, one=True) + subresource, change)
    recording.write()
