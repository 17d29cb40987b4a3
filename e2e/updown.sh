#!/usr/bin/env bash
# `./dev up` and `./dev down`, as a new user calls them. Afterwards nothing new of skiff's may be on
# the machine, and what others have there must be as it was. What an earlier run of skiff left may go.
set -euo pipefail
cd "$(dirname "$0")/.."

# Rules, tables, links, namespaces, mounts, control groups and run files, a line each.
picture() {
    {
        # Nothing found is a picture, too.
        set +e
        iptables-save 2>/dev/null | grep -iE 'skiff|cni'
        # iptables makes its own tables when it is first asked, and keeps them; whose rules are in them is seen above.
        nft list tables 2>/dev/null | grep -vE '^table ip6? (nat|filter|mangle|raw|security)$'
        ip -o link | awk -F': ' '{print "link " $2}'
        ip netns list | sed 's/^/namespace /'
        awk '{print "mount " $2}' /proc/mounts
        find /sys/fs/cgroup /run/skiff -name '*skiff*'
        ps -eo args= | grep -E 'containerd|skiff' | grep -vE 'grep|updown|dev test|cargo|rustc|ci/run|<defunct>'
        true
    } 2>/dev/null | sort
}

before=$(mktemp) after=$(mktemp)
trap './dev down >/dev/null 2>&1 || true; rm -f "$before" "$after"' EXIT
picture >"$before"
./dev up
./dev down
differences() {
    picture >"$after"
    comm -13 "$before" "$after" | sed 's/^/left behind: /'
    comm -23 "$before" "$after" | grep -vi skiff | sed 's/^/taken away: /'
}
# A process that was just ended may still be seen for a moment.
for _ in $(seq 50); do
    found=$(differences || true)
    [ -z "$found" ] && break
    sleep 0.1
done
if [ -n "$found" ]; then
    printf 'updown: %s\n' "$found" >&2
    exit 1
fi
trap 'rm -f "$before" "$after"' EXIT
