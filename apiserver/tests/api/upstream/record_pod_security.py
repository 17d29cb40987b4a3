#!/usr/bin/env python3
"""Records a real kube-apiserver's Pod Security verdicts on generated pods. See README.md.

usage: record_pod_security.py https://HOST:PORT TOKEN [all]
"""

import json
import random
import re
import sys
import time

from record import HERE, Cluster

LABEL = "pod-security.kubernetes.io/"
NAMESPACE = "/api/v1/namespaces/secure"
# Both sides of each version that changed a check.
VERSIONS = [f"v1.{n}" for n in (0, 7, 8, 18, 19, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 99)] + ["latest"]
PODS = 200
KINDS = "Deployment ReplicaSet StatefulSet DaemonSet Job CronJob PodTemplate ReplicationController".split()
HARDENED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
PROFILES = [{"type": "RuntimeDefault"}, {"type": "Unconfined"}, {"type": "Localhost", "localhostProfile": "p"}]
CAPABILITIES = ["NET_BIND_SERVICE", "CHOWN", "KILL", "SYS_CHROOT", "NET_RAW", "SYS_ADMIN", "CAP_CHOWN", "chown", "ALL"]
SYSCTLS = ["kernel.shm_rmid_forced", "kernel.msgmax", "net.core.somaxconn", "net/ipv4/tcp_syncookies"] + [
    f"net.ipv4.{name}" for name in """ip_local_port_range ip_local_reserved_ports ip_unprivileged_port_start
    ping_group_range tcp_fin_timeout tcp_keepalive_intvl tcp_keepalive_probes tcp_keepalive_time tcp_rmem
    tcp_syncookies tcp_wmem""".split()]
VOLUMES = [{}, {"emptyDir": {}}, {"configMap": {"name": "a"}}, {"secret": {"secretName": "a"}}, {"projected": {}},
           {"downwardAPI": {}}, {"csi": {"driver": "a"}}, {"persistentVolumeClaim": {"claimName": "a"}},
           {"hostPath": {"path": "/"}}, {"hostPath": {"path": "/run"}}, {"nfs": {"server": "a", "path": "/"}},
           {"flexVolume": {"driver": "a"}}, {"gcePersistentDisk": {"pdName": "a"}}, {"storageos": {"volumeName": "a"}}]


def some(r, chance, choices):
    """Some of the keys, each with one of its values."""
    return {key: r.choice(values) for key, values in choices.items() if r.random() < chance}


def shared_context(r, chance):
    se_linux = some(r, 0.3, {"user": ["u"], "role": ["r"], "level": ["s0"]})
    types = ["container_t", "container_init_t", "container_kvm_t", "container_engine_t", "container_engine_t", "spc_t"]
    return some(r, chance, {
        "runAsNonRoot": [True, False], "runAsUser": [0, 1000], "seccompProfile": PROFILES, "appArmorProfile": PROFILES,
        "seLinuxOptions": [se_linux] + [se_linux | {"type": name} for name in types]})


def container(r, name, chance, hardened):
    context = (HARDENED if hardened else {}) | shared_context(r, chance) | some(r, chance, {
        "privileged": [True, False], "allowPrivilegeEscalation": [True, False], "procMount": ["Default"],
        "capabilities": [some(r, 0.7, {"add": [r.sample(CAPABILITIES, 2)], "drop": [["ALL"], ["all"]]})]})
    if context.get("privileged"):
        context.pop("allowPrivilegeEscalation", None)
    action = lambda: {"port": 80} | some(r, 0.7, {"host": ["a.test", "b.test"]})
    handlers = [{"httpGet": action()}, {"tcpSocket": action()}]
    more = some(r, chance / 3, {key: handlers for key in ("livenessProbe", "readinessProbe", "startupProbe")})
    more |= some(r, chance / 3, {"lifecycle": [{key: r.choice(handlers)} for key in ("postStart", "preStop")]})
    ports = [{"containerPort": port, "hostPort": port} for port in r.sample(range(9990, 10010), r.randint(1, 2))]
    more = {} if name == "init" else more | some(r, chance, {"ports": [ports, [{"containerPort": 81}]]})
    return {"name": name, "image": "i"} | ({"securityContext": context} if context else {}) | more


def pod(r, template):
    chance, hardened = r.choice([0.05, 0.15, 0.4]), r.random() < 0.6
    context = {"runAsNonRoot": True, "seccompProfile": PROFILES[0]} if hardened else {}
    context |= shared_context(r, chance)
    context |= some(r, 2 * chance, {"sysctls": [[{"name": name, "value": "1"} for name in r.sample(SYSCTLS, 3)]]})
    volumes = [{"name": name} | r.choice(VOLUMES) for name in "wv"]
    spec = {"containers": [container(r, name, chance, hardened) for name in "ba"[:r.randint(1, 2)]]}
    spec |= some(r, chance, {"initContainers": [[container(r, "init", chance, hardened)]]})
    spec |= some(r, 2 * chance, {"volumes": [volumes]}) | ({"securityContext": context} if context else {})
    spec |= some(r, chance / 2, {key: [True] for key in ("hostPID", "hostIPC", "hostNetwork")})
    if r.random() < 0.1:
        spec["hostUsers"] = False
        spec["containers"][0].setdefault("securityContext", {})["procMount"] = "Unmasked"
    if r.random() < 0.1:
        windows = {"windowsOptions": {"hostProcess": r.random() < 0.5}}
        spec = {"os": {"name": "windows"}, "hostNetwork": True, "securityContext": windows,
                "containers": [{"name": "b", "image": "i"} | some(r, 0.5, {"securityContext": [windows]})]}
    profiles = ["unconfined", "runtime/default", "localhost/p"]
    annotations = {"seccomp.security.alpha.kubernetes.io/pod": profiles + ["docker/default"],
                   "container.seccomp.security.alpha.kubernetes.io/b": profiles}
    # In a pod, kube-apiserver copies this annotation to the field. skiff does not.
    if template:
        annotations |= {f"container.apparmor.security.beta.kubernetes.io/{name}": profiles for name in "ab"}
    annotations = some(r, chance, annotations)
    return {"metadata": {"annotations": annotations} if annotations else {}, "spec": spec}


def workload(kind, template):
    """The request that creates a workload with this pod template."""
    labels = {"a": "b"}
    template = template | {"metadata": template["metadata"] | {"labels": labels}}
    job = {"template": template | {"spec": template["spec"] | {"restartPolicy": "Never"}}}
    version, rest = {
        "PodTemplate": ("v1", {"template": template}),
        "ReplicationController": ("v1", {"spec": {"template": template}}),
        "Job": ("batch/v1", {"spec": job}),
        "CronJob": ("batch/v1", {"spec": {"schedule": "@daily", "jobTemplate": {"spec": job}}}),
    }.get(kind, ("apps/v1", {"spec": {"selector": {"matchLabels": labels}, "template": template}}))
    root = "/api/v1" if version == "v1" else f"/apis/{version}"
    thing = {"apiVersion": version, "kind": kind, "metadata": {"name": "w"}} | rest
    return "POST", f"{root}/namespaces/secure/{kind.lower()}s?dryRun=All", thing


class Recording:
    def __init__(self, cluster):
        self.cluster, self.lines = cluster, []

    def send(self, method, path, body):
        """The lines of a request and its response."""
        code, response, warnings = self.cluster.ask(method, path, body)
        if "dryRun" not in path:
            time.sleep(0.2)  # The admission plugin reads from informers.
        # Pods and workloads also get warnings about deprecated fields.
        warnings = [w for w in warnings if "PodSecurity" in w or path.split("?")[0] == NAMESPACE]
        return [f"{method} {path} {json.dumps(body, separators=(',', ':'))}",
                f"  {code} {response['message']}" if code >= 300 else f"  {code}",
                *(f"  warning: {warning}" for warning in warnings)]

    def ask(self, *request):
        self.lines += self.send(*request)


def label(dry=False, **labels):
    labels = {LABEL + key.replace("_", "-"): value for key, value in labels.items()}
    return "MERGE", NAMESPACE + "?dryRun=All" * dry, {"metadata": {"labels": labels}}


def create(name, pod, dry=False):
    thing = {"apiVersion": "v1", "kind": "Pod"} | pod | {"metadata": pod.get("metadata", {}) | {"name": name}}
    return "POST", f"{NAMESPACE}/pods" + "?dryRun=All" * dry, thing


def violations(lines):
    """The failed checks in a response, with each forbidden sysctl as a check of its own."""
    text = lines[-1].partition('": ')[2]
    return {part for part in text.split("), ") if part and "sysctls" not in part} | set(re.findall(r"net\.[\w.]+", text))


def generated(recording, keep_all):
    """Sends the same pods under each standard. Unless `keep_all`, it records only the smallest ones
    that show a new form of message or a change between two versions."""
    r, requests, seen = random.Random(0), [], set()
    for n in range(PODS):
        template = n % 3 == 2
        thing = pod(r, template)
        requests.append(workload(KINDS[n % len(KINDS)], thing) if template else create("p", thing, dry=True))
    requests.sort(key=lambda request: len(str(request)))
    for level in ("baseline", "restricted"):
        sections = []
        for version in VERSIONS:
            heading, answers, kept = recording.send(*label(enforce=level, enforce_version=version)), {}, set()
            _, earlier, kept_earlier = sections[-1] if sections else ([], {}, set())
            for n, request in enumerate(requests):
                # Kubernetes 1.35 changed the checks of user namespaces.
                if version in ("v1.99", "latest") and "hostUsers" in str(request):
                    continue
                lines = recording.send(*request)
                if lines[1].startswith("  422"):
                    continue
                answers[n], found = lines, violations(lines)
                forms = {re.sub(r'"[^"]*"|[\d, )]|pod and|container', "", part) for part in found}
                forms.add(request[1] if found else (level, "allowed"))
                changed = found ^ violations(earlier[n]) if n in earlier else ()
                changes = {(version, part.split(" (")[0]) for part in changed}
                if keep_all or (forms | changes) - seen:
                    kept.add(n)
                    kept_earlier.update([n] if changes - seen else [])
                seen |= forms | changes
            sections.append((heading, answers, kept))
        for heading, answers, kept in sections:
            recording.lines += heading + [line for n in sorted(kept) for line in answers[n]]


def existing_pods(recording):
    plain = {"containers": [{"name": "c", "image": "i"}]}
    recording.ask(*label(enforce="privileged", enforce_version=None, warn="baseline"))
    for name, more in ("c", {}), ("a", {"hostPID": True}), ("b", {}), ("d", {"hostIPC": True}), ("e", {}):
        recording.ask(*create(name, {"spec": plain | more}))
    recording.ask(*label(dry=True, enforce="restricted"))
    recording.ask(*label(enforce="baseline", warn="restricted"))
    recording.ask(*label(dry=True, enforce_version="v1.20"))
    recording.ask(*label(dry=True, audit="restricted"))
    recording.ask(*create("p", {"spec": plain}, dry=True))
    recording.ask(*create("p", {"spec": plain | {"hostPID": True}}, dry=True))
    debug = {"name": "debug", "image": "i"}
    for path, patch in [
        ("a", {"metadata": {"labels": {"a": "b"}}, "spec": {"activeDeadlineSeconds": 5}}),
        ("a/status", {"status": {"message": "m"}}),
        ("a", {"spec": {"containers": [{"name": "c", "image": "other"}]}}),
        ("b", {"spec": {"containers": [{"name": "c", "image": "other"}]}}),
        ("b", {"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": "unconfined"}}}),
        ("b/ephemeralcontainers", {"spec": {"ephemeralContainers": [debug | {"securityContext": {"privileged": True}}]}}),
        ("b/ephemeralcontainers", {"spec": {"ephemeralContainers": [debug]}}),
    ]:
        recording.ask("STRATEGIC", f"{NAMESPACE}/pods/{path}", patch)
    recording.ask(*label(enforce="restricted"))
    recording.ask(*label(enforce="baseline"))


def main(cluster, keep_all):
    recording = Recording(cluster)
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "secure"}}
    invalid = {"name": "secure", "labels": {LABEL + "enforce": "strict"}}
    recording.ask("POST", "/api/v1/namespaces", namespace | {"metadata": invalid})
    recording.ask("POST", "/api/v1/namespaces", namespace)
    recording.ask("POST", f"{NAMESPACE}/serviceaccounts",
                  {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}})
    recording.ask(*label(warn="", warn_version="1.30", audit="Baseline", audit_version="v1.05", enforce_version="v2.0"))
    recording.ask(*label(dry=True, unknown="value"))
    generated(recording, keep_all)
    existing_pods(recording)
    (HERE / "pod_security.txt").write_text("\n".join(recording.lines) + "\n")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Cluster(*sys.argv[1:3]), sys.argv[3:] == ["all"])
