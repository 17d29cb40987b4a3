"""Mutates and validates ConfigMaps, and converts Timers between seconds (v1) and millis (v2)."""

import base64
import http.server
import json
import pathlib
import socketserver
import ssl

HERE = pathlib.Path(__file__).parent


def mutate(_request):
    patch = json.dumps([{"op": "add", "path": "/data/mutated", "value": "yes"}])
    return {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(patch.encode()).decode()}


def validate(request):
    return {"allowed": request["object"]["data"]["color"] != "red", "status": {"message": "red is not allowed"}}


def convert(request):
    for timer in request["objects"]:
        spec = timer["spec"]
        timer["apiVersion"] = request["desiredAPIVersion"]
        timer["spec"] = {"millis": spec["seconds"] * 1000} if "seconds" in spec else {"seconds": spec["millis"] // 1000}
    return {"result": {"status": "Success"}, "convertedObjects": request["objects"]}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        respond = {"/mutate": mutate, "/validate": validate, "/convert": convert}[self.path.split("?")[0]]
        body = json.dumps({**review, "response": {"uid": request["uid"], **respond(request)}}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(HERE / "tls.crt", HERE / "tls.key")
server = socketserver.ThreadingTCPServer(("", 8443), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
