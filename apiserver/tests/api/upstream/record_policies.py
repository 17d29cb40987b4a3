#!/usr/bin/env python3
"""Records kube-apiserver's responses to the cases in policy_cases.yaml. See README.md.

usage: record_policies.py https://HOST:PORT TOKEN
"""

import json
import sys
import time

from record import HERE, Cluster, Recording, documents, merged

GROUP = "admissionregistration.k8s.io"
# kube-apiserver loads new policies once a second.
LOAD_SECONDS = 1.5
POD = {"containers": [{"name": "app", "image": "app:1"}]}
TARGETS = {
    "configmaps": {"apiVersion": "v1", "kind": "ConfigMap", "data": {"size": "3"}},
    "namespaces": {"apiVersion": "v1", "kind": "Namespace"},
    "clusterroles": {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole"},
    "samples": {"apiVersion": "upstream.test/v1", "kind": "Sample", "spec": {"set": ["a"], "map": [{"name": "a"}]}},
    "deployments": {"apiVersion": "apps/v1", "kind": "Deployment", "spec": {
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": POD}}},
    "horizontalpodautoscalers": {"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "spec": {
        "maxReplicas": 5, "targetCPUUtilizationPercentage": 70,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}},
}


class BetaCluster(Cluster):
    """Version 1.34 serves the mutating kinds only as v1beta1."""

    def ask(self, method, path, body=None):
        if "/mutatingadmissionpolic" not in path:
            return super().ask(method, path, body)
        beta = body | {"apiVersion": f"{GROUP}/v1beta1"}
        code, response, warnings = super().ask(method, path.replace("/v1/", "/v1beta1/"), beta)
        return code, json.loads(json.dumps(response).replace(f"{GROUP}/v1beta1", f"{GROUP}/v1")), warnings

    def discover(self):
        super().discover()
        for kind in ("MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"):
            self.kinds[f"{GROUP}/v1", kind] = (f"/apis/{GROUP}/v1", *self.kinds[f"{GROUP}/v1beta1", kind][1:])


def without_nulls(spec):
    return {key: value for key, value in spec.items() if value is not None}


def mutation(short):
    if "apply" in short:
        return {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": short["apply"]}}
    if "patch" in short:
        return {"patchType": "JSONPatch", "jsonPatch": {"expression": short["patch"]}}
    return short


def record(recording, name, case):
    cluster = recording.cluster

    def create(thing, query=""):
        recording.begin(json.dumps(thing), thing)
        recording.ask("POST", cluster.path(thing) + query)

    resource = case.get("resource", "configmaps")
    target = merged(TARGETS[resource], {"metadata": {"name": name}})
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": [resource],
            "resourceNames": [name]} | case.get("rule", {})
    for param in case.get("params", []):
        create(merged({"apiVersion": "v1", "kind": "ConfigMap"}, param))
    for n, policy in enumerate(case.get("policies") or [case.get("policy", {})]):
        spec, binding = {"matchConstraints": {"resourceRules": [rule]}}, {"policyName": f"{name}{n or ''}"}
        head = {"apiVersion": f"{GROUP}/v1", "metadata": {"name": binding["policyName"]}}
        if "mutations" in policy:
            kind = "MutatingAdmissionPolicy"
            spec["reinvocationPolicy"] = "Never"
            policy = policy | {"mutations": [mutation(short) for short in policy["mutations"]]}
        else:
            kind = "ValidatingAdmissionPolicy"
            binding["validationActions"] = ["Deny"]
        policy = head | {"kind": kind, "spec": without_nulls(merged(spec, policy))}
        binding = head | {"kind": f"{kind}Binding", "spec": without_nulls(binding | case.get("binding", {}))}
        if "requests" not in case:
            return create(binding if "binding" in case else policy, "?dryRun=All")
        create(policy)
        create(binding)
    time.sleep(LOAD_SECONDS)
    recording.begin(json.dumps(target), target)
    for verb, *more in case["requests"]:
        verb, _, subresource = verb.partition("/")
        path = cluster.path(target, one=verb not in ("POST", "TRY")) + (subresource and f"/{subresource}")
        recording.ask(*(("POST", f"{path}?dryRun=All") if verb == "TRY" else (verb, path)), *more)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    server = BetaCluster(*sys.argv[1:])
    crd = documents(HERE / "sample.yaml")[0]
    server.ask("POST", server.path(crd), crd)
    while ("upstream.test/v1", "Sample") not in server.kinds:
        server.discover()
    # Mutating policies load the schemas of CRDs every five seconds.
    time.sleep(6)
    output = Recording(server, "policies.txt")
    for name, case in documents(HERE / "policy_cases.yaml")[0].items():
        record(output, name, case)
    output.write()
