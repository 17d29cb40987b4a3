#!/usr/bin/env bash
# Measures the first table of docs/benchmarks.md, with the release build, on a host of its own (a
# network namespace). Five runs each, medians. ./dev bench [build|start|idle|pods|churn|services|names|scrape|volumes|kubectl|all]
set -euo pipefail
cd "$(dirname "$0")/.."

bin=$(readlink -m "${SKIFF_BIN:-${CARGO_TARGET_DIR:-target}/release/skiff}")
what=${1:-all}
millis() { date +%s%3N; }
row() { printf '%-58s %s\n' "$1" "$2"; }

# This benchmark needs no existing binary and no network namespace.
if [ "$what" = build ]; then
    target=$(mktemp -d)
    trap 'rm -rf "$target"' EXIT
    begin=$(millis)
    CARGO_TARGET_DIR=$target cargo build --release -p skiff
    row "clean release build, s" "$((($(millis) - begin) / 1000))"
    row "size of that binary, MB" "$(($(stat -c %s "$target/release/skiff") / 1000000))"
    exit
fi

[ -n "${SKIFF_BIN:-}" ] || cargo build --release -p skiff
work=$(mktemp -d) ns=skiff-bench-$$
export KUBECONFIG=$work/kubeconfig

host() { nsenter --net="/run/netns/$ns" -- "$@"; }
flags() { echo --data-dir "$work/data" --run-dir "$work/run" --log-dir "$work/pods" --write-kubeconfig "$KUBECONFIG" --node-name bench --node-ip 198.18.255.2; }
# Not through host(): in the background that is a shell of its own, and a signal would end only that.
# On a disk that builds have nearly filled the node would take no pods.
server() { nsenter --net="/run/netns/$ns" -- "$bin" server $(flags) --eviction-hard 'nodefs.available<16Mi' "$@" >>"$work/log" 2>&1 & pid=$!; }
image() { host "$bin" image --containerd-address "$work/run/containerd/containerd.sock" --data-dir "$work/data" --run-dir "$work/run" "$@"; }
stop() { kill "$pid"; wait "$pid" 2>/dev/null || true; }
clean() { host "$bin" cleanup --data $(flags) >/dev/null; }
# The pids of other programs that a benchmark has started. Their data is thrown away.
peers=()
finish() {
    [ "${#peers[@]}" -eq 0 ] || { kill -9 "${peers[@]}"; wait "${peers[@]}"; } 2>/dev/null || true
    [ -n "${pid:-}" ] && kill "$pid" 2>/dev/null && wait "$pid" 2>/dev/null || true
    clean || true
    ip netns del "$ns" 2>/dev/null || true
    rm -rf "$work"
}
trap finish EXIT

ip netns add "$ns"
ip link add "sb$$" type veth peer name inner netns "$ns"
ip addr add 198.18.255.1/30 dev "sb$$" && ip link set "sb$$" up
ip -n "$ns" addr add 198.18.255.2/30 dev inner
ip -n "$ns" link set inner up && ip -n "$ns" link set lo up
ip -n "$ns" route add default via 198.18.255.1

median() { sort -n | awk '{v[NR]=$1} END {print v[int((NR+1)/2)]}'; }
# Captured whole: a grep that leaves early would end the client with SIGPIPE, and with pipefail that is "no".
ready() { [[ $(host "$bin" get nodes --no-headers 2>/dev/null) == *" Ready "* ]]; }
# Taking down what ran before is not part of starting what comes next.
started() {
    until ready; do
        kill -0 "$pid" 2>/dev/null || { tail -n 5 "$work/log" >&2; exit 1; }
        sleep 0.02
    done
}
settled() { until ! pgrep -f "containerd-shim.*$work/run" >/dev/null; do sleep 0.1; done; sleep 1; }

row "load average before" "$(cut -d' ' -f1-3 /proc/loadavg)"
row "size of the binary, MB" "$(($(stat -c %s "$bin") / 1000000))"

bench_start() {
    local times=""
    for _ in 1 2 3 4 5; do
        local begin; begin=$(millis)
        server
        started
        times="$times $(($(millis) - begin))"
        stop; clean
    done
    row "cold start to node Ready, including containerd, ms" "$(tr ' ' '\n' <<<"$times" | grep . | median) of$times"
}

idle_figures() { # SECONDS
    local ticks0 ticks1 bytes0 bytes1
    ticks0=$(awk '{print $14+$15}' "/proc/$pid/stat"); bytes0=$(awk '/^write_bytes/ {print $2}' "/proc/$pid/io")
    sleep "$1"
    ticks1=$(awk '{print $14+$15}' "/proc/$pid/stat"); bytes1=$(awk '/^write_bytes/ {print $2}' "/proc/$pid/io")
    row "idle: memory resident, MiB" "$(awk '/^VmRSS/ {printf "%.1f", $2/1024}' "/proc/$pid/status")"
    row "idle: private dirty memory, MiB" "$(awk '/^Private_Dirty/ {s+=$2} END {printf "%.1f", s/1024}' "/proc/$pid/smaps_rollup")"
    row "idle: CPU, % of a core" "$(awk -v t=$((ticks1 - ticks0)) -v s="$1" 'BEGIN {printf "%.2f", t/s}')"
    row "idle: written to disk, MB/day" "$(awk -v b=$((bytes1 - bytes0)) -v s="$1" 'BEGIN {printf "%.1f", b*86400/s/1e6}')"
}

bench_idle() {
    server
    started
    sleep 60
    idle_figures 60
    stop; clean
}

pod() { # NAME
    printf '{"apiVersion":"v1","kind":"Pod","metadata":{"name":"%s","labels":{"app":"bench"}},"spec":{"terminationGracePeriodSeconds":0,"containers":[{"name":"c","image":"skiff.local/demo-web:1","command":["sleep","1000"]}]}}\n' "$1"
}

bench_pods() {
    server
    started
    python3 deploy/demo/image.py "$work/images" >/dev/null
    image import "$work/images/demo-web-1.tar" >/dev/null
    local times="" all="" each=""
    for n in $(seq 6); do
        pod "one-$n" >"$work/pod.json"
        local begin; begin=$(millis)
        host "$bin" create -f "$work/pod.json" >/dev/null
        host "$bin" wait pod "one-$n" --for 'jsonpath={.status.phase}=Running' --timeout 20s >/dev/null
        # The first run warms caches and is not counted.
        [ "$n" -eq 1 ] || times="$times $(($(millis) - begin))"
        host "$bin" delete pod "one-$n" --grace-period 0 >/dev/null
        settled
    done
    row "one pod, create to Running (two client calls included), ms" "$(tr ' ' '\n' <<<"$times" | grep . | median) of$times"
    for round in 1 2 3 4 5; do
        for n in $(seq 20); do pod "many-$round-$n"; echo ---; done >"$work/pods.yaml"
        local begin marks="" name phase watch watcher
        local -A seen=()
        begin=$(millis)
        # One reader of one watch: a process for each look would take the cores from what is measured.
        exec {watch}< <(exec nsenter --net="/run/netns/$ns" -- "$bin" get pods -l app=bench -w --no-headers 2>/dev/null)
        watcher=$!
        host "$bin" create -f "$work/pods.yaml" >/dev/null
        while [ "${#seen[@]}" -lt 20 ] && read -r -t 30 -u "$watch" name _ phase _; do
            [ "$phase" = Running ] && [ -z "${seen[$name]:-}" ] || continue
            seen[$name]=1
            marks="$marks $((${EPOCHREALTIME/./} / 1000 - begin))"
        done
        kill "$watcher" 2>/dev/null || true
        exec {watch}<&-
        each="$each $(tr ' ' '\n' <<<"$marks" | grep . | median)"
        all="$all ${marks##* }"
        host "$bin" delete pods -l app=bench --grace-period 0 >/dev/null
        settled
    done
    row "20 pods at once, the median pod, ms" "$(tr ' ' '\n' <<<"$each" | grep . | median) of$each"
    row "20 pods at once, the last pod, ms" "$(tr ' ' '\n' <<<"$all" | grep . | median) of$all"
    stop; clean
}

# A file that holds the most that the server and its store took since the watch began.
watch_peak() { # FILE
    local rss disk most_rss=0 most_disk=0
    while rss=$(awk '/^VmRSS/ {print $2}' "/proc/$pid/status" 2>/dev/null) && [ -n "$rss" ]; do
        disk=$(du -sk "$work/data/store" 2>/dev/null | cut -f1)
        [ "$rss" -le "$most_rss" ] || most_rss=$rss
        [ "${disk:-0}" -le "$most_disk" ] || most_disk=$disk
        echo "$most_rss $most_disk" >"$1.new" && mv "$1.new" "$1"
        sleep 0.5
    done
}

memory_rows() { # WHAT PEAK-FILE
    row "$1: peak memory, MiB" "$(awk '{printf "%.1f", $1/1024}' "$2")"
    row "$1: peak store size on disk, MiB" "$(awk '{printf "%.1f", $2/1024}' "$2")"
    sleep 120
    row "$1: memory two minutes later, MiB" "$(awk '/^VmRSS/ {r=$2} /^RssAnon/ {a=$2} END {printf "%.1f, %.1f of it anonymous", r/1024, a/1024}' "/proc/$pid/status")"
    row "$1: store size on disk two minutes later, MiB" "$(du -sk "$work/data/store" | awk '{printf "%.1f", $1/1024}')"
}

deployment() { # NAME REPLICAS
    printf '{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"%s"},"spec":{"replicas":%s,"selector":{"matchLabels":{"app":"%s"}},"template":{"metadata":{"labels":{"app":"%s"}},"spec":{"terminationGracePeriodSeconds":0,"containers":[{"name":"c","image":"skiff.local/demo-web:1","command":["sleep","100000"]}]}}}}\n' "$1" "$2" "$1" "$1"
}

# A Deployment up and down, with a new template between: what a pod's whole life costs the server.
bench_churn() { # SECONDS
    local limit=${1:-420} rounds=0 begin ticks0 ticks1 watcher peak=$work/peak
    server
    started
    python3 deploy/demo/image.py "$work/images" >/dev/null
    image import "$work/images/demo-web-1.tar" >/dev/null
    deployment churn 1 >"$work/churn.json"
    host "$bin" create -f "$work/churn.json" >/dev/null
    host "$bin" rollout status deployment/churn --timeout 30s >/dev/null
    watch_peak "$peak" & watcher=$!
    nsenter --net="/run/netns/$ns" -- "$bin" get pods -w --no-headers >"$work/lives" 2>/dev/null & lives=$!
    ticks0=$(awk '{print $14+$15}' "/proc/$pid/stat"); begin=$SECONDS
    while [ $((SECONDS - begin)) -lt "$limit" ]; do
        host "$bin" scale deployment/churn --replicas 6 >/dev/null
        host "$bin" rollout status deployment/churn --timeout 60s >/dev/null
        host "$bin" rollout restart deployment/churn >/dev/null
        host "$bin" scale deployment/churn --replicas 1 >/dev/null
        host "$bin" rollout status deployment/churn --timeout 60s >/dev/null
        rounds=$((rounds + 1))
        [ $((rounds % 20)) -ne 0 ] || echo "    $rounds rounds, $((SECONDS - begin)) s: $(awk '/^VmRSS/ {printf "%.1f", $2/1024}' "/proc/$pid/status") MiB" >&2
    done
    ticks1=$(awk '{print $14+$15}' "/proc/$pid/stat")
    kill "$lives" 2>/dev/null || true
    local pods; pods=$(awk '{print $1}' "$work/lives" | sort -u | wc -l)
    row "churn: rounds and pods in $limit s" "$rounds $pods"
    row "churn: server CPU time per pod, ms" "$(awk -v t=$((ticks1 - ticks0)) -v p="$pods" 'BEGIN {printf "%.1f", t*10/p}')"
    memory_rows churn "$peak"
    kill "$watcher" 2>/dev/null || true
    stop; clean
}

# 110 pods, all of them behind each of 500 services.
bench_services() {
    local watcher peak=$work/peak
    server
    started
    python3 deploy/demo/image.py "$work/images" >/dev/null
    image import "$work/images/demo-web-1.tar" >/dev/null
    for n in $(seq 500); do
        printf '{"apiVersion":"v1","kind":"Service","metadata":{"name":"s%s"},"spec":{"selector":{"app":"many"},"ports":[{"port":80}]}}\n---\n' "$n"
    done >"$work/services.yaml"
    deployment many 110 >"$work/many.json"
    watch_peak "$peak" & watcher=$!
    host "$bin" create -f "$work/services.yaml" >/dev/null
    host "$bin" create -f "$work/many.json" >/dev/null
    host "$bin" rollout status deployment/many --timeout 300s >/dev/null
    row "110 pods started behind 500 services" "yes"
    memory_rows "110 pods, 500 services" "$peak"
    kill "$watcher" 2>/dev/null || true
    stop; clean
}

bench_names() {
    local times begin
    server
    started
    times=$(host python3 deploy/bench-names.py "$KUBECONFIG")
    row "Service created to name resolving, ms" "$(tr ' ' '\n' <<<"$times" | median) of $times"
    python3 deploy/demo/image.py "$work/images" >/dev/null
    image import "$work/images/demo-web-1.tar" >/dev/null
    host "$bin" create deployment web --image skiff.local/demo-web:1 --replicas 3 >/dev/null
    host "$bin" expose deployment web --port 8080 >/dev/null
    host "$bin" create ingress web --rule 'web.test/*=web:8080' >/dev/null
    host "$bin" rollout status deployment/web --timeout 60s >/dev/null
    sleep 2
    times=""
    for n in $(seq 6); do
        begin=$(millis)
        host "$bin" trace http://web.test/ >"$work/trace" || { cat "$work/trace" >&2; exit 1; }
        # The first run warms caches and is not counted.
        [ "$n" -eq 1 ] || times="$times $(($(millis) - begin))"
    done
    row "skiff trace of an Ingress URL with 3 pods, as a process, ms" "$(tr ' ' '\n' <<<"$times" | grep . | median) of$times"
    stop; clean
}

case "$what" in
    start) bench_start ;;
    idle) bench_idle ;;
    pods) bench_pods ;;
    churn) bench_churn "${2:-}" ;;
    services) bench_services ;;
    names) bench_names ;;
    scrape) . deploy/bench-scrape.sh ;;
    volumes) . deploy/bench-volumes.sh ;;
    kubectl) . deploy/bench-kubectl.sh ;;
    all) bench_start; bench_pods; bench_idle ;;
    *) echo "bench: unknown benchmark $what; choose one of build, start, idle, pods, churn, services, names, scrape, volumes, kubectl, all" >&2; exit 2 ;;
esac
