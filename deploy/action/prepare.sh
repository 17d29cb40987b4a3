#!/usr/bin/env bash
# prepare.sh BINARY: lets the users of a Debian or Ubuntu host run `skiff cluster` with this binary. Needs root.
set -euo pipefail

binary=$(realpath "${1:?the path of the skiff binary}")
missing=()
for pair in containerd:containerd runc:runc nft:nftables newuidmap:uidmap slirp4netns:slirp4netns; do
    command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
done
if [ ${#missing[@]} -gt 0 ]; then
    apt-get update -qq
    apt-get install -qq --no-install-recommends "${missing[@]}"
fi
[ -d /proc/sys/net/bridge ] || modprobe br_netfilter
if grep -qsx 1 /proc/sys/kernel/apparmor_restrict_unprivileged_userns; then
    profile=$(<"$(dirname "$0")/../package/apparmor")
    apparmor_parser --replace --skip-cache <<<"${profile/skiff \/usr\/bin\/skiff/"\"$binary\""}"
fi
