#!/usr/bin/env bash
# Makes a machine of the lab what it should be, each time that it starts. The Vagrantfile calls it, with:
#
#   LAB_NAME, LAB_ADDRESS     this machine
#   LAB_SERVERS, LAB_HOSTS    addresses of all servers; ADDRESS=NAME of all machines
#   LAB_NOW                   seconds since 1970, by the clock of the host
#   LAB_AUTHORITY             for the first server: the cluster's authority, in base64
#   LAB_KEY                   the machine's own key, in base64
#   SKIFF_TOKEN, SKIFF_BINARY as install.sh has them
set -euo pipefail
deploy=$(cd "$(dirname "$0")/.." && pwd)

# A machine that was suspended, or has no network time, would find every certificate not yet valid.
behind=$((LAB_NOW - $(date +%s)))
# LAB_NOW is the time when vagrant started, so a correct clock is ahead of it by as long as the machines took to boot.
if [ "$behind" -gt 300 ] || [ "$behind" -lt -3600 ]; then
    echo "correcting the clock by $behind seconds"
    date -s "@$LAB_NOW" >/dev/null
fi
systemctl try-restart systemd-timesyncd 2>/dev/null || true

for host in $LAB_HOSTS; do
    grep -q " ${host#*=}\$" /etc/hosts && continue
    echo "${host%%=*} ${host#*=}" >>/etc/hosts
done

# The cluster knows a machine by its key: one that was destroyed and made again is the same with it.
case $LAB_NAME in
    server-*) key=/var/lib/skiff/tls/machine.key ;;
    *) key=/var/lib/skiff/agent/node.key ;;
esac
if [ ! -e "$key" ]; then
    mkdir -p -m 700 "${key%/*}"
    (umask 077; base64 -d <<<"$LAB_KEY" >"$key.new")
    mv "$key.new" "$key"
fi

# The other interfaces of virtual machines are often a NAT that all of them share.
flags=(--node-name "$LAB_NAME" --node-ip "$LAB_ADDRESS")
read -r first others <<<"$LAB_SERVERS"
url() { printf 'https://%s:6443' "$1"; }

case $LAB_NAME in
    server-1)
        tls=/var/lib/skiff/tls
        if [ ! -e "$tls/cluster-ca.crt" ]; then
            mkdir -p -m 700 "$tls"
            # The key first: a certificate without its key would be taken for a whole authority.
            (umask 077; base64 -d <<<"$LAB_AUTHORITY" | sed -n '/BEGIN PRIVATE/,/END PRIVATE/p' >"$tls/cluster-ca.key")
            base64 -d <<<"$LAB_AUTHORITY" | sed -n '/BEGIN CERT/,/END CERT/p' >"$tls/cluster-ca.crt"
        fi
        # Made anew while the others went on: it joins them.
        if [ ! -e /var/lib/skiff/store ]; then
            for other in $others; do
                if timeout 2 bash -c "</dev/tcp/$other/6443" 2>/dev/null; then
                    flags+=(--server "$(url "$other")")
                    break
                fi
            done
        elif grep -qs -- --server /etc/skiff/service.env; then
            flags+=(--server "$(url "${others%% *}")")
        fi
        exec "$deploy/install.sh" --server "${flags[@]}"
        ;;
    server-*) exec "$deploy/install.sh" --server --server "$(url "$first")" "${flags[@]}" ;;
    *)
        # Any of them takes it in.
        all=$(for server in $LAB_SERVERS; do url "$server"; echo; done | paste -sd,)
        exec "$deploy/install.sh" --agent --server "$all" "${flags[@]}"
        ;;
esac
