#!/usr/bin/env python3
"""Records the patches that kubectl itself sends for the cases in cases.json.

    ./record.py [KUBECTL]     writes patches.json: what each case's `kubectl apply` sent

A server of a few lines stands in for the API: it answers discovery, shows the case's live
object with the last manifest in its annotation, and keeps the body of the PATCH. Nothing is
left out of a body but the annotation that holds the manifest; null: kubectl sent nothing;
{"error": TEXT}: kubectl refused. Needed only to record anew, not to run the tests.
"""
import http.server, json, os, subprocess, sys, tempfile, threading

HERE = os.path.dirname(os.path.abspath(__file__))
LAST = "kubectl.kubernetes.io/last-applied-configuration"
KINDS = {
    "v1": [("pods", "Pod", True), ("services", "Service", True), ("configmaps", "ConfigMap", True),
           ("secrets", "Secret", True), ("serviceaccounts", "ServiceAccount", True),
           ("endpoints", "Endpoints", True), ("events", "Event", True),
           ("nodes", "Node", False), ("namespaces", "Namespace", False)],
    "apps/v1": [("deployments", "Deployment", True), ("replicasets", "ReplicaSet", True)],
    "networking.k8s.io/v1": [("ingresses", "Ingress", True), ("ingressclasses", "IngressClass", False)],
    "discovery.k8s.io/v1": [("endpointslices", "EndpointSlice", True)],
    "coordination.k8s.io/v1": [("leases", "Lease", True)],
}


def groups():
    found = []
    for version in KINDS:
        if "/" in version:
            group, v = version.split("/")
            one = {"groupVersion": version, "version": v}
            found.append({"name": group, "versions": [one], "preferredVersion": one})
    return {"kind": "APIGroupList", "apiVersion": "v1", "groups": found}


def resources(version):
    return {"kind": "APIResourceList", "groupVersion": version, "resources": [
        {"name": plural, "singularName": kind.lower(), "namespaced": namespaced, "kind": kind,
         "verbs": ["create", "delete", "get", "list", "patch", "update", "watch"]}
        for plural, kind, namespaced in KINDS[version]]}


class Face(http.server.BaseHTTPRequestHandler):
    live = None
    sent = None

    def log_message(self, *_):
        pass

    def answer(self, code, body):
        data = json.dumps(body).encode()
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_GET(self):
        path = self.path.split("?")[0].strip("/")
        version = path.removeprefix("apis/").removeprefix("api/")
        if path == "api":
            self.answer(200, {"kind": "APIVersions", "versions": ["v1"]})
        elif path == "apis":
            self.answer(200, groups())
        elif path == "version":
            self.answer(200, {"major": "1", "minor": "32", "gitVersion": "v1.32.4"})
        elif version in KINDS:
            self.answer(200, resources(version))
        elif path.startswith(("api/", "apis/")):
            self.answer(200, Face.live)
        else:
            self.answer(404, {"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound"})

    def do_PATCH(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        Face.sent = (self.headers["Content-Type"], json.loads(body))
        self.answer(200, Face.live)


def live_of(case):
    live = json.loads(json.dumps(case["live"]))
    last = case["last"]
    if last is not None:
        meta = live.setdefault("metadata", {})
        meta.setdefault("annotations", {})[LAST] = json.dumps(last)
    return live


def without_record(patch):
    annotations = (patch.get("metadata") or {}).get("annotations")
    if isinstance(annotations, dict):
        annotations.pop(LAST, None)
        if not annotations:
            del patch["metadata"]["annotations"]
        if not patch["metadata"]:
            del patch["metadata"]
    return patch


def record(kubectl, port, case):
    Face.live, Face.sent = live_of(case), None
    with tempfile.TemporaryDirectory() as home:
        manifest = os.path.join(home, "wanted.json")
        with open(manifest, "w") as file:
            json.dump(case["wanted"], file)
        done = subprocess.run(
            [kubectl, "--server", f"http://127.0.0.1:{port}", "apply", "--validate=false",
             "--openapi-patch=false", "-f", manifest],
            env={"HOME": home, "PATH": os.environ["PATH"]}, capture_output=True, text=True)
    if done.returncode:
        return {"error": done.stderr.strip().splitlines()[-1].split(manifest)[-1]}
    if Face.sent is None:
        return None
    kind, patch = Face.sent
    assert kind == "application/strategic-merge-patch+json", kind
    return without_record(patch)


def main():
    kubectl = sys.argv[1] if len(sys.argv) > 1 else "kubectl"
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Face)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with open(os.path.join(HERE, "cases.json")) as file:
        cases = json.load(file)
    version = subprocess.run([kubectl, "version", "--client"], capture_output=True, text=True)
    told = version.stdout.splitlines()[0].removeprefix("Client Version: ").removesuffix("-dispatcher")
    patches = {name: record(kubectl, server.server_port, case) for name, case in cases.items()}
    with open(os.path.join(HERE, "patches.json"), "w") as file:
        lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(patch, sort_keys=True)}"
                           for name, patch in sorted(patches.items()))
        file.write(f'{{"kubectl": {json.dumps(told)}, "patches": {{\n{lines}\n}}}}\n')


main()
