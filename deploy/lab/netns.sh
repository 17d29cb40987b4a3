#!/usr/bin/env bash
# A lab on one machine: every host is a network namespace with its own address, containerd, rules and folders, all on
# one link. `./dev lab netns up 3 2` calls it; $SKIFF is the binary. Nothing outside the hosts is touched but one
# link, by which this machine reaches them.
#
#   this machine .254 ── skiff-lab ──┬── server-1 .1
#                                    ├── server-2 .2
#                                    ├── agent-1  .11
#                                    └── agent-2  .12
set -euo pipefail
cd "$(dirname "$0")/../.."

state=$PWD/.dev/lab
# Of 198.18.0.0/15, which RFC 2544 sets aside for tests of network devices. A lab that is there has its own.
net=$(cat "$state/network" 2>/dev/null || echo "${SKIFF_LAB_NETWORK:-198.19.78}")
# The same in IPv6, of fd00::/8, which RFC 4193 leaves to everybody.
net6=fd98:${net//./:}:
skiff=${SKIFF:?set it to the path of the skiff binary}
# Of the link to this machine, and the beginning of the hosts' network namespaces.
lab=$(cat "$state/name" 2>/dev/null || echo "${SKIFF_LAB_NAME:-skiff-lab}")
switch=$lab-link

fail() { printf 'lab: %s\n' "$*" >&2; exit 1; }
names() { ls "$state/hosts" 2>/dev/null || true; }
address() { cat "$state/hosts/$1/address"; }
# By which a node is known: of both families where the cluster has both.
addresses() {
    local own
    own=$(address "$1")
    [ ! -e "$state/dual-stack" ] || own+=,$net6:${own##*.}
    echo "$own"
}
known() { [ -d "$state/hosts/$1" ] || fail "unknown host $1; the hosts are: $(names | xargs)"; }
# Only the network differs: control groups would vanish with another /sys.
on() { local host=$1; shift; nsenter --net="/run/netns/$lab-$host" -- "$@"; }
# Through the first server that answers.
client() { KUBECONFIG=$state/kubeconfig "$skiff" "$@"; }
servers() { names | grep ^server-; }
urls() { for host in $(servers); do printf 'https://%s:6443\n' "$(address "$host")"; done | paste -sd,; }

folders() { # HOST: the flags by which hosts of one machine differ
    local dir=$state/hosts/$1
    echo "--data-dir $dir/data --run-dir $dir/run --log-dir $dir/pods --node-name $1"
}

pid_of() {
    local pid
    pid=$(cat "$state/hosts/$1/pid" 2>/dev/null) || return 1
    # A pid may have been given to another program meanwhile.
    { tr '\0' ' ' <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qF "$state/hosts/$1/data" && echo "$pid"
}

# Prints the state directory that the link is labelled with. Earlier releases set no label.
link_owner() { ip -o link show "$lab" 2>/dev/null | sed -n 's/.*\\ *alias //p'; }

# After a reboot the lab's network is gone, and another checkout's lab may have taken its names.
owns_network() {
    local owner
    owner=$(link_owner) || true
    [ -e "/run/netns/$switch" ] && { [ -z "$owner" ] || [ "$owner" = "${state:0:255}" ]; }
}

make_link() {
    ip netns add "$switch"
    ip -n "$switch" link add br0 type bridge
    ip -n "$switch" link set br0 up
    ip link add "$lab" type veth peer name machine netns "$switch"
    ip -n "$switch" link set machine master br0 up
    ip addr add "$net.254/24" dev "$lab"
    ip addr add "$net6:254/64" dev "$lab" nodad
    ip link set "$lab" alias "${state:0:255}" up
}

make_host() { # HOST LAST_NUMBER
    local dir=$state/hosts/$1 space=$lab-$1 mac
    mkdir -p "$dir"
    echo "$net.$2" >"$dir/address"
    ip netns add "$space"
    # The same after a reboot: others remember it for half a minute.
    # shellcheck disable=SC2086 # four numbers
    mac=$(printf '02:42:%02x:%02x:%02x:%02x' ${net//./ } "$2")
    ip -n "$space" link add eth0 address "$mac" type veth peer name "$1" netns "$switch"
    ip -n "$switch" link set "$1" master br0 up
    ip -n "$space" addr add "$net.$2/24" dev eth0
    ip -n "$space" link set lo up
    ip -n "$space" link set eth0 up
    ip -n "$space" addr add "$net6:$2/64" dev eth0 nodad
    ip -n "$space" route add default via "$net.254"
    ip -n "$space" route add default via "$net6:254"
}

start() {
    local dir=$state/hosts/$1 role pid boot=()
    known "$1"
    pid_of "$1" >/dev/null && fail "$1 is already running"
    case $1 in
        server-*)
            role="server --write-kubeconfig $dir/kubeconfig --node-ip $(addresses "$1")"
            role+=" $(cat "$state/dual-stack" 2>/dev/null || true)"
            # Whoever leads has the cluster autoscaler: see `up --autoscale`.
            role+=" $(cat "$state/autoscale" 2>/dev/null || true)"
            # Only the first start of a further one needs a token.
            [ "$1" = server-1 ] || [ -e "$dir/data/store/server.json" ] ||
                role+=" --server $(urls) --token $(client token create --role server --ttl 1h)"
            ;;
        *)
            role="agent --server $(urls) --node-ip $(addresses "$1") --node-label skiff.io/node-group=agents"
            [ -e "$dir/data/agent/settings.json" ] || role+=" --token $(client token create --ttl 1h)"
            ;;
    esac
    # The hosts share a developer's disk, which is often nearly full.
    role+=" --eviction-hard nodefs.available<16Mi"
    if [ -e "$dir/boot-id" ]; then
        # After a reboot the kernel has another boot id, for this host alone: its mounts are its own, too.
        # shellcheck disable=SC2016 # for the inner shell
        boot=(unshare --mount --propagation unchanged -- sh -c
            'mount --make-private /proc && mount --bind "$1" /proc/sys/kernel/random/boot_id && shift && exec "$@"' sh "$dir/boot-id")
        # Containers that went on since then are found where they were mounted.
        ! pid=$(pgrep -of "^[^ ]*containerd[^ ]* .*$dir/") || boot=(nsenter "--mount=/proc/$pid/ns/mnt" --)
    fi
    # shellcheck disable=SC2046,SC2086 # flags, without spaces in them
    setsid nsenter --net="/run/netns/$lab-$1" -- "${boot[@]}" "$skiff" $role $(folders "$1") >>"$dir/log" 2>&1 </dev/null &
    echo $! >"$dir/pid"
}

# Every process that names the host's folder, and what it has started: skiff, containerd, shims, containers.
processes() {
    local found=() more pid
    # The folder's name is not on grep's own command line.
    for pid in $(grep -laFf <(echo "$state/hosts/$1/") /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3); do
        # An editor or a pager may name the directory too, but it runs outside the host's network.
        [ "$pid" = $$ ] || [ "$pid" = "$BASHPID" ] || [ ! "/proc/$pid/ns/net" -ef "/run/netns/$lab-$1" ] || found+=("$pid")
    done
    more=("${found[@]}")
    while [ "${#more[@]}" -gt 0 ]; do
        read -ra more <<<"$(for pid in "${more[@]}"; do cat "/proc/$pid/task/"*/children 2>/dev/null; done | xargs)"
        found+=("${more[@]}")
    done
    [ "${#found[@]}" -eq 0 ] || printf '%s\n' "${found[@]}" | sort -un
}

# What is on the disk stays.
lose_power() { # HOST
    local dir=$state/hosts/$1 pid mount last
    for _ in $(seq 100); do
        pid=$(processes "$1")
        [ -n "$pid" ] || break
        # shellcheck disable=SC2086 # several
        kill -9 $pid 2>/dev/null || true
        sleep 0.05
    done
    awk -v at="$dir/" 'index($2, at) == 1 { print $2 }' /proc/mounts | tac | while read -r mount; do
        umount -l "$mount" 2>/dev/null || true
    done
    rm -rf "$dir/run"
    ip netns del "$lab-$1"
    # The kernel takes the link away a moment later.
    ip -n "$switch" link del "$1" 2>/dev/null || true
    last=$(address "$1")
    make_host "$1" "${last##*.}"
    cat /proc/sys/kernel/random/uuid >"$dir/boot-id"
}

wait_ready() { # HOST
    local begin=$SECONDS
    until client get nodes --no-headers 2>/dev/null | grep -qE "^$1 +Ready "; do
        pid_of "$1" >/dev/null || { tail -n 15 "$state/hosts/$1/log" >&2; fail "$1 exited; see $state/hosts/$1/log"; }
        [ $((SECONDS - begin)) -lt 60 ] || fail "$1 is not Ready after a minute; see $state/hosts/$1/log"
        sleep 0.05
    done
}

images() { # HOST
    local dir=$state/hosts/$1
    on "$1" "$skiff" image --containerd-address "$dir/run/containerd/containerd.sock" --data-dir "$dir/data" \
        --run-dir "$dir/run" import "$state"/images/*.tar >/dev/null
}

# The agents are a group of nodes: the autoscaler in the servers calls a file that calls this script.
autoscale() { # LEAST MOST
    cat >"$state/nodes" <<EOF
#!/bin/sh
SKIFF='$skiff' SKIFF_LAB_NAME='$lab' exec '$PWD/deploy/lab/netns.sh' "\$@"
EOF
    chmod +x "$state/nodes"
    echo "--node-group $1:$2:agents --node-group-command $state/nodes" \
        "--scale-down-unneeded-time 20s --scale-down-delay-after-add 20s" >"$state/autoscale"
}

grow() { # SIZE: so many agents there shall be
    local n=0 host
    # `up` and the autoscaler may both want the first ones.
    exec 9>>"$state/growing"
    flock 9
    while [ "$(names | grep -c ^agent-)" -lt "$1" ]; do
        n=$((n + 1))
        host=agent-$n
        [ ! -d "$state/hosts/$host" ] || continue
        make_host "$host" $((10 + n))
        # Taken in before the first pod.
        mkdir -p "$state/hosts/$host/data"
        cp -r "$state/images" "$state/hosts/$host/data/images"
        start "$host" 9>&-
    done
    exec 9>&-
}

up() {
    local servers=${1:-1} agents=${2:-2} host
    case $servers in 1 | 3 | 5) ;; *) fail "the number of servers must be 1, 3 or 5, not $servers: an even number tolerates no more failures" ;; esac
    [ "$agents" -ge 0 ] && [ "$agents" -le 50 ] || fail "the number of agents must be 0 to 50, not $agents"
    [ ! -e "$state" ] || fail "a lab already exists; remove it with: ./dev lab netns down"
    [ -z "$(ip -4 route show root "$net.0/24")" ] ||
        fail "this machine already uses $net.0/24; choose another network with SKIFF_LAB_NETWORK=198.19.79"
    if ip link show "$lab" >/dev/null 2>&1 || [ -e "/run/netns/$switch" ]; then
        fail "an interface or network namespace of another lab named $lab exists; choose another name with SKIFF_LAB_NAME"
    fi
    mkdir -p "$state/hosts"
    echo "$lab" >"$state/name"
    echo "$net" >"$state/network"
    while [ $# -gt 2 ]; do
        case $3 in
            --autoscale)
                [ "${4:-0}" -ge "$agents" ] && [ "$4" -gt 0 ] && [ "$4" -le 50 ] ||
                    fail "--autoscale MAX: the maximum number of agents must be $agents to 50, not ${4:-none}"
                autoscale "$agents" "$4"
                set -- "$1" "$2" "${@:5}"
                ;;
            --dual-stack)
                echo "--cluster-cidr 10.42.0.0/16,fd00:42::/56" >"$state/dual-stack"
                set -- "$1" "$2" "${@:4}"
                ;;
            *) fail "unknown flag for up: $3" ;;
        esac
    done
    python3 deploy/demo/image.py "$state/images" >/dev/null
    make_link
    make_host server-1 1
    start server-1
    until [ -e "$state/hosts/server-1/kubeconfig" ]; do sleep 0.05; done
    sed "s|https://127.0.0.1:6443|$(for n in $(seq "$servers"); do echo "https://$net.$n:6443"; done | paste -sd,)|" \
        "$state/hosts/server-1/kubeconfig" >"$state/kubeconfig"
    wait_ready server-1
    for n in $(seq 2 "$servers"); do
        make_host "server-$n" "$n"
        start "server-$n"
    done
    grow "$agents"
    for host in $(names); do
        wait_ready "$host"
        images "$host"
    done
    client apply -f deploy/demo/demo.yaml >/dev/null
    client -n demo rollout status deployment/web --timeout 60s >/dev/null
    status
    echo
    echo "demo: curl http://$net.1:30080/     shell on a host: ./dev lab netns shell agent-1     clean up: ./dev lab netns down"
}

# Whose controllers and scheduler work: the server that said so last.
leader() {
    [ "$(servers | wc -l)" -gt 1 ] || return 0
    for host in $(servers); do
        pid_of "$host" >/dev/null && sed 's/\x1b\[[0-9;]*m//g' "$state/hosts/$host/log" |
            grep -E 'are (now active|on standby) on this server' | tail -n 1 | sed "s/\$/ $host/"
    done | grep 'are now active' | sort | tail -n 1 | sed 's/.* //'
}

# A picture of the link: hosts, roles, what the cluster says of them, their pods.
status() {
    local nodes pods host last sign leads shown
    shown='{range .items[*]}{.spec.nodeName} {.metadata.namespace}/{.metadata.name} {.status.phase} {.status.podIP}{"\n"}{end}'
    [ -d "$state/hosts" ] || fail "no lab exists; create one with: ./dev lab netns up 3 2"
    leads=$(leader || true)
    nodes=$(client get nodes --no-headers 2>/dev/null || true)
    pods=$(client get pods -A -o "jsonpath=$shown" 2>/dev/null || true)
    last=$(names | tail -n 1)
    echo "$net.0/24"
    for host in $(names); do
        [ "$host" = "$last" ] && sign="└──" || sign="├──"
        printf '%s %-9s %-14s %-9s %s\n' "$sign" "$host" "$(address "$host")" \
            "$(awk -v h="$host" '$1 == h { print $2 }' <<<"$nodes" | grep . || echo "-")" \
            "$(pid_of "$host" >/dev/null && echo "skiff is running" || echo "skiff is down")$([ "$host" != "$leads" ] || echo ", leader")$(cuts "$host")"
        [ "$host" = "$last" ] && sign="   " || sign="│  "
        awk -v h="$host" -v s="$sign" '$1 == h { printf "%s     %s %s %s\n", s, $2, $3, $4 }' <<<"$pods"
    done
}

cuts() {
    local from
    from=$(on "$1" nft list table inet skiff_lab 2>/dev/null | awk '$1 == "ip" { print $3 }' | sort -u | xargs)
    [ -z "$from" ] || echo ", drops packets from $from"
}

deaf() { # HOST OTHER: HOST hears nothing from OTHER
    local ip drop
    ip=$(address "$2")
    drop="ip saddr $ip drop; ip6 saddr $net6:${ip##*.} drop;"
    on "$1" nft "table inet skiff_lab { chain in { type filter hook input priority -300; $drop }; \
        chain through { type filter hook forward priority -300; $drop }; }"
}

heal() {
    local host
    for host in $(names); do
        on "$host" nft "table inet skiff_lab { }; delete table inet skiff_lab"
    done
}

# A zombie has ended too: in a container, process 1 may take seconds to reap it. Its ports and locks are free once
# its last thread has ended.
has_ended() { # PID
    local status
    status=$(cat "/proc/$1/status" 2>/dev/null) || return 0
    [[ $status == *$'State:\tZ'* && $status == *$'Threads:\t1\n'* ]]
}

# As a service manager stops skiff: containers go on.
stop() { # HOST
    local pid
    pid=$(pid_of "$1") || return 0
    kill "$pid"
    for _ in $(seq 400); do
        has_ended "$pid" && return 0
        sleep 0.05
    done
    kill -9 "$pid" 2>/dev/null || true
}

# Stops what runs on a host and has skiff clean up there.
clean() { # HOST
    local dir=$state/hosts/$1 network=(on "$1")
    { owns_network && [ -e "/run/netns/$lab-$1" ]; } || network=(unshare --net)
    stop "$1"
    # shellcheck disable=SC2046
    "${network[@]}" "$skiff" cleanup --data $(folders "$1") --write-kubeconfig "$dir/kubeconfig" >"$dir/cleanup" ||
        { grep -v '^removed' "$dir/cleanup" >&2; return 1; }
}

remove() { # HOST, for good
    clean "$1" || fail "cleanup of $1 failed; fix the error above and run this command again"
    ip netns del "$lab-$1"
    ip -n "$switch" link del "$1" 2>/dev/null || true
    rm -rf "$state/hosts/$1"
}

down() {
    local host failed=0
    [ -e "$state" ] || return 0
    # Else the autoscaler would have agents again.
    rm -f "$state/nodes"
    for host in $(names); do
        clean "$host" || failed=1
    done
    [ "$failed" = 0 ] || fail "cleanup of a host failed; fix the error above and run this command again"
    if owns_network; then
        for host in $(names); do
            [ ! -e "/run/netns/$lab-$host" ] || ip netns del "$lab-$host"
        done
        ip link del "$lab" 2>/dev/null || true
        ip netns del "$switch"
    fi
    rm -rf "$state"
}

verb=${1:-status}
[ $# -eq 0 ] || shift
case $verb in
    up) up "$@" ;;
    status) status ;;
    partition)
        known "${1:?HOST OTHER}"; known "${2:?HOST OTHER}"
        deaf "$1" "$2"; deaf "$2" "$1"
        ;;
    deafen)
        known "${1:?HOST}"; known "${2:?OTHER}"
        deaf "$1" "$2"
        ;;
    heal) heal ;;
    kill)
        known "${1:?HOST}"
        kill -9 "$(pid_of "$1" || fail "$1 is not running")"
        ;;
    start) start "${1:?HOST}" ;;
    stop)
        known "${1:?HOST}"
        stop "$1"
        ;;
    pause | resume)
        known "${1:?HOST}"
        [ "$verb" = pause ] && signal=STOP || signal=CONT
        kill "-$signal" "$(pid_of "$1" || fail "$1 is not running")"
        ;;
    reboot)
        [ $# -gt 0 ] || fail "usage: reboot HOST..."
        for host in "$@"; do known "$host"; done
        for host in "$@"; do lose_power "$host"; done
        for host in "$@"; do start "$host"; done
        ;;
    shell)
        known "${1:?HOST}"
        export KUBECONFIG=$state/kubeconfig
        shift_host=$1; shift
        on "$shift_host" "${@:-${SHELL:-/bin/sh}}"
        ;;
    down) down ;;
    # What the cluster autoscaler calls: VERB GROUP and a size or a node.
    grow) grow "${2:?SIZE}" ;;
    remove)
        known "${2:?HOST}"
        remove "$2"
        ;;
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
