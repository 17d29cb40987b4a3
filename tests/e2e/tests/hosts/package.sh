#!/bin/bash
# Runs in the test machine, at each of two boots: package.sh DIRECTORY_WITH_THE_PACKAGE
set -Eeuo pipefail
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND"; journalctl --unit skiff --lines 40 --no-pager --output cat' ERR

step() { printf '==> %s (%d s)\n' "$1" "$SECONDS"; }
get_demo() { curl --fail --silent --show-error --max-time 10 --header 'Host: web.skiff.test' "$@" http://198.19.255.2/; }
no_denials() { ! journalctl --dmesg --grep 'apparmor="DENIED"' --quiet --no-pager; }

if [ "$SKIFF_MACHINE_BOOT" -eq 1 ]; then
    step "installing the package"
    printf '%s\n' EDITOR=vi 'export https_proxy="http://127.0.0.1:1"' >/etc/environment
    dpkg --install "$1"/skiff_*.deb
    [ "$(cat /etc/skiff/proxy.env)" = 'https_proxy="http://127.0.0.1:1"' ]
    [ "$(stat --format %a /etc/skiff/proxy.env)" = 600 ]
    skiff wait node/machine --for condition=Ready --timeout 5m
    step "running the demo"
    skiff demo
    get_demo
    step "checking the host"
    skiff check --pods
    skiff status
    no_denials
    step "rebooting"
    touch /run/reboot-test-machine
    exit
fi

step "waiting for the demo"
get_demo --retry 300 --retry-all-errors --retry-delay 1 2>/dev/null
failed=$(skiff get pods --all-namespaces --field-selector status.phase=Failed --output name)
[ -z "$failed" ]
no_denials

step "purging the package"
dpkg --purge skiff
left=$(
    find /etc /run /var/lib /sys/fs/cgroup -xdev -maxdepth 3 \( -name '*skiff*' -o -name 'kubepods*' \) ! -path '/var/lib/test-machine/*'
    { ip -o link; nft list ruleset; } | grep -E 'skiff|veth' || true
    pgrep -af '/run/skiff|/hello' || true
)
[ -z "$left" ] || { echo "left behind: $left"; false; }
