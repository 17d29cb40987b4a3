#!/usr/bin/env python3
"""Records the audit events of a fresh kube-apiserver for the requests in events.jsonl.

    record.py URL TOKEN AUDIT_LOG

Start the server as ../upstream/README.md describes, with --audit-policy-file=policy.yaml and
--audit-log-path=AUDIT_LOG. To add a request, add a line without "events".
"""
import json, pathlib, ssl, sys, time, urllib.error, urllib.request

url, token, log = sys.argv[1:]
path = pathlib.Path(__file__).with_name("events.jsonl")
cases = [json.loads(line) for line in path.read_text().splitlines()]


def outline(body):
    """The same as `outline` in ../audit.rs."""
    if not isinstance(body, dict):
        return body
    metadata = body.get("metadata", {})
    parts = [body.get("kind"), metadata.get("name"), body.get("data"), "managedFields" in metadata]
    return parts + [len(body.get("items", body.get("rows", [])))]


for number, case in enumerate(cases):
    method, target = case["request"].split()
    headers = {"Audit-ID": f"case-{number}", "User-Agent": "test", "Content-Type": "application/json"}
    headers |= {"Authorization": f"Bearer {token}"} | case.get("headers", {})
    body = json.dumps(case["body"]).encode() if "body" in case else None
    request = urllib.request.Request(url + target, body, headers, method=method)
    try:
        urllib.request.urlopen(request, context=ssl._create_unverified_context()).read()
    except urllib.error.HTTPError:
        pass
time.sleep(1)
events = [json.loads(line) for line in open(log)]
for number, case in enumerate(cases):
    case["events"] = [event for event in events if event["auditID"] == f"case-{number}"]
for case in cases:
    for event in case["events"]:
        for key in ["kind", "apiVersion", "auditID", "requestReceivedTimestamp", "stageTimestamp", "requestURI", "userAgent"]:
            del event[key]
        event["user"] = event["user"].get("username")
        event.get("responseStatus", {}).get("details", {}).pop("uid", None)
        for key in event.keys() & {"requestObject", "responseObject"}:
            event[key] = outline(event[key])
path.write_text("".join(json.dumps(case, separators=(",", ":")) + "\n" for case in cases))
