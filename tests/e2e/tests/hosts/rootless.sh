#!/bin/bash
# Runs in the test machine: rootless.sh SKIFF. An ordinary user's cluster, on a host without br_netfilter.
set -Eeuo pipefail
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND"; tail -n 15 ~jane/.local/state/skiff/clusters/*/{,nodes/*/}log' ERR

if [ "$(id -u)" = 0 ]; then
    install "$1" /usr/local/bin/skiff
    install "$0" /opt/test
    python3 "$(dirname "$0")/../../../../deploy/demo/image.py" /opt/images >/dev/null
    echo 'install br_netfilter /bin/false' >/etc/modprobe.d/no-br-netfilter.conf
    useradd --create-home jane
    exec runuser --login jane --command /opt/test
fi

step() { printf '==> %s (%d s)\n' "$1" "$SECONDS"; }
eventually() { for _ in $(seq 60); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }
# Prints the address from which the server saw the request.
fetch() { skiff exec "$1" -- timeout 5 wget -qO- "http://$2:8080/cgi-bin/peer"; } # POD HOST
is_blocked() { ! fetch "$@" && skiff exec "$1" -- true; }
addresses() { skiff get "$1" --output "jsonpath=$2" | sed -E 's/([^ ]*:[^ ]*)/[\1]/g'; } # OBJECT PATH
is_isolated() { [ "$(skiff cluster shell server-1 -- bridge -details link | grep -c 'isolated on')" = 2 ]; }

step "creating a cluster, without any warning"
skiff cluster create --timeout 10m --server-arg=--cluster-cidr=10.42.0.0/16,fd00:42::/56 \
    --server-arg=--service-cidr=10.43.0.0/16,fd00:43::/112 2>&1 | tee output
if grep warning: output; then false; fi
skiff image import /opt/images/*.tar
# shellcheck disable=SC2016 # for the shell in the pod
serve='mkdir -p /srv/cgi-bin; printf "#!/bin/sh\necho; echo \$REMOTE_ADDR" >/srv/cgi-bin/peer; chmod +x /srv/cgi-bin/peer
exec httpd -f -p 8080 -h /srv'
for pod in web client; do
    skiff run $pod --image skiff.local/demo-web:1 --labels app=$pod --command -- sh -c "$serve"
done
skiff apply -f - <<'END'
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}], ipFamilyPolicy: PreferDualStack}}
END
skiff wait pod/web pod/client --for condition=Ready --timeout 5m
read -ra targets <<<"$(addresses pod/web '{.status.podIPs[*].ip}') $(addresses service/web '{.spec.clusterIPs[*]}')"
[ "${#targets[@]}" = 4 ]

step "reaching a pod and its Service"
for target in "${targets[@]}"; do
    eventually fetch client "$target"
    eventually fetch web "$target"
    peer=$(fetch client "$target" | sed 's/\[::ffff:\(.*\)\]/\1/')
    [[ " $(addresses pod/client '{.status.podIPs[*].ip}') " == *" $peer "* ]]
done
skiff status

step "deleting the bridge"
is_isolated
skiff cluster shell server-1 -- ip link delete skiff0
eventually is_isolated
for target in "${targets[@]}"; do eventually fetch client "$target"; done

step "denying all traffic"
skiff apply -f - <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}}}'
for target in "${targets[@]}"; do eventually is_blocked client "$target"; done
