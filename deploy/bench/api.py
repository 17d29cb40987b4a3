"""Clients of the Kubernetes API: one for single requests, and h2load for many."""

import http.client
import json
import ssl
import subprocess
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .host import require, wait_for
from .programs import program

TLS = "data/tls"
URL = "https://127.0.0.1:6443"
PODS = "/api/v1/namespaces/default/pods"
# The status in h2load's log of a request whose stream was reset.
RESET = -1
Object = dict[str, Any]


def manifest(version: str, kind: str, name: str, **fields: Any) -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


class Api:
    """One connection, with a client certificate."""

    def __init__(self, user: str = "admin", timeout: float = 300, address: str = URL.removeprefix("https://"), tls: str = TLS) -> None:
        context = ssl.create_default_context(cafile=f"{tls}/cluster-ca.crt")
        context.load_cert_chain(f"{tls}/{user}.crt", f"{tls}/{user}.key")
        self.connection = http.client.HTTPSConnection(address, context=context, timeout=timeout)

    def send(self, method: str, path: str, body: Object | None = None) -> http.client.HTTPResponse:
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self.connection.request(method, path, body and json.dumps(body).encode() or None, {"Content-Type": content_type})
        return self.connection.getresponse()

    def call(self, method: str, path: str, body: Object | None = None) -> Any:
        response = self.send(method, path, body)
        text = response.read()
        require(response.status < 300, f"{method} {path}: status {response.status}: {text[:500]!r}")
        return json.loads(text)

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def create(self, item: Object, namespace: str = "default") -> Any:
        prefix = ("/apis/" if "/" in item["apiVersion"] else "/api/") + item["apiVersion"]
        return self.call("POST", f"{prefix}{namespace and '/namespaces/' + namespace}/{item['kind'].lower()}s", item)

    def items(self, path: str) -> Iterator[Object]:
        token = None
        while token != "":
            page = self.get(f"{path}{'&' if '?' in path else '?'}limit=5000&continue={token or ''}")
            yield from page["items"]
            token = page["metadata"].get("continue", "")

    def watch(self, path: str) -> Iterator[Object]:
        """Opens the watch at once, and takes up the connection. A watch that the server ends is resumed."""
        def events(version: str, response: http.client.HTTPResponse) -> Iterator[Object]:
            while True:
                for event in map(json.loads, response):
                    require(event.get("type", "ERROR") != "ERROR", f"watching {path}: {event}")
                    version = event["object"]["metadata"]["resourceVersion"]
                    yield event["object"]
                self.connection.close()
                response = self.send("GET", f"{path}?watch=1&resourceVersion={version}")

        version = self.get(f"{path}?limit=1")["metadata"]["resourceVersion"]
        return events(version, self.send("GET", f"{path}?watch=1&resourceVersion={version}"))

    def token(self) -> str:
        """Of a new service account that RBAC allows to use pods and Events in all namespaces."""
        group = "rbac.authorization.k8s.io"
        self.create(manifest("v1", "ServiceAccount", "load"))
        rule = {"apiGroups": [""], "resources": ["pods", "events"], "verbs": ["create", "get", "list", "watch", "patch"]}
        self.create(manifest(f"{group}/v1", "ClusterRole", "load", rules=[rule]), "")
        self.create(manifest(f"{group}/v1", "ClusterRoleBinding", "load", roleRef={"kind": "ClusterRole", "name": "load"},
                             subjects=[{"kind": "ServiceAccount", "namespace": "default", "name": "load"}]), "")
        review = {"user": "system:serviceaccount:default:load", "resourceAttributes": {"verb": "list", "resource": "pods"}}
        request = manifest("authorization.k8s.io/v1", "SubjectAccessReview", "", spec=review)
        wait_for("the role binding", lambda: self.create(request, "")["status"]["allowed"])
        request = manifest("authentication.k8s.io/v1", "TokenRequest", "load", spec={"expirationSeconds": 86400})
        return str(self.call("POST", "/api/v1/namespaces/default/serviceaccounts/load/token", request)["status"]["token"])


def serves(path: str) -> bool:
    try:
        return Api().send("GET", path).status == 200
    except (OSError, http.client.HTTPException):
        return False


@dataclass
class Responses:
    statuses: Counter[int]
    millis: list[float]
    seconds: float
    body_bytes: int
    sent: int

    def percentile(self, percent: int) -> float:
        return sorted(self.millis)[len(self.millis) * percent // 100]


def start_load(token: str, path: str, body: Object | None, *flags: str) -> "subprocess.Popen[str]":
    """Sends GET requests, or POST requests with a body, over HTTP/2."""
    Path("body.json").write_text(json.dumps(body))
    Path("requests.tsv").unlink(missing_ok=True)
    post = ["--data=body.json", "--header=content-type: application/json"] if body else []
    command = [program("h2load"), "--log-file=requests.tsv", "--connection-inactivity-timeout=120", *post, *flags,
               f"--header=authorization: Bearer {token}", URL + path]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


def finish_load(process: "subprocess.Popen[str]", allowed: tuple[int, ...] = (200, 201)) -> Responses:
    summary = process.communicate(timeout=1800)[0]
    require(process.returncode == 0 and (RESET in allowed or " 0 errored, 0 timeout" in summary), f"requests failed:\n{summary[-1500:]}")
    rows = [[int(cell) for cell in row.split()] for row in Path("requests.tsv").read_text().splitlines()]
    statuses = Counter(status for _, status, _ in rows)
    require(rows and set(statuses) <= set(allowed), f"requests failed; responses by status: {dict(statuses)}")
    micros = max(begin + took for begin, _, took in rows) - min(begin for begin, _, _ in rows)
    body_bytes = int(summary.split(") data")[0].rsplit("(", 1)[1])
    sent = int(summary.split(" started,")[0].split()[-1])
    return Responses(statuses, [took / 1000 for _, _, took in rows], micros / 1e6, body_bytes, sent)


def load(token: str, path: str, body: Object | None, count: int, *flags: str) -> Responses:
    responses = finish_load(start_load(token, path, body, f"--requests={count}", *flags))
    require(len(responses.millis) == count, f"only {len(responses.millis)} of {count} requests were answered")
    return responses
