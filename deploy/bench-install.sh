#!/usr/bin/env bash
# Measures the time from `apt-get install` of the package to a Ready node, on a host with systemd in namespaces that
# already has the dependencies. Five runs. ./dev bench install [PACKAGE]
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/package/common.sh"

package=${1:-${CARGO_TARGET_DIR:-$repository/target}/dist/skiff_${version}_$(dpkg --print-architecture).deb}
[ -e "$package" ] || fail "$package does not exist; run: ./dev dist"
name=skiff-bench-$$
disk=$(mktemp -d)

init() { cut -d' ' -f1 "/proc/$boot/task/$boot/children"; }
host() { nsenter --target "$(init)" --all --root --wd -- bash -c "$1" </dev/null; }
eventually() { host "timeout 120 bash -c 'until $1; do sleep 0.02; done' >/dev/null 2>&1"; }
finish() {
    kill -9 "$(init)" || true
    wait "$boot" 2>/dev/null || true
    find /sys/fs/cgroup -depth -type d -path "*/$name*" -exec rmdir {} +
    ip netns delete "$name"
    rm -rf --one-file-system "$disk"
}

install -D "$package" "$disk/opt/$name.deb"
ip netns add "$name"
printf '%s\n' 'link add eth0 type veth peer name peer' 'address add 198.18.254.2/30 dev eth0' 'link set lo up' \
    'link set peer up' 'link set eth0 up' 'route add default via 198.18.254.1' | ip -n "$name" -batch -
"$repository/e2e/boot.sh" "$name" "$disk" bench "$name" >/dev/null 2>&1 </dev/null &
boot=$!
trap finish EXIT
# The package is visible only after the host has switched to its own root file system.
booted() { host "test -e /opt/$name.deb && systemctl is-active --quiet multi-user.target" 2>/dev/null; }
for _ in $(seq 300); do booted && break; sleep 0.1; done
booted || fail "the host did not boot within 30 s"
# Container images of Debian forbid packages to start services.
host 'rm -f /usr/sbin/policy-rc.d'

times=()
for run in 1 2 3 4 5; do
    begin=$(date +%s%3N)
    host "apt-get install -y /opt/$name.deb" >/dev/null
    eventually 'skiff get nodes --no-headers | grep -w Ready'
    times+=("$(($(date +%s%3N) - begin))")
    echo "run $run: ${times[-1]} ms"
    host 'apt-get purge -y skiff' >/dev/null
done
echo "package size: $(($(stat -c %s "$package") / 1000)) kB"
echo "apt-get install to node Ready, median: $(printf '%s\n' "${times[@]}" | sort -n | sed -n 3p) ms"
