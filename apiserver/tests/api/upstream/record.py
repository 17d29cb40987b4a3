#!/usr/bin/env python3
"""Asks a real kube-apiserver and writes down what it answers. See README.md.

usage: record.py https://HOST:PORT TOKEN
"""

import copy
import http.client
import json
import os
import pathlib
import random
import re
import ssl
import sys
import urllib.parse

import yaml

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[3]
MANIFESTS = "e2e/tests/manifests"
HISTORIES = 50
LONG = "x" * 300
PATCHES = {
    "APPLY": "application/apply-patch+yaml",
    "MERGE": "application/merge-patch+json",
    "STRATEGIC": "application/strategic-merge-patch+json",
}


class Cluster:
    def __init__(self, url, token):
        at = urllib.parse.urlsplit(url)
        context = ssl._create_unverified_context()
        self.connection = http.client.HTTPSConnection(at.hostname, at.port, context=context)
        self.token = token
        self.discover()

    def ask(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": PATCHES.get(method, "application/json")}
        text = None if body is None else json.dumps(body)
        self.connection.request("PATCH" if method in PATCHES else method, path, text, headers)
        response = self.connection.getresponse()
        said = response.headers.get_all("Warning") or []
        warnings = [re.sub(r"\\(.)", r"\1", warning.removeprefix('299 - "')[:-1]) for warning in said]
        return response.status, json.loads(response.read()), warnings

    def discover(self):
        self.kinds = {}
        groups = self.ask("GET", "/apis")[1]["groups"]
        for root in ["/api/v1"] + [f"/apis/{v['groupVersion']}" for g in groups for v in g["versions"]]:
            served = self.ask("GET", root)[1]
            for kind in served["resources"]:
                if "/" not in kind["name"]:
                    self.kinds[served["groupVersion"], kind["kind"]] = root, kind["name"], kind["namespaced"]

    def serves(self, thing):
        return (thing["apiVersion"], thing["kind"]) in self.kinds

    def path(self, thing, one=False):
        root, plural, namespaced = self.kinds[thing["apiVersion"], thing["kind"]]
        path = f"{root}/namespaces/default/{plural}" if namespaced else f"{root}/{plural}"
        return f"{path}/{thing['metadata']['name']}" if one else path


# How an answer is written down, the same as in answer.rs.

RANDOM = ("uid", "resourceVersion", "creationTimestamp", "managedFields")
ALLOCATED = ("clusterIP", "clusterIPs", "nodePort", "healthCheckNodePort", "lastPhaseTransitionTime",
             "lastTransitionTime", "deletionTimestamp")
# Who manages the fields of a small object stands on one line.
WIDE = 240


UID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


def short(text):
    return re.sub(r"kube-api-access-[a-z0-9]{5}", "kube-api-access-*", text).replace(LONG, "x*300")


def leaf(value):
    """Without what is another one each time."""
    if isinstance(value, str):
        if re.fullmatch(UID, value):
            return '"*"'
        value = short(value)
    return json.dumps(value, ensure_ascii=False)


def leaves(value, path=""):
    """Each field with its value, on a line of its own."""
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            if path == "metadata" and key in RANDOM:
                continue
            if key in ALLOCATED and inner not in ("None", ["None"]):
                inner = "*"
            yield from leaves(inner, f"{path}.{key}" if path else key)
    elif isinstance(value, list) and any(isinstance(item, dict) for item in value):
        for n, inner in enumerate(value):
            yield from leaves(inner, f"{path}[{n}]")
    elif isinstance(value, list):
        yield f"{path}: [{', '.join(leaf(item) for item in value)}]"
    else:
        yield f"{path}: {leaf(value)}"


def fields_within(fields):
    return " ".join(key.removeprefix("f:") + (f"{{{fields_within(fields[key])}}}" if fields[key] else "")
                    for key in sorted(fields))


def managed(who, path, fields):
    """Who manages which fields: `. a b{c}` is the object itself, its `a`, and the `c` of its `b`."""
    within = fields_within(fields)
    if len(within) <= WIDE:
        yield f"{who} {path}: {within}"
        return
    here = {key: {} for key in fields if not fields[key]}
    if here:
        yield f"{who} {path}: {fields_within(here)}"
    for key, inner in fields.items():
        if inner:
            yield from managed(who, f"{path}.{key.removeprefix('f:')}".lstrip("."), inner)


def accepted(thing, managers):
    yield from leaves(thing)
    for entry in thing.get("metadata", {}).get("managedFields", []) if managers else []:
        who = f"{entry['manager']} {entry['operation']} {entry['apiVersion']} {entry.get('subresource', '')}"
        yield from managed(who.rstrip(), "", entry["fieldsV1"])


def refused(status):
    yield f"{status['code']} {status.get('reason', '')}".rstrip()
    message = short(status["message"])
    yield f"message: {json.dumps(message, ensure_ascii=False)}"
    for cause in status.get("details", {}).get("causes", []):
        field, told = cause.get("field", ""), short(cause.get("message", ""))
        # The message has the same words.
        told = "" if f"{field}: {told}" in message else f" {json.dumps(told, ensure_ascii=False)}"
        yield f"cause: {cause.get('reason', '')} {field}{told}"


def change(before, after):
    """What comes and goes, line by line."""
    lines = [f"+ {line}" for line in after - before] + [f"- {line}" for line in before - after]
    return sorted(lines, key=lambda line: (line[2:], line[0]))


class Recording:
    """One file of requests and answers. README.md says how it is read."""

    def __init__(self, cluster, name):
        self.cluster, self.name, self.lines = cluster, name, []

    def begin(self, source, thing):
        self.lines.append(f"== {source}")
        self.thing, self.before = thing, None

    def ask(self, method, path, more=None):
        self.lines.append(f"{method} {path}" + (f" {json.dumps(more, ensure_ascii=False)}" if more else ""))
        body = more if method == "DELETE" else merged(self.thing, more or {})
        self.lines += self.answer(method, path, body)

    def answer(self, method, path, body):
        code, told, warnings = self.cluster.ask(method, path, body)
        if code >= 300:
            return [f"  {line}" for line in refused(told)]
        lines = [f"  {code}"] + [f"  warning: {short(warning)}" for warning in warnings]
        after = set(accepted(told, "fieldManager" in path))
        if self.before is None:
            self.before = set(leaves(body))
            lines += [f"  {line}" for line in change(self.before, after)]
            self.before = after
            return lines
        lines += [f"  {line}" for line in change(set() if told["kind"] == "Status" else self.before, after)]
        if "dryRun" not in path:
            self.before = after
        return lines

    def write(self):
        (HERE / self.name).write_text("\n".join(self.lines) + "\n")


def merged(thing, more):
    """As a merge patch does it."""
    if not isinstance(thing, dict) or not isinstance(more, dict):
        return more
    return thing | {key: merged(thing.get(key), value) for key, value in more.items()}


def documents(file):
    return [thing for thing in yaml.safe_load_all(file.read_text()) if thing]


# Manifests: what the server adds to them.

def manifests(cluster):
    record_manifests(cluster, "manifests.txt", {MANIFESTS: ROOT / "tests" / MANIFESTS, "examples": ROOT / "examples"})
    if "SKIFF_TEST_DATA" in os.environ:
        data = pathlib.Path(os.environ["SKIFF_TEST_DATA"]).resolve()
        record_manifests(cluster, data / "manifests-recorded.txt", {MANIFESTS: data / "manifests"})


def record_manifests(cluster, output, directories):
    """`directories` maps the prefix that names a file in the recording to the directory to read."""
    recording, seen = Recording(cluster, output), set()
    files = [(prefix / file.relative_to(directory), file)
             for prefix, directory in directories.items() for file in directory.rglob("*.y*ml")]
    for name, file in sorted(files):
        for n, thing in enumerate(documents(file)):
            if cluster.serves(thing):
                recording.begin(f"{name} {n}", thing)
                # They are for many namespaces, which are not there.
                thing["metadata"].pop("namespace", None)
                lines = len(recording.lines) - 1
                recording.ask("POST", cluster.path(thing) + "?dryRun=All&fieldManager=test")
                # A manifest that shows nothing new, whatever its parts are called, is left out.
                shown = {re.sub(r'k:{[^}]*}|\[\d+\]|labels{[^}]*}', "", line) for line in recording.lines[lines + 1:]}
                if shown <= seen:
                    del recording.lines[lines:]
                seen |= shown
    recording.write()


# Objects with one fault each: what the server says, or what becomes of it.

FAULTS = {
    "absent": lambda value: True,
    "null": lambda value: isinstance(value, str),
    "empty": lambda value: isinstance(value, (str, list, dict)) and value,
    "not": lambda value: isinstance(value, bool),
    "-1": lambda value: type(value) is int,
    "0": lambda value: type(value) is int,
    "70000": lambda value: type(value) is int,
    "3000000000": lambda value: type(value) is int,
    "Bad_Value!": lambda value: isinstance(value, str),
    "other": lambda value: isinstance(value, str),
    "long": lambda value: isinstance(value, str),
    "doubled": lambda value: isinstance(value, list) and value,
}


def broken(value, fault):
    match fault:
        case "null": return None
        case "empty": return type(value)()
        case "not": return not value
        case "long": return LONG
        case "doubled": return value + value[:1]
        case "Bad_Value!" | "other": return fault
        case _: return int(fault)


def with_fault(seed, path, fault):
    thing = copy.deepcopy(seed)
    place = thing
    for key in path[:-1]:
        place = place[key]
    if fault == "absent":
        del place[path[-1]]
    else:
        place[path[-1]] = broken(place[path[-1]], fault)
    return thing


def fields(value, path=()):
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, inner in items:
        if (*path, key) not in (("apiVersion",), ("kind",), ("metadata",), ("metadata", "name")):
            yield (*path, key), inner
            yield from fields(inner, (*path, key))


def objects(cluster):
    recording = Recording(cluster, "objects.txt")
    record_seeds(recording, HERE / "seeds.yaml")
    recording.write()


def record_seeds(recording, file, verbs=True):
    cluster, seen = recording.cluster, set()
    for n, seed in enumerate(documents(file)):
        recording.begin(f"{file.relative_to(ROOT)} {n}", seed)
        asked = cluster.path(seed) + "?dryRun=All"
        recording.ask("POST", asked)
        for path, value in fields(seed):
            for fault in (name for name, suits in FAULTS.items() if suits(value)):
                try:
                    lines = recording.answer("POST", asked, with_fault(seed, path, fault))
                except http.client.RemoteDisconnected:  # It panics over some.
                    continue
                # One of each sort: what is said, whatever the field and its value are called.
                if lines[0] == "  201":
                    sort = fault, "".join(line[2] for line in lines)
                else:
                    sort = re.sub(r'[\w/-]+([.\[][\w\]/-]+)+|value: (\\"[^"]*"|[^:]*)', "_", " ".join(lines))
                # Many lines are only what follows from one.
                if sort not in seen and len(lines) <= 6:
                    seen.add(sort)
                    pointer = "".join(f"/{str(key).replace('~', '~0').replace('/', '~1')}" for key in path)
                    recording.lines += [f"FAULT {pointer} {fault}", *lines]
        if not verbs:
            continue
        # What each verb says of an object that isn't there, and of one that is.
        path = cluster.path(seed, one=True)
        recording.ask("PUT", path)
        recording.ask("POST", cluster.path(seed))
        recording.ask("PUT", path)
        recording.ask("PUT", path, {"metadata": {"resourceVersion": "1"}})
        recording.ask("PUT", path, {"metadata": {"name": "another"}})
        if seed["kind"] == "CustomResourceDefinition":
            # Its conditions depend on how soon it is asked for.
            cluster.ask("DELETE", path)
        else:
            recording.ask("DELETE", path + "?gracePeriodSeconds=0")


# What several managers do to one object, one after the other.


def deployment(r):
    def container(name):
        maybe = {
            "env": r.sample([{"name": "A", "value": r.choice("12")}, {"name": "B", "value": "1"}, {"name": "C"}],
                            r.randint(0, 3)),
            "ports": r.sample([{"containerPort": 80, "protocol": "TCP", "name": r.choice("xy")},
                               {"containerPort": 81, "protocol": "UDP"}], r.randint(0, 2)),
            "args": ["a", r.choice("bc")],
            "resources": {"limits": {"cpu": r.choice(["1", "1000m"])}},
        }
        return {"name": name, "image": r.choice("ab")} | {k: v for k, v in maybe.items() if r.random() < 0.4}

    maybe = {
        "tolerations": [{"key": r.choice("ab"), "operator": "Exists"}],
        "nodeSelector": {r.choice("ab"): "x"},
        "volumes": r.sample([{"name": "v", "emptyDir": {}}, {"name": "w", "configMap": {"name": r.choice("ab")}}],
                            r.randint(0, 2)),
    }
    pod = {"containers": r.sample([container("c1"), container("c2")], r.randint(1, 2))}
    pod |= {k: v for k, v in maybe.items() if r.random() < 0.3}
    spec = {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod}}
    if r.random() < 0.5:
        spec["replicas"] = r.randint(1, 2)
    if r.random() < 0.3:
        spec["strategy"] = r.choice([{"type": "Recreate"}, {"rollingUpdate": {"maxSurge": 1}}])
    return {"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec}


def service(r):
    ports = [{"name": "a", "port": 80}, {"name": "b", "port": 81, "targetPort": r.choice([1, "x"])},
             {"name": "c", "port": 80, "protocol": "UDP"}]
    spec = {"clusterIP": "None", "ports": r.sample(ports, r.randint(1, 3)), "selector": {r.choice("ab"): "a"}}
    if r.random() < 0.3:
        spec["sessionAffinity"] = r.choice(["None", "ClientIP"])
    return {"apiVersion": "v1", "kind": "Service", "spec": spec}


def config_map(r):
    data = {key: r.choice("12") for key in r.sample("abc", r.randint(0, 3))}
    return {"apiVersion": "v1", "kind": "ConfigMap", "data": data}


def custom(r):
    maybe = {
        "map": [{"name": name, "v": r.choice("12")} for name in r.sample("abc", r.randint(1, 3))],
        "set": r.sample("abc", r.randint(1, 3)),
        "whole": {"x": r.choice("12"), "z": "1"},
        "any": r.choice([{"q": 1}, {"q": {"z": [1]}}]),
        "plain": r.sample("abc", 2),
        "replicas": r.randint(1, 2),
        "unknown": 1,
    }
    spec = {key: value for key, value in maybe.items() if r.random() < 0.5}
    return {"apiVersion": "upstream.test/v1", "kind": "Sample", "spec": spec}


def histories(cluster):
    recording = Recording(cluster, "histories.txt")
    definition = documents(HERE / "sample.yaml")[0]
    cluster.ask("POST", cluster.path(definition), definition)
    while ("upstream.test/v1", "Sample") not in cluster.kinds:
        cluster.discover()
    for seed in range(HISTORIES):
        r = random.Random(seed)
        make = (deployment, custom, service, custom, config_map)[seed % 5]
        thing = {key: value for key, value in make(r).items() if key in ("apiVersion", "kind")}
        thing["metadata"] = {"name": f"h{seed}"}
        recording.begin(json.dumps(thing), thing)
        for step in range(r.randint(3, 6)):
            more = {key: value for key, value in make(r).items() if key not in thing}
            if r.random() < 0.5:
                more["metadata"] = {"labels": {r.choice("ab"): r.choice("12")}}
            verb = r.choice(["APPLY"] * 6 + ["PUT", "MERGE", "STRATEGIC", "status"]) if step else "APPLY"
            path, asked = cluster.path(thing, one=True), f"?fieldManager=m{r.randint(1, 3)}"
            if verb == "APPLY" and r.random() < 0.3:
                asked += "&force=true"
            if verb == "status" and make in (deployment, custom):
                verb, path, more = "MERGE", f"{path}/status", {"status": {"replicas": r.randint(1, 2)}}
            if verb == "status" or verb == "STRATEGIC" and make is custom:
                verb = "MERGE"
            recording.ask(verb, path + asked, more)
    recording.write()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    server = Cluster(*sys.argv[1:])
    # The controllers, which are not there, would make it.
    server.ask("POST", "/api/v1/namespaces/default/serviceaccounts",
               {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}})
    for record in (manifests, objects, histories):
        record(server)
