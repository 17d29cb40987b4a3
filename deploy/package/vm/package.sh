#!/bin/bash
# Runs in the machine of run.sh: installs and purges the package, then upgrades the previous release with it.
# It ends with upgrade.sh.
set -Eeuo pipefail
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND"; journalctl --unit skiff --lines 30 --no-pager --output cat' ERR
export DEBIAN_FRONTEND=noninteractive

step() { printf '\n==> %s (%d s)\n' "$1" "$SECONDS"; }
apt() { apt-get -y -qq --no-install-recommends -o Dpkg::Use-Pty=0 "$@"; }
eventually() { for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }
get() { curl --fail --silent --show-error --max-time 10 --header "Host: $1" http://198.19.255.2/; }
containers() {
    skiff --namespace demo get pods -o 'jsonpath={..uid} {..containerID} {..restartCount}'
    pgrep -f 'containerd-shim.*/run/skiff'
}

purge() {
    step "purging the package"
    apt purge skiff
    local left
    left=$(
        find / /run -xdev -name '*skiff*' -not -path '/opt/*' -not -path '/var/log/journal/*' -not -path "$XDG_CACHE_HOME/*"
        find /sys/fs/cgroup -name '*skiff*' -o -name 'kubepods*'
        find /var/log -name pods -o -name containers
        { cat /proc/mounts; ip -o link; ip netns; nft list ruleset; } | grep -v /var/lib/test-machine/ | grep -iE 'skiff|veth|cni' || true
        pgrep -af '/run/skiff|/hello|httpd' || true
    )
    [ -z "$left" ] || { echo "left behind: $left"; false; }
}

step "installing the package on $(sed -n 's/^PRETTY_NAME=//p' /etc/os-release)"
apt install /opt/skiff.deb
useradd --create-home --groups sudo jane
echo 'jane ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/jane
step "running the demo as a user who is not root"
runuser --user jane -- env HOME=/home/jane sh -c 'sudo skiff kubeconfig --merge && skiff demo'
get web.skiff.test
purge

step "installing the previous release with its install.sh"
/opt/previous/install.sh --server --node-label from=previous
eventually skiff image import /opt/images/*.tar
skiff apply -f /opt/previous/demo/demo.yaml
skiff --namespace demo create secret generic kept --from-literal key=value
for deployment in web backend; do skiff --namespace demo rollout status "deployment/$deployment" --timeout 600s; done
eventually get web.demo.test
before=$(containers)

step "upgrading it with the package"
apt install /opt/skiff.deb
[ "$(readlink "/proc/$(systemctl show -P MainPID skiff)/exe")" = /usr/bin/skiff ]
skiff demo
skiff demo --delete
get web.demo.test
skiff version
[ "$(containers)" = "$before" ]
[ "$(skiff --namespace demo get secret kept -o 'jsonpath={.data.key}' | base64 -d)" = value ]
grep -q from=previous "/proc/$(systemctl show -P MainPID skiff)/cmdline"
purge
exec /opt/upgrade
