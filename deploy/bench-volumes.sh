# What claims cost: a pod's start, a thousand of them at once, and the next start of the kubelet. A part of bench.sh:
# ./dev bench volumes. For a quick try: CLAIMS=100 PODS=3 REST=1 ./dev bench volumes

# CLAIMS is a multiple of 100. REST is in seconds, and longer than the 75 for which the server keeps its history.
export CLAIMS=${CLAIMS:-1000} PODS=${PODS:-200}
rest=${REST:-120}
clients=10

resident() { awk '/^VmRSS/ {printf "%.1f", $2/1024}' "/proc/$pid/status"; }
mounts() { grep -F " $work/" /proc/self/mountinfo | sort; }

# manifest without|with|hollow|row, or manifest many CLIENT CLIENTS: JSON objects, one a line.
manifest() {
    python3 - "$@" <<'END'
import json, os, sys, time

def claim(name):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}

def pod(name, claims, **more):
    mounts = [{"name": c, "mountPath": "/" + c} for c in claims]
    volumes = [{"name": c, "persistentVolumeClaim": {"claimName": c}} for c in claims]
    container = {"name": "c", "image": "skiff.local/demo-web:1", "command": ["sleep", "100000"], "volumeMounts": mounts}
    spec = {"terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [container], **more}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}

# A node without a kubelet, so that containers take nothing from what is measured.
def hollow():
    room, now = {"cpu": "64", "memory": "256Gi", "pods": "2000"}, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": now, "lastTransitionTime": now}
    status = {"capacity": room, "allocatable": room, "conditions": [ready]}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "hollow", "labels": {"hollow": "yes"}}, "status": status}

# Pods with a claim, a folder in memory and a secret each.
def row():
    template = pod("", ["data", "cache", "key"], nodeSelector={"kubernetes.io/hostname": "bench"})["spec"]
    template["volumes"] = [{"name": "cache", "emptyDir": {"medium": "Memory"}}, {"name": "key", "secret": {"secretName": "key"}}]
    spec = {"replicas": int(os.environ["PODS"]), "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"app": "row"}},
            "template": {"metadata": {"labels": {"app": "row"}}, "spec": template}, "volumeClaimTemplates": [claim("data")]}
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "row"}, "spec": spec}

# One client's share of the claims. Each ten are followed by their pod, without which they are not bound.
def many(client, clients):
    there = {"nodeSelector": {"hollow": "yes"}, "tolerations": [{"operator": "Exists"}]}
    for first in range(10 * client, int(os.environ["CLAIMS"]), 10 * clients):
        names = ["many-%d" % n for n in range(first, first + 10)]
        yield from map(claim, names)
        yield pod(names[0], names, **there)

objects = {
    "without": lambda: [pod("without", [])],
    "with": lambda: [claim("data"), pod("with", ["data"])],
    "hollow": lambda: [hollow()],
    "many": lambda: many(*map(int, sys.argv[2:])),
    "row": lambda: [{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"key": "secret"}}, row()],
}
print("\n---\n".join(map(json.dumps, objects[sys.argv[1]]())))
END
}

a_pod_with_a_claim() {
    local begin kind without="" with=""
    for kind in without with; do manifest "$kind" >"$work/$kind.yaml"; done
    for n in $(seq 8); do
        for kind in without with; do
            begin=$(millis)
            host "$bin" create -f "$work/$kind.yaml" >/dev/null
            host "$bin" wait pod "$kind" --for 'jsonpath={.status.phase}=Running' --timeout 20s >/dev/null
            # The first run warms caches and is not counted.
            [ "$n" -eq 1 ] || declare "$kind=${!kind} $(($(millis) - begin))"
            host "$bin" delete -f "$work/$kind.yaml" --grace-period 0 >/dev/null
            settled
        done
    done
    row "a pod, create to Running, ms" "$(tr ' ' '\n' <<<"$without" | grep . | median) of$without"
    row "the same with a new claim, ms" "$(tr ' ' '\n' <<<"$with" | grep . | median) of$with"
}

a_thousand_claims() {
    local begin before watch watcher name phase n creators=()
    local -A seen=()
    for n in $(seq 0 $((clients - 1))); do manifest many "$n" "$clients" >"$work/many-$n.yaml"; done
    sleep "$rest"
    before=$(resident)
    manifest hollow >"$work/hollow.yaml"
    host "$bin" create -f "$work/hollow.yaml" >/dev/null
    exec {watch}< <(exec nsenter --net="/run/netns/$ns" -- "$bin" get pvc -w --no-headers 2>/dev/null)
    watcher=$!
    begin=$(millis)
    for n in $(seq 0 $((clients - 1))); do
        host "$bin" create -f "$work/many-$n.yaml" >/dev/null &
        creators+=($!)
    done
    while [ "${#seen[@]}" -lt "$CLAIMS" ] && read -r -t 60 -u "$watch" name phase _; do
        [ "$phase" != Bound ] || seen[$name]=1
    done
    row "${#seen[@]} claims from $clients clients at once: all bound, ms" "$(($(millis) - begin))"
    for n in "${creators[@]}"; do wait "$n"; done
    kill "$watcher" 2>/dev/null || true
    exec {watch}<&-
    sleep "$rest"
    row "idle memory before and after, MiB" "$before $(resident)"
}

# For each pod, the time when the log first says that its volumes are known.
recognised() { awk '/volumes are up to date/ && match($0, /row-[0-9]+/) && !seen[substr($0, RSTART, RLENGTH)]++ {print $1}' "$work/log"; }

the_next_start() {
    local begin known=0 last
    manifest row >"$work/row.yaml"
    host "$bin" create -f "$work/row.yaml" >/dev/null
    host "$bin" rollout status statefulset/row --timeout 900s >/dev/null
    mounts >"$work/before"
    stop
    : >"$work/log"
    begin=$(millis)
    SKIFF_LOG=info,skiff_kubelet::pod=debug server --max-pods 250
    while [ "$known" -lt "$PODS" ] && [ $(($(millis) - begin)) -lt 60000 ]; do
        sleep 1
        known=$(recognised | wc -l)
    done
    last=$(recognised | tail -n 1)
    row "restart until the server has recovered the volumes of $known pods, ms" "$(($(date -d "$last" +%s%3N) - begin))"
    mounts >"$work/after"
    row "volume mounts, and how many changed" "$(grep -c . "$work/before") $(diff "$work/before" "$work/after" | grep -c '^[<>]')"
}

server --max-pods 250
started
python3 deploy/demo/image.py "$work/images" >/dev/null
image import "$work/images/demo-web-1.tar" >/dev/null
a_pod_with_a_claim
a_thousand_claims
the_next_start
stop; clean
