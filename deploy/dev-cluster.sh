#!/usr/bin/env bash
# The single-node cluster of ./dev up, ./dev show and ./dev down. Usage: SKIFF_BIN=BINARY dev-cluster.sh up|show|down
#
# It removes only what it can prove that it created:
#
#   /var/lib/skiff-dev       the cluster's data and kubeconfig; the link `checkout` names the checkout that owns them
#   /run/skiff, the network  owned by the server whose data directory is recorded in /run/skiff/server.lock
#   /var/log/pods            shared; the name of each pod's directory ends in the pod's UID
#   /etc/skiff/skiff.yaml    a link to the kubeconfig
#   /var/lib/skiff           read-only mounts of `tls` and `runtime`, for commands that use the default data directory
#
# Earlier releases kept this cluster in /var/lib/skiff. The functions named legacy_* continue and remove such a cluster.
set -euo pipefail
cd "$(dirname "$0")/.."

bin=${SKIFF_BIN:?set it to the path of the skiff binary}
checkout=$(pwd -P)
state=.dev
home=/var/lib/skiff-dev
data=$home/data
run=/run/skiff
default_data=/var/lib/skiff
default_kubeconfig=/etc/skiff/skiff.yaml
lab_hint="For a cluster that can run beside it, use: ./dev lab netns up 1 0"
# skiff prints this as the command of the process that has locked the default data directory.
guard="guard of ./dev up, until ./dev down"
started=''
# The caller's kubeconfig and an installed package's configuration belong to other clusters.
export KUBECONFIG=$home/kubeconfig SKIFF_CONFIG_FILE=${SKIFF_CONFIG_FILE:-$home/config.yaml}

say() { printf '\n\033[1m==> %s\033[0m\n' "$*"; }
note() { printf 'dev: %s\n' "$*" >&2; }
fail() { note "$@"; exit 1; }
exists() { [ -e "$1" ] || [ -L "$1" ]; }
is_empty() { [ -z "$(find "$1/" -mindepth 1 -maxdepth 1 ! -name lost+found -print -quit 2>/dev/null)" ]; }

# Prints a field that the last server or cleanup recorded in the run directory.
lock_field() { sed -n "s/^$1=//p" "$run/server.lock" 2>/dev/null; }
service_is_running() { [[ $(systemctl is-active skiff.service 2>/dev/null) =~ ^(active|activating|reloading)$ ]]; }

# Fails if the cluster is another checkout's. If that checkout was moved or deleted, any checkout may manage it.
has_cluster() {
    local owner
    owner=$(readlink "$home/checkout") || return 1
    [ "$owner" -ef "$checkout" ] || [ ! -e "$owner/dev" ] ||
        fail "the cluster in $home belongs to the checkout $owner. Use it from there, or remove it with: $owner/dev down"
}

legacy_server_pid() {
    local pid program
    pid=$(cat "$state/server.pid" 2>/dev/null) && program=$(readlink "/proc/$pid/exe") || return 1
    # The pid may belong to another program by now. A rebuild deletes the running binary.
    [ "${program% (deleted)}" = "$(cat "$state/server.exe")" ] && echo "$pid"
}

legacy_owns_runtime() {
    [ -e "$state/server.exe" ] || return 1
    legacy_server_pid >/dev/null || { [ -s "$run/server.lock" ] && [ "$(lock_field pid)" = "$(cat "$state/server.pid")" ]; }
}

# Earlier releases left no record of what they created, but their server's log spans the time in which it ran.
legacy_created() { # PATH
    local begin end birth
    read -r begin end < <(stat -c '%.3W %.3Y' "$state/server.log" 2>/dev/null | tr -d .) || return 1
    birth=$(stat -c %.3W "$1" 2>/dev/null | tr -d .) || return 1
    [ "$begin" -gt 0 ] && [ "$birth" -ge "$begin" ] && [ "$birth" -le "$end" ]
}

# True if an earlier release's ./dev up created the cluster in /var/lib/skiff, and no other server has used it since.
legacy_owns_data() {
    [ -e "$state/server.exe" ] && legacy_created "$default_data/store" || return 1
    [ ! -e /etc/systemd/system/skiff.service ] && [ ! -e /lib/systemd/system/skiff.service ] &&
        [ ! -e /usr/lib/systemd/system/skiff.service ] || return 1
    # Every server points this link to its own binary.
    [ "$(readlink "$default_data/cni/bin/skiff-bridge")" = "$(cat "$state/server.exe")" ]
}

# Selects this checkout's cluster, if it has one.
find_cluster() {
    legacy=no
    if legacy_owns_runtime || legacy_owns_data; then
        legacy=yes data=$default_data KUBECONFIG=$default_kubeconfig
    else
        has_cluster
    fi
}

guard_pid() {
    local pid
    pid=$(cat "$home/guard.pid" 2>/dev/null) && grep -qsxzF -- "$guard" "/proc/$pid/cmdline" && echo "$pid"
}

owns_runtime() {
    [ "$legacy" = no ] || { legacy_owns_runtime; return; }
    # A server records its data directory before the guard stops it.
    [ "$(lock_field data-dir)" = "$data" ] || { [ "$(lock_field data-dir)" = "$default_data" ] && guard_pid >/dev/null; }
}

server_pid() {
    local pid
    [ "$legacy" = no ] || { legacy_server_pid; return; }
    pid=$(lock_field pid) && grep -qsxzF -- "--data-dir=$data" "/proc/$pid/cmdline" && echo "$pid"
}

# Prints what shows that a node runs on this host, or has left containers and rules behind.
node_traces() {
    is_empty "$run" || echo "$run"
    ip -o link | awk -F'[:@] *' '$2 ~ /^skiff(0|-vxlan|-ipvs0)$/ { print "the interface " $2 }'
    nft list tables 2>/dev/null | awk '$3 ~ /^skiff-/ { print "the nftables table " $3 }'
    iptables-save 2>/dev/null | awk '/^:SKIFF-/ && !seen++ { print "the iptables chain " substr($1, 2) }'
}

require_free_host() {
    local traces other
    ! service_is_running || fail "the skiff service is running, and a host runs only one node. $lab_hint"
    if ! owns_runtime; then
        traces=$(node_traces | paste -sd, | sed 's/,/, /g') other=$(lock_field data-dir) || true
        [ -z "$traces" ] || fail "found $traces of another skiff${other:+ with the data directory $other}. Stop it and run" \
            "\`skiff cleanup\` with its flags, which removes its containers and rules but keeps its data. $lab_hint"
    fi
    if [ "$legacy" = yes ]; then
        legacy_owns_data || fail "an earlier ./dev up ran on $default_data, which may hold another cluster's data." \
            "Run ./dev down, which keeps that data, then run ./dev up again."
    elif exists "$default_kubeconfig" && [ "$(readlink "$default_kubeconfig")" != "$KUBECONFIG" ]; then
        fail "$default_kubeconfig is another cluster's kubeconfig. Move it away if that cluster is no longer in use. $lab_hint"
    fi
}

# Creates the missing ones, and records them so that `down` removes them if they are empty.
make_directories() {
    local directory
    for directory in "$@"; do
        ! exists "$directory" || continue
        echo "$directory" >>"$home/created"
        mkdir "$directory"
    done
}

create_cluster() {
    local is_new=no
    if ! has_cluster; then
        exists "$home" || { mkdir "$home"; is_new=yes; }
        { [ -d "$home" ] && is_empty "$home"; } ||
            fail "$home exists, but ./dev up did not create it. Move it away, then run ./dev up again."
        ln -sT "$checkout" "$home/checkout"
        [ "$is_new" = no ] || echo "$home" >>"$home/created"
    fi
    ln -sfT "$checkout" "$home/checkout"
    make_directories "${default_kubeconfig%/*}" /var/log/pods /var/log/containers
    [ -L "$default_kubeconfig" ] || ln -sT "$KUBECONFIG" "$default_kubeconfig"
}

is_shared() { [ "$default_data/$1" -ef "$home/data/$1" ] && mountpoint -q "$default_data/$1"; }

# Mounts `tls` and `runtime` in the default data directory, unless that holds another cluster. A guard process locks the
# directory, so that no server starts with this cluster's CA. Unlike links or copies, both end with a reboot.
share_default_data() {
    local name
    make_directories "$default_data"
    [ -d "$default_data" ] && ! exists "$default_data/store" && ! exists "$default_data/agent" || return 1
    for name in tls runtime; do
        make_directories "$default_data/$name"
        is_shared "$name" || { [ -d "$default_data/$name" ] && is_empty "$default_data/$name"; } || return 1
    done
    if ! guard_pid >/dev/null; then
        # shellcheck disable=SC2016 # The inner shell expands it.
        setsid flock --nonblock --no-fork "$default_data" bash -c 'cd / && exec -a "$0" sleep infinity' "$guard" &>/dev/null 9<&- &
        echo $! >"$home/guard.pid"
    fi
    for name in tls runtime; do
        is_shared "$name" || mount --bind -o ro "$data/$name" "$default_data/$name" || return 1
    done
}

unshare_default_data() {
    local name
    for name in tls runtime; do
        ! is_shared "$name" || umount --lazy "$default_data/$name"
    done
}

start_server() {
    mkdir -p "$state"
    if [ "$legacy" = yes ]; then readlink -f "$bin" >"$state/server.exe"; else rm -f "$state/server.exe"; fi
    # Emptying the log keeps its creation time, which legacy_created reads.
    if [ "$(stat -c %s "$state/server.log" 2>/dev/null || echo 0)" -gt $((10 << 20)) ]; then : >"$state/server.log"; fi
    # A developer's disk is often nearly full: that must not keep the demo from running.
    setsid "$bin" server --data-dir="$data" --run-dir="$run" --log-dir=/var/log/pods --write-kubeconfig="$KUBECONFIG" \
        --eviction-hard 'nodefs.available<16Mi' >>"$state/server.log" 2>&1 </dev/null 9<&- &
    started=$!
    echo "$started" >"$state/server.pid"
}

# Waits until a command succeeds, and shows the elapsed time. Fails if the server exits.
wait_for() { # WHAT SECONDS COMMAND
    local what=$1 limit=$2 begin=$SECONDS
    shift 2
    until "$@" >/dev/null 2>&1; do
        if ! kill -0 "${started:-$(server_pid)}" 2>/dev/null; then
            tail -n 20 "$state/server.log" >&2
            fail "the server exited; see $state/server.log. Run ./dev up to try again, or ./dev down to clean up."
        fi
        [ $((SECONDS - begin)) -lt "$limit" ] || fail "timed out after $limit s waiting for $what; see $state/server.log"
        printf '\r%s ... %d s' "$what" $((SECONDS - begin))
        sleep 0.1
    done
    printf '\r%s: yes (%d s)   \n' "$what" $((SECONDS - begin))
}

node_is_ready() { [[ $("$bin" get nodes --no-headers) == *" Ready"* ]]; }

up() {
    local pid
    say "checking the host"
    if find_cluster && pid=$(server_pid); then
        echo "the server is already running (pid $pid)"
    else
        require_free_host
        "$bin" check --data-dir "$data" || fail "fix the problems above, then run ./dev up again"
        [ "$legacy" = yes ] || create_cluster
        say "starting skiff server"
        start_server
    fi
    wait_for "node Ready" 60 node_is_ready
    [ "$legacy" = yes ] || share_default_data || note "$default_data holds other data, which stays as it is." \
        "Pass --data-dir $data to skiff kubeconfig, image, cert, member and snapshot."
    say "importing the demo images"
    python3 deploy/demo/image.py "$state/images" | xargs -r "$bin" image --data-dir "$data" import
    say "applying deploy/demo/demo.yaml"
    "$bin" apply -f deploy/demo/demo.yaml
    "$bin" -n demo rollout status deployment/web --timeout 120s
    "$bin" -n demo rollout status deployment/backend --timeout 120s
    "$bin" -n demo get pods,services,ingresses -o wide
    show
}

# Repeats a request until three different pods have responded, and prints each response once.
three_answers() { # WHAT COMMAND
    local what=$1 seen=''
    shift
    for _ in $(seq 60); do
        seen=$({ echo "$seen"; "$@" 2>/dev/null || true; } | sed '/^$/d' | sort -u)
        [ "$(wc -l <<<"$seen")" -lt 3 ] || break
        sleep 0.05
    done
    printf '%s\n    %s\n' "$what" "${seen//$'\n'/$'\n    '}"
    [ "$(wc -l <<<"$seen")" -ge 3 ] || fail "not all three pods responded $what"
}

http_get() { curl --silent --show-error --fail --noproxy '*' --max-time 5 "$@"; }

show() {
    local pod cluster_ip node_ip ca
    { find_cluster && server_pid >/dev/null; } || fail "this checkout has no running cluster. Start one with: ./dev up"
    pod=$("$bin" -n demo get pods -l app=web -o 'jsonpath={.items[0].metadata.name}')
    cluster_ip=$("$bin" -n demo get service web -o 'jsonpath={.spec.clusterIP}')
    node_ip=$("$bin" get nodes -o 'jsonpath={.items[0].status.addresses[?(@.type=="InternalIP")].address}')
    ca=$data/tls/cluster-ca.crt
    say "responses from all three pods"
    three_answers "through the ClusterIP, from inside pod $pod: http://$cluster_ip/" \
        "$bin" -n demo exec "$pod" -- wget -qO- "http://$cluster_ip/"
    printf 'through the Service name, from the same pod: http://backend/\n    %s\n' \
        "$("$bin" -n demo exec "$pod" -- wget -qO- http://backend/)"
    three_answers "through the NodePort: http://$node_ip:30080/" http_get "http://$node_ip:30080/"
    three_answers "through the Ingress: http://$node_ip/ with Host: web.demo.test" http_get -H 'Host: web.demo.test' "http://$node_ip/"
    printf 'over HTTPS: curl --cacert %s --resolve web.demo.test:443:%s https://web.demo.test/\n    %s\n' "$ca" "$node_ip" \
        "$(http_get --cacert "$ca" --resolve "web.demo.test:443:$node_ip" https://web.demo.test/)"
    say "the cluster is running. Try: $bin -n demo get pods -w     To remove it: ./dev down"
}

stop_server() {
    local pid
    pid=$(server_pid) || return 0
    say "stopping the server (pid $pid)"
    kill "$pid"
    for _ in $(seq 200); do
        server_pid >/dev/null || return 0
        sleep 0.1
    done
    kill -9 "$pid" 2>/dev/null || true
}

remove_pod_logs() {
    local pod
    for pod in "$data"/kubelet/{pods,deleted-logs}/*; do
        [ -d "$pod" ] || continue
        rm -rf --one-file-system /var/log/pods/*_"${pod##*/}"
        [ ! -d /var/log/containers ] || find /var/log/containers/ -lname "/var/log/pods/*_${pod##*/}/*" -delete
    done
}

# `skiff cleanup` removes the run directory and skiff's network rules, even if another cluster created them. In that
# case it gets an empty network namespace and paths that do not exist.
clean_up() { # FLAGS
    local command=("$bin" cleanup --run-dir "$run")
    owns_runtime || command=(unshare --net "$bin" cleanup --run-dir /run/skiff-dev)
    remove_pod_logs
    "${command[@]}" --data-dir "$data" --log-dir "$home/no-logs" --write-kubeconfig "$home/no-kubeconfig" "$@" ||
        fail "the cleanup failed. Fix the error above, then run ./dev down again."
}

remove_cluster() {
    local created=() pid
    clean_up --data
    ! pid=$(guard_pid) || kill "$pid"
    [ "$(readlink "$default_kubeconfig")" != "$KUBECONFIG" ] || rm "$default_kubeconfig"
    [ ! -e "$home/created" ] || mapfile -t created < <(sort -ru "$home/created")
    rm -f "$KUBECONFIG" "$home"/{guard.pid,created,checkout}
    [ "${#created[@]}" -eq 0 ] || rmdir "${created[@]}" 2>/dev/null || true
}

legacy_remove_cluster() { # OWNS_DATA
    local path
    clean_up
    if [ "$1" = yes ]; then
        for path in "$data"/{store,tls,containerd,kubelet,cni,runtime,encryption,node-name,mount-points,{cluster,snapshots,manifests-applied}.json} "$data"/volumes/pvc-*; do
            ! legacy_created "$path" || rm -rf --one-file-system "$path"
        done
        for path in "$KUBECONFIG" "${KUBECONFIG%/*}/.${KUBECONFIG##*/}.mount-points"; do
            ! legacy_created "$path" || rm "$path"
        done
        for path in "$data"/{volumes,manifests,images,} "${KUBECONFIG%/*}" /var/log/{pods,containers}; do
            ! legacy_created "$path" || rmdir "$path" 2>/dev/null || true
        done
    fi
    is_empty "$data" || note "kept the files in $data that ./dev up may not have created. To delete them, run: $bin cleanup --data"
}

down() {
    local owns_data=no
    if find_cluster; then
        if owns_runtime; then
            ! service_is_running || fail "the skiff service is waiting to start, and would take over this cluster's containers." \
                "Run: systemctl stop skiff; ./dev down; systemctl start skiff"
        elif grep -qsaFf <(echo "$data/containerd/") /proc/self/mounts /proc/[0-9]*/cmdline; then
            fail "the containerd of the cluster in $data is still in use, but another skiff has taken over $run." \
                "Reboot, then run ./dev down again."
        fi
        ! legacy_owns_data || owns_data=yes
        unshare_default_data
        stop_server
        say "cleaning up"
        if [ "$legacy" = yes ]; then legacy_remove_cluster "$owns_data"; else remove_cluster; fi
    else
        echo "this checkout has no cluster to remove"
        is_empty "$default_data" || note "kept $default_data, which ./dev up may not have created"
    fi
    # The labs keep their state in the same directory.
    rm -rf "$state"/{server.pid,server.exe,server.log,images}
    rmdir "$state" 2>/dev/null || true
}

case ${1:-} in up | show | down) ;; *) fail "usage: dev-cluster.sh up|show|down" ;; esac
[ "$(id -u)" -eq 0 ] || fail "the cluster needs root. Run: sudo ./dev $1"
if [ "$1" != show ]; then
    exec 9<deploy/dev-cluster.sh
    flock --nonblock 9 || fail "another ./dev up or ./dev down is running in this checkout. Wait until it ends."
fi
"$1"
