#!/usr/bin/env python3
"""Records how a real kube-apiserver compiles and evaluates CEL rules, as JSON lines.

usage: record.py https://HOST:PORT TOKEN ETCD_URL [EXPRESSIONS [SEED]] >recording.jsonl

apiserver/tests/api/upstream/README.md shows how to start one. lib/kinds/src/custom/tests/cel.rs
replays the recording. A line is a CRD's schema with writes of its objects, or an expression, which
is evaluated over the first write of the first line.
"""

import base64
import copy
import http.client
import json
import random
import re
import ssl
import sys
import time
import urllib.parse
import urllib.request

import expressions
import schemas

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
WIDGETS_CRD = CRDS + "/widgets.example.com"
WIDGETS = "/apis/example.com/v1/namespaces/default/widgets"
RULES = "x-kubernetes-validations"
BATCH = 150


class Server:
    def __init__(self, url, token, etcd):
        self.etcd = etcd
        at = urllib.parse.urlsplit(url)
        self.connection = http.client.HTTPSConnection(at.hostname, at.port, context=ssl._create_unverified_context())
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}

    def call(self, method, path, body=None):
        """Returns the object, or None, with the causes of a 422 and the warnings."""
        self.connection.request(method, path, body and json.dumps(body), self.headers)
        response = self.connection.getresponse()
        warnings = [re.sub(r"\\(.)", r"\1", text[7:-1]) for text in response.headers.get_all("Warning") or []]
        answer = response.read()
        if response.status < 300:
            return json.loads(answer), [], sorted(warnings)
        if response.status == 422:
            causes = json.loads(answer)["details"]["causes"]
            return None, sorted(f"{cause['field']}: {cause['message']}" for cause in causes), []
        return None, [f"status {response.status}"], []

    def check(self, schema):
        """The errors of a CRD with this schema."""
        _, errors, _ = self.call("POST", CRDS + "?dryRun=All", crd(schema, "gadget"))
        return [error.replace("spec.validation.openAPIV3Schema", "@") for error in errors]

    def store(self, schema):
        """Writes the CRD to etcd, because Kubernetes 1.34 allows its newest library only in stored rules."""
        self.call("POST", CRDS, crd(schemas.root(schemas.INT), "widget"))
        stored = self.call("GET", WIDGETS_CRD)[0] | {"spec": crd(schema, "widget")["spec"]}
        del stored["metadata"]["resourceVersion"]
        entry = {"key": "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com", "value": json.dumps(stored)}
        put = {name: base64.b64encode(text.encode()).decode() for name, text in entry.items()}
        urllib.request.urlopen(self.etcd + "/v3/kv/put", json.dumps(put).encode()).close()

    def check_stored(self, schema):
        self.store(schema)
        return self.call("PUT", WIDGETS_CRD + "?dryRun=All", self.call("GET", WIDGETS_CRD)[0])[1]

    def install(self, schema):
        """Stores the CRD, and waits until the server defaults a marker of this schema."""
        schema, marker = copy.deepcopy(schema), time.time_ns() // 1000
        schema["properties"]["marker"] = {"type": "integer", "default": marker}
        for _ in range(20):
            self.store(schema)
            for _ in range(20):
                if (self.call("POST", WIDGETS + "?dryRun=All", widget({}, "new"))[0] or {}).get("marker") == marker:
                    return
                time.sleep(0.1)
        sys.exit("the CRD is not served")

    def write(self, write, old):
        if "old" not in write:
            return self.call("POST", WIDGETS + "?dryRun=All", widget(write["new"], "new"))
        name = old["metadata"]["name"]
        path = f"{WIDGETS}/{name}{'/status' if write.get('status') else ''}?dryRun=All"
        return self.call("PUT", path, widget(write["new"], name, old))


def crd(schema, name):
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}}}
    spec = {"group": "example.com", "scope": "Namespaced", "names": {"plural": name + "s", "kind": name.title()}, "versions": [version]}
    return {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name + "s.example.com"}, "spec": spec}


def widget(content, name, old=None):
    metadata = old["metadata"] if old else {"name": name}
    return content | {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata}


def without_rules(schema):
    if not isinstance(schema, dict):
        return schema
    return {key: without_rules(value) for key, value in schema.items() if key != RULES}


def record_schema(server, schema, writes):
    """The old object of an update is stored before the rules are, so it may break them."""
    errors = server.check(schema)
    if writes and not errors:
        server.install(without_rules(schema))
        server.call("DELETE", WIDGETS)
        olds = []
        for index, write in enumerate(writes):
            old = "old" in write and server.call("POST", WIDGETS, widget(write["old"], f"old{index}"))[0]
            if old and "status" in write["old"]:
                old = server.call("PUT", f"{WIDGETS}/old{index}/status", old | {"status": write["old"]["status"]})[0]
            olds.append(old)
        server.install(schema)
        writes = [(write, server.write(write, old)) for write, old in zip(writes, olds) if old is not None]
        writes = [write | {"errors": errors, "warnings": warnings} for write, (_, errors, warnings) in writes]
    return {"schema": schema, "errors": errors, "writes": [] if errors else writes}


def record_expressions(server, sources):
    """A rule that cannot compile shows the type. One that is false shows the value in its message."""

    def schema(rules):
        return schemas.root(expressions.SCHEMA | {RULES: rules})

    def compile_errors(rules):
        found = [re.search(r"validations\[(\d+)\]\.rule: Invalid value: .*?null}: (.*)", e) for e in server.check_stored(schema(rules))]
        return {int(match[1]): match[2] for match in found if match}

    rules = [{"rule": f"[{source}].size() == 0", "message": f"#{n}", "messageExpression": f"'#{n} %s'.format([dyn([{source}])])"} for n, source in enumerate(sources)]
    answers = {n: {"invalid": error} for n, error in compile_errors([{"rule": rule["rule"]} for rule in rules]).items()}
    valid = [n for n in range(len(sources)) if n not in answers]
    for index, error in compile_errors([{"rule": f"[{sources[n]}] == 0"} for n in valid]).items():
        answers[valid[index]] = {"type": re.search(r"applied to '\(list\((.*)\), int\)'", error)[1]}
    server.install(schema([rules[n] for n in valid]))
    for error in server.write({"new": {"spec": expressions.OBJECT}}, None)[1]:
        n = int(re.search(r"#(\d+)", error)[1])
        answers[n]["result"] = re.sub(r"#\d+", "#", error.removeprefix("spec: Invalid value: "), count=1)
    return [{"expression": source} | answers[n] for n, source in enumerate(sources)]


def show(line):
    print(json.dumps(line, ensure_ascii=False, separators=(",", ":")))


def main(url, token, etcd, count="400", seed="1"):
    server, rng = Server(url, token, etcd), random.Random(int(seed))
    show(record_schema(server, schemas.root(expressions.SCHEMA), [{"new": {"spec": expressions.OBJECT}}]))
    for schema, writes in schemas.generate(rng, int(count) // 20):
        show(record_schema(server, schema, writes))
    sources = expressions.generate(rng, int(count))
    for start in range(0, len(sources), BATCH):
        for line in record_expressions(server, sources[start : start + BATCH]):
            show(line)


if __name__ == "__main__":
    main(*sys.argv[1:])
