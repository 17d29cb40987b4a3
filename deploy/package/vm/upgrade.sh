#!/bin/bash
# Runs in the machine of run.sh. In each proxy mode, it upgrades the package under load, and then kills skiff.
set -Eeuo pipefail
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND"; journalctl --unit skiff --lines 30 --no-pager --output cat' ERR
export DEBIAN_FRONTEND=noninteractive
rate=${SKIFF_RATE:-1000}
modes=${SKIFF_PROXY_MODES:-auto}

step() { printf '\n==> %s (%d s)\n' "$1" "$SECONDS"; }
apt() { apt-get -y -qq --no-install-recommends -o Dpkg::Use-Pty=0 "$@"; }
eventually() { for _ in $(seq 30); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }
lan() { ip netns exec lan "$@"; }
get() { lan curl --fail --silent --show-error --max-time "${2:-5}" --header 'Host: web' "http://$1/"; }
is_refused() { local status=0; get "$1" || status=$?; [ $status = 7 ] && is_resolved "$1"; }
is_resolved() { [[ $(lan ip neighbor show "$1") == *lladdr* ]]; }
takeovers() { journalctl --unit skiff --output cat | grep -c 'took over from the previous process' || true; }

# The package waits only a minute for the start.
install_package() { apt install "$1" && systemctl start skiff; }
export -f apt install_package

# Another host on the node's network, with the backend and a client.
ip netns add lan
ip link add lan0 up type veth peer name eth0 netns lan
ip address add 192.0.2.1/24 dev lan0
lan sh -c 'ip link set lo up; ip link set eth0 up; ip address add 192.0.2.9/24 dev eth0; ip route add default via 192.0.2.1'
lan /opt/load backend &

has_failed=false
for mode in $modes; do
    step "installing the older package, with proxy mode $mode"
    mkdir -p /etc/skiff
    echo "SKIFF_ARGS=server --proxy-mode $mode --load-balancer-pool 192.0.2.240-192.0.2.241" >/etc/skiff/service.env
    install_package /opt/older.deb
    skiff apply -f - <<'END'
{apiVersion: v1, kind: Service, metadata: {name: web},
 spec: {type: LoadBalancer, loadBalancerIP: 192.0.2.240, clusterIP: 10.43.7.7, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: empty}, spec: {type: LoadBalancer, loadBalancerIP: 192.0.2.241, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web, labels: {kubernetes.io/service-name: web}},
 addressType: IPv4, ports: [{name: '', port: 8080}], endpoints: [{addresses: [192.0.2.9]}]}
END
    skiff create ingress web '--rule=web/*=web:80'
    eventually get 192.0.2.1
    eventually get 192.0.2.240

    step "upgrading it under $rate requests and lookups per second"
    before=$(takeovers)
    # The clients' threads would otherwise leave apt almost no CPU time.
    /opt/load "$rate" nice -n -20 bash -c 'install_package /opt/skiff.deb' || has_failed=true
    [ "$(takeovers)" -gt "$before" ]
    [ "$(readlink "/proc/$(systemctl show -P MainPID skiff)/exe")" = /usr/bin/skiff ]
    eventually is_refused 192.0.2.241

    step "killing skiff"
    pkill -KILL --parent "$(systemctl show -P MainPID skiff)"
    systemctl stop skiff
    lan ip neighbor flush dev eth0
    get 192.0.2.1 120 &
    ingress_client=$!
    get 192.0.2.240 120 &
    service_client=$!
    eventually is_resolved 192.0.2.240
    [ "$mode" = userspace ] || get 192.0.2.240
    systemctl start skiff
    wait $ingress_client
    wait $service_client

    apt purge skiff
    [[ $(nft list tables) != *skiff* ]]
done
[ $has_failed = false ]
echo PASSED
