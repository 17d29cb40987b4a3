#!/usr/bin/env python3
"""Watches over WebSocket, as a dashboard in a browser does: `watch.py FOLDER_OF_CERTIFICATES TOKEN`."""
import asyncio, base64, json, ssl, sys, urllib.request

import websockets

FOLDER, TOKEN = sys.argv[1:]
PLACE = "127.0.0.1:6443/api/v1/namespaces/default/configmaps"
WATCH = f"wss://{PLACE}?watch=1&labelSelector=watched"

tls = ssl.create_default_context(cafile=f"{FOLDER}/cluster-ca.crt")
tls.load_cert_chain(f"{FOLDER}/admin.crt", f"{FOLDER}/admin.key")
direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))


def create(name):
    made = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"watched": ""}}}
    direct.open(urllib.request.Request(f"https://{PLACE}", json.dumps(made).encode(), {"Content-Type": "application/json"}))


def told(message):
    assert isinstance(message, str), "JSON comes as text"
    event = json.loads(message)
    return event["type"], event["object"]["metadata"]["name"]


async def with_a_token():
    """A browser has no certificate and sets no header: its token is one of the subprotocols."""
    browser = ssl.create_default_context(cafile=f"{FOLDER}/cluster-ca.crt")

    def carrying(token):
        return "base64url.bearer.authorization.k8s.io." + base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")

    async with websockets.connect(WATCH, ssl=browser, subprotocols=[carrying(TOKEN), "any"]) as watch:
        assert watch.subprotocol == "any", "the token is not sent back"
        assert told(await watch.recv()) == ("ADDED", "a")
    secrets = WATCH.replace("configmaps", "secrets")
    for url, offered, code in [(secrets, [carrying(TOKEN), "any"], 403), (WATCH, [carrying("wrong"), "any"], 401),
                               (WATCH, [carrying(TOKEN)], 401), (WATCH, ["any"], 401)]:
        try:
            await websockets.connect(url, ssl=browser, subprotocols=offered)
            raise AssertionError(f"{url} should be refused with {code}")
        except websockets.exceptions.InvalidHandshake as refusal:
            assert f"HTTP {code}" in str(refusal), refusal


async def main():
    create("a")
    create("b")
    async with websockets.connect(WATCH, ssl=tls) as watch:
        assert [told(await watch.recv()) for _ in "ab"] == [("ADDED", "a"), ("ADDED", "b")]
        await (await watch.ping())
        create("c")
        assert told(await watch.recv()) == ("ADDED", "c")
    protobuf = {"Accept": "application/vnd.kubernetes.protobuf"}
    # The argument has another name since version 14.
    headers = {"extra_headers" if int(websockets.__version__.split(".")[0]) < 14 else "additional_headers": protobuf}
    async with websockets.connect(f"{WATCH}&timeoutSeconds=1", ssl=tls, subprotocols=["any"], **headers) as watch:
        assert watch.subprotocol == "any"
        # Ends without an exception only if the server closes in good order.
        messages = [message async for message in watch]
        assert [message[:7] for message in messages] == [b"\n\x05ADDED"] * 3, messages
    await with_a_token()


asyncio.run(asyncio.wait_for(main(), 60))
