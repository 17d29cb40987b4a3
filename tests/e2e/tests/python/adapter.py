"""An adapter for metrics, as monitoring systems bring them: `adapter.py FOLDER ADDRESS PORT`.

It believes who shows a certificate that the cluster's `extension-apiserver-authentication` names, and tells what stands
in FOLDER/values.json: a number for each name. A pod's value stands there under `POD/METRIC`."""

import http.server
import json
import pathlib
import ssl
import sys
import urllib.parse

folder, address, port = pathlib.Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
trust = json.loads((folder / "authentication.json").read_text())["data"]
NOW = "2026-01-01T00:00:00Z"


class Adapter(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def answer(self, code, document):
        body = json.dumps(document).encode()
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        subject = dict(pair for part in self.connection.getpeercert()["subject"] for pair in part)
        known = subject["commonName"] in json.loads(trust["requestheader-allowed-names"])
        if not known or not self.headers["X-Remote-User"]:
            return self.answer(401, {"kind": "Status", "code": 401, "message": "Unauthorized"})
        path, _, query = self.path.partition("?")
        _, _, group, version, *below = [urllib.parse.unquote(part) for part in path.split("/")]
        if not below:
            metric = {"name": "pods/load", "namespaced": True, "kind": "MetricValueList", "verbs": ["get"]}
            return self.answer(200, {"kind": "APIResourceList", "apiVersion": "v1",
                                     "groupVersion": f"{group}/{version}", "resources": [metric]})
        values = json.loads((folder / "values.json").read_text())
        _, _, *place, metric = below
        # What is no object's has labels of its own.
        selector = "metricLabelSelector" if place else "labelSelector"
        labels = dict(urllib.parse.parse_qsl(query)).get(selector, "")
        if place[-1:] == ["*"]:
            found = {name.split("/")[0]: value for name, value in values.items() if name.endswith("/" + metric)}
        else:
            found = {"/".join(place): values[metric + labels]}
        items = [{"describedObject": {"kind": "Pod", "name": name}, "timestamp": NOW, "value": str(value)}
                 for name, value in found.items()]
        return self.answer(200, {"kind": "MetricValueList", "apiVersion": f"{group}/{version}", "metadata": {},
                                 "items": items})


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(folder / "adapter.crt", folder / "adapter.key")
context.load_verify_locations(cadata=trust["requestheader-client-ca-file"])
context.verify_mode = ssl.CERT_REQUIRED
server = http.server.ThreadingHTTPServer((address, port), Adapter)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
