#!/usr/bin/env bash
# The lab of network namespaces: a `skiff cluster` with the demo, and a link by which this machine reaches the nodes.
# `./dev lab netns up 3 2` calls it. $SKIFF is the binary that the nodes run.
set -euo pipefail
cd "$(dirname "$0")/../.."

state=$PWD/.dev/lab
# RFC 2544 reserves 198.18.0.0/15 for tests.
net=$(cat "$state/network" 2>/dev/null || echo "${SKIFF_LAB_NETWORK:-198.19.78}")
# The link on this machine, and the prefix of the hosts' network namespaces.
lab=$(cat "$state/name" 2>/dev/null || echo "${SKIFF_LAB_NAME:-skiff-lab}")
skiff=${SKIFF:?set it to the path of the skiff binary}

fail() { printf 'lab: %s\n' "$*" >&2; exit 1; }

# An earlier release can run the nodes, but has no `cluster` command.
for launcher in "$skiff" "${CARGO_TARGET_DIR:-$PWD/target}"/{debug,release}/skiff ""; do
    [ -n "$launcher" ] || fail "$skiff has no cluster command; build this checkout first"
    ! "$launcher" help cluster >/dev/null 2>&1 || break
done

cluster() { XDG_STATE_HOME=$state XDG_CONFIG_HOME=/etc "$launcher" cluster "$@"; }
quietly() { cluster "$@" >/dev/null; }
client() { KUBECONFIG=$state/kubeconfig "$skiff" "$@"; }
names() { ls "$state/hosts/" 2>/dev/null || true; }
known() { [ -d "$state/hosts/$1" ] || fail "unknown host $1; the hosts are: $(names | xargs)"; }

# After a reboot, another checkout's lab may have taken the names. The marker in /run is then gone too.
marker() { echo "/run/skiff-lab-$lab-$(printf %s "$state" | cksum | cut -d' ' -f1)"; }
forget() { [ ! -e "$(marker)" ] || ip netns del "$lab-$1" 2>/dev/null || true; }

# Gives a host's network namespace its name. The autoscaler runs inside a node and cannot, so `status` and `shell` catch up.
name() { # HOST
    local pid
    [ -e "$(marker)" ] || return 0
    pid=$(cluster nodes | awk -v host="$1" '$1 == host { print $4 }')
    [ ! -e "/proc/$pid/ns/net" ] || [ "/proc/$pid/ns/net" -ef "/run/netns/$lab-$1" ] || { forget "$1"; ip netns attach "$lab-$1" "$pid"; }
}

start() { # HOST
    quietly start --node "$1" --node-binary "$skiff" --timeout 0s
    name "$1"
}

grow() { # AGENTS
    local n=0
    # `up` and the autoscaler may both add the first ones.
    exec 9>>"$state/growing"
    flock 9
    while [ "$(names | grep -c ^agent-)" -lt "$1" ]; do
        n=$((n + 1))
        [ ! -d "$state/hosts/agent-$n" ] || continue
        mkdir -p "$state/hosts/agent-$n/data"
        cp -r "$state/images" "$state/hosts/agent-$n/data/images"
        start "agent-$n"
    done
}

up() {
    local servers=${1:-1} agents=${2:-2} flags=()
    shift $(($# < 2 ? $# : 2))
    while [ $# -gt 0 ]; do
        case $1 in
            --autoscale)
                { [ "${2:-0}" -ge "$agents" ] && [ "${2:-0}" -gt 0 ] && [ "$2" -le 50 ]; } ||
                    fail "--autoscale MAX: the maximum number of agents must be $agents to 50, not ${2:-none}"
                flags+=(--server-arg={--node-group="$agents:$2:agents",--node-group-command="/host$(pwd -P)/.dev/lab/nodes"})
                flags+=(--server-arg=--scale-down-{unneeded-time,delay-after-add}"=20s")
                shift 2
                ;;
            --dual-stack) flags+=("$1"); shift ;;
            *) fail "unknown flag for up: $1" ;;
        esac
    done
    [ ! -e "$state" ] || fail "a lab already exists; remove it with: ./dev lab netns down"
    [ -z "$(ip -4 route show root "$net.0/24")" ] ||
        fail "this machine already uses $net.0/24; choose another network with SKIFF_LAB_NETWORK=198.19.79"
    if ip link show "$lab" >/dev/null 2>&1 || [ -e "/run/netns/$lab-server-1" ]; then
        fail "an interface or network namespace of another lab named $lab exists; choose another name with SKIFF_LAB_NAME"
    fi
    mkdir -p "$state"
    echo "$lab" >"$state/name"
    echo "$net" >"$state/network"
    ln -s skiff/clusters/default/nodes "$state/hosts"
    printf '#!/bin/bash\nSKIFF=%q exec %q "$@"\n' /run/bin/skiff "/host$(pwd -P)/deploy/lab/netns.sh" | install /dev/stdin "$state/nodes"
    python3 deploy/demo/image.py "$state/images" >/dev/null
    quietly create --servers "$servers" --agents "$agents" --network "$net.0/24" --host-link "$lab" --no-context --no-image-cache \
        --node-binary "$skiff" --agent-arg=--node-label=skiff.io/node-group=agents "${flags[@]}" || { down; exit 1; }
    touch "$(marker)"
    sed -E "s|https://127.0.0.1:[0-9]+|$(seq -s, -f "https://$net.%g:6443" "$servers")|" \
        "$state/hosts/server-1/root/etc/skiff/skiff.yaml" >"$state/kubeconfig"
    for host in $(names); do quietly shell "$host" skiff image import .dev/lab/images/*.tar; done
    # On a busy machine, a write can time out while the new servers elect a leader.
    local deadline=$((SECONDS + 60))
    until client apply -f deploy/demo/demo.yaml >/dev/null; do
        [ "$SECONDS" -lt "$deadline" ] || fail "cannot create the demo"
        sleep 1
    done
    client -n demo rollout status deployment/web --timeout 60s >/dev/null
    status
    echo
    echo "demo: curl http://$net.1:30080/     shell on a host: ./dev lab netns shell agent-1     clean up: ./dev lab netns down"
}

# The running server whose controllers became active last.
leader() {
    [ -d "$state/hosts/server-2" ] || return 0
    for host in $(cluster nodes | awk '/^server-/ && $4 != "-" { print $1 }'); do
        grep -E 'are (now active|on standby) on this server' "$state/hosts/$host/log" | tail -n 1 | sed "s/\$/ $host/"
    done | grep 'are now active' | sort | tail -n 1 | sed 's/.* //'
}

status() {
    local nodes pods leads host address pid drops process branch stem
    local shown='{range .items[*]}{.spec.nodeName} {.metadata.namespace}/{.metadata.name} {.status.phase} {.status.podIP}{"\n"}{end}'
    [ -d "$state/hosts" ] || fail "no lab exists; create one with: ./dev lab netns up 3 2"
    leads=$(leader || true)
    nodes=$(client get nodes --no-headers 2>/dev/null || true)
    pods=$(client get pods -A -o "jsonpath=$shown" 2>/dev/null || true)
    echo "$net.0/24"
    cluster nodes | sed 1d | sort | while read -r host address _ pid drops; do
        name "$host"
        branch=├── stem="│  " process=running
        [ "$host" != "$(names | tail -n 1)" ] || branch=└── stem="   "
        [ "$pid" != - ] || process=down
        [ "$host" != "$leads" ] || process+=", leader"
        printf '%s %-9s %-14s %-9s %s\n' "$branch" "$host" "$address" \
            "$(awk -v h="$host" '$1 == h { print $2 }' <<<"$nodes" | grep . || echo -)" "skiff is $process${drops:+, drops packets from $drops}"
        awk -v h="$host" -v s="$stem" '$1 == h { printf "%s     %s %s %s\n", s, $2, $3, $4 }' <<<"$pods"
    done
}

# In a lab of an earlier release, the nodes share this machine's processes and mounts.
down_earlier() {
    local dir pid owner
    rm -f "$state/nodes"
    for dir in "$state"/hosts/*; do
        pid=$(cat "$dir/pid" 2>/dev/null) || pid=none
        while grep -qsaF "$dir/data" "/proc/$pid/cmdline" && kill -9 "$pid"; do sleep 0.2; done
        unshare --net "$skiff" cleanup --data --data-dir "$dir/data" --run-dir "$dir/run" --log-dir "$dir/pods" \
            --node-name "${dir##*/}" --write-kubeconfig "$dir/kubeconfig" >/dev/null
    done
    owner=$(cat "/sys/class/net/$lab/ifalias" 2>/dev/null) || true
    if [ -e "/run/netns/$lab-link" ] && [[ $state == "$owner"* ]]; then
        for dir in $(names) link; do ip netns del "$lab-$dir" || true; done
    fi
}

down() {
    local space
    [ -e "$state" ] || return 0
    if [ -L "$state/hosts" ]; then quietly delete; elif [ -d "$state/hosts" ]; then down_earlier; fi
    for space in "/run/netns/$lab"-{server,agent}-*; do forget "${space#"/run/netns/$lab-"}"; done
    rm -rf --one-file-system "$state" "$(marker)"
}

verb=${1:-status}
[ $# -eq 0 ] || shift
case $verb in
    up | status | down) "$verb" "$@" ;;
    partition) quietly partition "${1:?HOST OTHER}" "${2:?HOST OTHER}" ;;
    deafen) quietly partition --one-way "${1:?HOST}" "${2:?OTHER}" ;;
    heal) quietly heal --network-only ;;
    kill) quietly kill --signal KILL "${1:?HOST}" ;;
    stop) cluster nodes | grep -E "^${1:?HOST} .* (Off|Exited) " >/dev/null || quietly kill --signal TERM "$1" ;;
    pause) quietly kill --signal STOP "${1:?HOST}" ;;
    resume) quietly kill --signal CONT "${1:?HOST}" ;;
    start) known "${1:?HOST}"; start "$1" ;;
    reboot)
        [ $# -gt 0 ] || fail "usage: reboot HOST..."
        for host in "$@"; do known "$host"; done
        for host in "$@"; do quietly kill "$host"; done
        for host in "$@"; do start "$host"; done
        ;;
    shell)
        known "${1:?HOST}"
        name "$1"
        host=$1; shift
        KUBECONFIG=$state/kubeconfig nsenter --net="/run/netns/$lab-$host" -- "${@:-${SHELL:-/bin/sh}}"
        ;;
    # What the cluster autoscaler calls: VERB GROUP and a size or a node.
    grow) grow "${2:?SIZE}" ;;
    remove) quietly delete --node "${2:?HOST}"; forget "$2" ;;
    template) client get node server-1 -o json ;;
    *)
        fail "unknown command: $verb
up [SERVERS AGENTS]   create a cluster of hosts on one network and deploy the demo
   --autoscale MAX    scale up to MAX agents when pods are unschedulable
   --dual-stack       give pods, nodes and Services IPv4 and IPv6 addresses
status                show the hosts, their state and their pods
partition A B         drop all packets between A and B
heal                  remove all partitions
deafen A B            drop packets from B to A
kill HOST             send SIGKILL to skiff on HOST
start HOST            start skiff on HOST
stop HOST             stop skiff on HOST gracefully
pause HOST            send SIGSTOP to skiff on HOST
resume HOST           send SIGCONT to skiff on HOST
reboot HOST...        simulate a power loss on these hosts, then boot them
shell HOST [COMMAND]  run a shell or a command on HOST
down                  remove the lab and all its data"
        ;;
esac
