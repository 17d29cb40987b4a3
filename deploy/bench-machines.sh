#!/usr/bin/env bash
# Measures a cluster of several machines, as far as network namespaces are machines: three servers and two agents of the
# lab, with the release build. ./dev bench machines [start|join|idle|stream|replace|all]
# What the loss of a machine costs, the tests measure: see e2e/tests/machines/faults.rs.
set -euo pipefail
cd "$(dirname "$0")/.."

bin=$(readlink -m "${SKIFF_BIN:-${CARGO_TARGET_DIR:-target}/release/skiff}")
what=${1:-all}
[ -n "${SKIFF_BIN:-}" ] || cargo build --release -p skiff
work=$(mktemp -d) name=sb$$ net=198.19.123
hosts=$work/.dev/lab/hosts
# The namespaces that `by_hand` makes.
bare=(bare host1 host2 pod1 pod2)
export KUBECONFIG=$work/.dev/lab/kubeconfig

# In a copy, so that a lab of this folder's user stays as it is.
cp -a deploy "$work/deploy"
lab() { SKIFF=$bin SKIFF_LAB_NAME=$name SKIFF_LAB_NETWORK=$net "$work/deploy/lab/netns.sh" "$@"; }
finish() {
    # shellcheck disable=SC2046 # several
    kill $(jobs -p) 2>/dev/null || true
    lab down >/dev/null || true
    for space in "${bare[@]}"; do ip netns del "$name-$space" 2>/dev/null || true; done
    rm -rf "$work"
}
trap finish EXIT
trap 'exit 1' INT TERM

millis() { date +%s%3N; }
median() { tr ' ' '\n' | grep . | sort -n | awk '{v[NR]=$1} END {print v[int((NR+1)/2)]}'; }
row() { printf '%-62s %s\n' "$1" "$2"; }

begin=$(millis)
lab up 3 2 >/dev/null
up=$(($(millis) - begin))
row "three servers and two agents up, with the demo, ms" "$up"

# From the start of the process to a Ready node, and from the Node that has a range of addresses and says where it is to
# the others' routes there.
bench_join() {
    local times="" routes="" n host begun told host_names watchers=() ranges
    host_names=$(ls "$hosts")
    # Not by a function: in the background that is a shell of its own, and a signal would end only that.
    for host in $host_names; do
        nsenter --net="/run/netns/$name-$host" ip -tshort -o monitor route >"$work/routes-$host" &
        watchers+=($!)
    done
    "$bin" get nodes -w --no-headers -o 'custom-columns=N:.metadata.name,R:.spec.podCIDR,A:.status.addresses[0].address' 2>/dev/null \
        > >(while read -r host ranges; do echo "$host $ranges ${EPOCHREALTIME/./}"; done >"$work/ranges") &
    watchers+=($!)
    for n in 3 4 5 6 7; do
        lab grow agents "$n"
        # Its pid is written right after its start.
        begun=$(stat -c %.3Y "$hosts/agent-$n/pid" | tr -d .)
        until [[ $("$bin" get node "agent-$n" --no-headers 2>/dev/null) == *" Ready "* ]]; do sleep 0.01; done
        times="$times $(($(millis) - begun))"
        told=$(awk -v h="agent-$n" '$1 == h && $2 != "<none>" && $3 != "<none>" { print $2, $4; exit }' "$work/ranges")
        for host in $host_names; do
            # It may come after the node is Ready.
            for _ in $(seq 50); do
                grep -qF "${told% *}" "$work/routes-$host" && break
                sleep 0.1
            done
            routes="$routes $(python3 - "$work/routes-$host" $told <<'PY'
import datetime, re, sys
path, pods, told = sys.argv[1:]
for line in open(path):
    found = re.match(r"\[([^]]+)\]\s*(.*)", line)
    if found and found[2].startswith(pods):
        at = datetime.datetime.fromisoformat(found[1]).timestamp()
        print(max(0, round(at * 1000 - int(told) / 1000)))
        break
else:
    print(9999)
PY
)"
        done
    done
    kill "${watchers[@]}" 2>/dev/null || true
    row "skiff agent to node Ready, joining included, ms" "$(median <<<"$times") of$times"
    row "routes to a new node on all other nodes, ms" "$(tr ' ' '\n' <<<"$routes" | sort -n | tail -n 1) of $(wc -w <<<"$routes")"
    for n in 3 4 5 6 7; do lab remove agents "agent-$n" >/dev/null; done
}

pods() { # COUNT LINE-OF-THEIR-SPEC
    cat <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: ten}
spec:
  replicas: $1
  selector: {matchLabels: {app: ten}}
  template:
    metadata: {labels: {app: ten}}
    spec:
      terminationGracePeriodSeconds: 0
      $2
      containers: [{name: c, image: 'skiff.local/demo-web:1', command: [sleep, '10000']}]
YAML
}

ticks() { awk '{print $14+$15}' "/proc/$1/stat"; }

bench_idle() { # SECONDS
    local host pid seconds=${1:-60}
    local -A before=()
    "$bin" -n demo delete deployments --all >/dev/null
    pods 10 "nodeSelector: {kubernetes.io/hostname: agent-1}" >"$work/pods.yaml"
    "$bin" apply -f "$work/pods.yaml" >/dev/null
    "$bin" rollout status deployment/ten --timeout 60s >/dev/null
    sleep 90
    for host in $(ls "$hosts"); do before[$host]=$(ticks "$(cat "$hosts/$host/pid")"); done
    sleep "$seconds"
    for host in $(ls "$hosts"); do
        pid=$(cat "$hosts/$host/pid")
        row "$host$([ "$host" != agent-1 ] || echo ", with ten pods"): MiB resident, % of a core" "$(awk '/^VmRSS/ {printf "%.1f", $2/1024}' "/proc/$pid/status") $(awk -v t=$(($(ticks "$pid") - before[$host])) -v s="$seconds" 'BEGIN {printf "%.2f", t/s}')"
    done
    "$bin" delete deployment ten >/dev/null
}

# One stream of TCP for five seconds, in Gbit a second. Both ends are this machine's programs in a host's or a pod's network.
stream() { # SENDER'S-NETWORK RECEIVER'S-NETWORK ADDRESS
    nsenter --net="$2" python3 -c '
import socket, time
with socket.create_server(("", 5201)) as server:
    peer, _ = server.accept()
    buffer, got, begin = bytearray(1 << 20), 0, time.monotonic()
    while count := peer.recv_into(buffer):
        got += count
    print(f"{got * 8 / (time.monotonic() - begin) / 1e9:.2f}")' &
    sleep 0.5
    nsenter --net="$1" python3 -c '
import socket, sys, time
peer, data, end = socket.create_connection((sys.argv[1], 5201)), bytes(1 << 20), time.monotonic() + 5
while time.monotonic() < end:
    peer.sendall(data)' "$3"
    wait $!
}

# The same way without skiff: two hosts on a switch, each with a tunnel, a bridge and a pod, and no rules.
by_hand() {
    local n host pod other
    for n in "${bare[@]}"; do ip netns add "$name-$n"; done
    ip -n "$name-bare" link add br0 up type bridge
    for n in 1 2; do
        host=$name-host$n pod=$name-pod$n other=$((3 - n))
        ip -n "$host" link add eth0 type veth peer name "p$n" netns "$name-bare"
        ip -n "$name-bare" link set "p$n" master br0 up
        ip -n "$host" -batch - <<END
addr add $net.$n/24 dev eth0
link set eth0 up
link add tunnel up type vxlan id 1 dstport 8472 dev eth0 remote $net.$other
addr add 198.19.125.$n/24 dev tunnel
route add 198.19.$((125 + other)).0/24 via 198.19.125.$other
link add br0 up type bridge
addr add 198.19.$((125 + n)).1/24 dev br0
link add pod mtu 1450 master br0 up type veth peer name eth0 mtu 1450 netns $pod
END
        ip netns exec "$host" sysctl -qw net.ipv4.ip_forward=1
        ip -n "$pod" addr add "198.19.$((125 + n)).2/24" dev eth0
        ip -n "$pod" link set eth0 up
        ip -n "$pod" route add default via "198.19.$((125 + n)).1"
    done
}

bench_stream() {
    local host found plain="" tunnel="" without="" at=0
    local -a space=() address=()
    for host in server-1 server-2; do
        pods 1 "nodeSelector: {kubernetes.io/hostname: $host}" | sed "s/ten/on-$host/" >"$work/pods.yaml"
        "$bin" apply -f "$work/pods.yaml" >/dev/null
        "$bin" rollout status "deployment/on-$host" --timeout 60s >/dev/null
        address[at]=$("$bin" get pods -l "app=on-$host" -o 'jsonpath={.items[0].status.podIP}')
        for found in "$hosts/$host"/run/netns/*; do
            [[ $(nsenter --net="$found" ip -o addr 2>/dev/null) != *" ${address[at]}/"* ]] || space[at]=$found
        done
        at=$((at + 1))
    done
    by_hand
    for _ in 1 2 3 4 5; do
        without="$without $(stream "/run/netns/$name-pod1" "/run/netns/$name-pod2" 198.19.127.2)"
        plain="$plain $(stream "/run/netns/$name-server-1" "/run/netns/$name-server-2" "$net.2")"
        tunnel="$tunnel $(stream "${space[0]}" "${space[1]}" "${address[1]}")"
    done
    row "one TCP stream between two hosts, Gbit/s" "$(median <<<"$plain") of$plain"
    row "the same between pods on them (VXLAN)" "$(median <<<"$tunnel") of$tunnel"
    row "the same path configured manually, without skiff" "$(median <<<"$without") of$without"
    "$bin" delete deployment on-server-1 on-server-2 >/dev/null
}

# From the taint of a node that is silent to its pods' successors, without the time that they tolerate it.
bench_replace() {
    local tolerated=3 lost at times="" taints='jsonpath={.spec.taints[*].effect}' running
    running=(get pods -l app=ten --field-selector status.phase=Running -o 'jsonpath={.items[*].spec.nodeName}')
    pods 10 "tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: $tolerated}]" >"$work/pods.yaml"
    for _ in 1 2 3; do
        "$bin" apply -f "$work/pods.yaml" >/dev/null
        "$bin" rollout status deployment/ten --timeout 60s >/dev/null
        lost=$("$bin" "${running[@]}" | tr ' ' '\n' | grep -m 1 agent)
        lab kill "$lost"
        until [[ $("$bin" get node "$lost" -o "$taints") == *NoExecute* ]]; do sleep 0.01; done
        at=$(millis)
        until [ "$("$bin" "${running[@]}" | tr ' ' '\n' | grep -cv "^$lost\$")" -ge 10 ]; do sleep 0.01; done
        times="$times $(($(millis) - at - tolerated * 1000))"
        lab start "$lost"
        "$bin" delete deployment ten >/dev/null
        until [[ $("$bin" get node "$lost" --no-headers) == *" Ready "* ]]; do sleep 0.1; done
    done
    row "pods of a dead node replaced, ms after their toleration expires" "$(median <<<"$times") of$times"
}

case "$what" in
    start) ;;
    join) bench_join ;;
    idle) bench_idle "${2:-}" ;;
    stream) bench_stream ;;
    replace) bench_replace ;;
    all) bench_join; bench_stream; bench_replace; bench_idle ;;
    *) echo "bench: unknown benchmark $what; choose one of start, join, idle, stream, replace, all" >&2; exit 2 ;;
esac
