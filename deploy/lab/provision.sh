#!/usr/bin/env bash
# Installs and starts skiff on a machine of the Vagrant lab. The Vagrantfile runs it at every start, with:
#
#   LAB_NAME, LAB_ADDRESS     this machine
#   LAB_SERVERS, LAB_HOSTS    addresses of all servers; ADDRESS=NAME of all machines
#   LAB_NOW                   the host's clock, in seconds since 1970
#   LAB_FLAGS                 additional skiff flags; if it is not set, the machine keeps the ones that it has
#   LAB_DEMO                  on the machine that deploys the demo: the number of nodes to wait for
#   LAB_POOL                  set if the servers have a load balancer pool, from which the demo's Ingress gets its address
#   LAB_AUTHORITY             for the first server: the cluster CA, in base64
#   LAB_KEY, LAB_KUBECONFIG   the machine's own key and the administrator's kubeconfig, in base64
#   SKIFF_TOKEN, SKIFF_WAIT, and SKIFF_PACKAGE or SKIFF_BINARY, as for install.sh
set -euo pipefail
deploy=$(cd "$(dirname "$0")/.." && pwd)

role=${LAB_NAME%%-*}
read -ra servers <<<"$LAB_SERVERS"
stored=/etc/skiff/service.env
export KUBECONFIG=/opt/skiff/kubeconfig

fail() { printf 'skiff lab: %s\n' "$*" >&2; exit 1; }
urls() { printf 'https://%s:6443\n' "$@" | paste -sd,; }
listens() { timeout 2 bash -c "</dev/tcp/$1/$2" 2>/dev/null; } # ADDRESS PORT

# A machine that was suspended, or has no network time, would find every certificate not yet valid.
correct_clock() {
    local behind=$((LAB_NOW - $(date +%s)))
    # A container's clock is its host's.
    ! systemd-detect-virt --container --quiet || return 0
    # LAB_NOW is as old as the upload of this script, so a correct clock is a little ahead of it.
    if [ "$behind" -gt 2 ] || [ "$behind" -lt -300 ]; then
        echo "correcting the clock by $behind seconds"
        date -s "@$LAB_NOW" >/dev/null
    fi
    systemctl try-restart systemd-timesyncd 2>/dev/null || true
}

write_files() {
    local host key=/var/lib/skiff/agent/node.key tls=/var/lib/skiff/tls
    for host in $LAB_HOSTS; do
        grep -q " ${host#*=}\$" /etc/hosts || echo "${host%%=*} ${host#*=}" >>/etc/hosts
    done
    echo "export KUBECONFIG=$KUBECONFIG" >/etc/profile.d/skiff-lab.sh
    umask 077
    # skiff's client tries each server in a list.
    base64 -d <<<"$LAB_KUBECONFIG" | sed "s|server: .*|server: $(urls "${servers[@]}")|" >"$KUBECONFIG"
    chown "${SUDO_USER:-root}" "$KUBECONFIG"
    # The cluster identifies a machine by its key, so a machine that is destroyed and created again keeps its identity.
    [ "$role" = agent ] || key=$tls/machine.key
    if [ ! -e "$key" ]; then
        (umask 022; mkdir -p /var/lib/skiff)
        mkdir -p "${key%/*}"
        base64 -d <<<"$LAB_KEY" >"$key.new"
        mv "$key.new" "$key"
    fi
    if [ -n "${LAB_AUTHORITY:-}" ] && [ ! -e "$tls/cluster-ca.crt" ]; then
        # The certificate comes last, because it marks the CA as complete.
        base64 -d <<<"$LAB_AUTHORITY" | sed -n '/BEGIN PRIVATE/,/END PRIVATE/p' >"$tls/cluster-ca.key"
        (umask 022; base64 -d <<<"$LAB_AUTHORITY" | sed -n '/BEGIN CERT/,/END CERT/p' >"$tls/cluster-ca.crt")
    fi
    umask 022
}

# Prints the value of --server. It is empty for the server that creates the cluster.
join_urls() {
    local other
    if [ "$role" = agent ]; then
        urls "${servers[@]}"
    elif [ "$LAB_NAME" != server-1 ]; then
        urls "${servers[0]}"
    elif [ -e /var/lib/skiff/store ]; then
        sed -n 's/.* --server \([^ ]*\).*/\1/p' "$stored" 2>/dev/null || true
    else
        # server-1 was created again while the others kept running.
        for other in "${servers[@]:1}"; do
            if listens "$other" 6443; then urls "$other"; break; fi
        done
    fi
}

# Prints the service's flags, without the ones that the lab sets itself.
stored_flags() {
    [ ! -e "$stored" ] || sed -En '/^SKIFF_ARGS=/ {
        s/^[^ ]*//; s/ --(node-name|node-ip|server|token-file)[ =][^ ]*//g; s/^ +| +$//g; p }' "$stored"
}

# True if this is a restarted server, and too few others are running for a quorum. It cannot become ready until
# Vagrant starts the next machine, which some providers do only after this script ends.
lacks_quorum() {
    local other running=1
    [ "$role" = server ] && [ -e /var/lib/skiff/store ] || return 1
    for other in "${servers[@]}"; do
        if [ "$other" != "$LAB_ADDRESS" ] && listens "$other" 2380; then running=$((running + 1)); fi
    done
    [ $((2 * running)) -le "${#servers[@]}" ]
}

# skiff keeps retrying a port that is in use. This ends the installer's wait, which then prints skiff's error.
cancel_wait_on_port_conflict() {
    local since
    since=@$(date +%s)
    while sleep 10; do
        journalctl --unit skiff.service --since "$since" --quiet --grep 'another program is using port' || continue
        systemctl cancel "$(systemctl show -P Job skiff.service)" || true
    done
}

install_skiff() {
    local file=${SKIFF_PACKAGE:-$SKIFF_BINARY} wait=$SKIFF_WAIT previous join extra
    [ -f "$file" ] || fail "$file is not on $LAB_NAME yet; copy it there with: vagrant reload $LAB_NAME"
    # Files from a Windows host are not executable.
    [ -n "${SKIFF_PACKAGE:-}" ] || chmod +x "$file"
    previous=$(stored_flags)
    read -ra extra <<<"${LAB_FLAGS-$previous}"
    if [ -n "$previous" ] && [ "$previous" != "${extra[*]}" ]; then
        echo "SKIFF_${role^^}_FLAGS replaces the flags '$previous' with '${extra[*]}'"
    elif [ "${#extra[@]}" -gt 0 ]; then
        echo "additional flags: ${extra[*]}"
    fi
    join=$(join_urls)
    if lacks_quorum; then
        echo "$LAB_NAME becomes ready when a majority of the ${#servers[@]} servers is running"
        wait=0
    fi
    cancel_wait_on_port_conflict >/dev/null 2>&1 &
    watcher=$!
    trap 'kill "$watcher"' EXIT
    # The default route of a VM is often a NAT in which all VMs have the same address, so the node's address is explicit.
    SKIFF_WAIT=$wait bash "$deploy/install.sh" "--$role" ${join:+--server "$join"} \
        --node-name "$LAB_NAME" --node-ip "$LAB_ADDRESS" "${extra[@]}"
    [ "$wait" -gt 0 ] || LAB_DEMO=
}

# With a provider that starts all machines at once, the first demo would otherwise run on the fastest one only.
wait_for_nodes() {
    local deadline=$((SECONDS + SKIFF_WAIT)) expected=$LAB_DEMO ready reported=
    while ready=$(timeout 60 skiff get nodes --no-headers 2>/dev/null | grep -c ' Ready' || true); [ "$ready" -lt "$expected" ]; do
        [ "$ready" = "$reported" ] || echo "waiting for nodes: $ready of $expected are Ready"
        reported=$ready
        if [ "$SECONDS" -ge "$deadline" ]; then
            journalctl --unit skiff.service --lines 20 --no-pager --output cat >&2
            fail "only $ready of $expected nodes are Ready after $SKIFF_WAIT s; the log of $LAB_NAME is above." \
                "Start all machines with \`vagrant up\`, or skip the demo with SKIFF_DEMO=0."
        fi
        sleep 2
    done
}

deploy_demo() {
    timeout 60 skiff get namespace skiff-demo >/dev/null 2>&1 || wait_for_nodes
    [ -z "${LAB_POOL:-}" ] || skiff apply -f "$deploy/lab/ingress-address.yaml"
    skiff demo --timeout "${SKIFF_WAIT}s" ||
        fail "the demo did not start, see above. Run \`vagrant provision $LAB_NAME\` to try again, or skip it with SKIFF_DEMO=0."
}

correct_clock
write_files
install_skiff
[ -z "${LAB_DEMO:-}" ] || deploy_demo
