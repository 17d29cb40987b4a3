#!/usr/bin/env bash
# Installs what a bare Debian 12 lacks to run skiff, and skiff itself as a service. Idempotent; needs root.
# It never removes or downgrades a package, and it uses a containerd and a runc that are already installed.
#
#   install.sh                              the packages alone; with --build, to build it; --demo, to show it
#   install.sh --rust                       also Debian's current Rust toolchain
#   install.sh --test                       also what the tests need
#   install.sh --bench                      and the programs that the benchmarks measure skiff beside
#   install.sh --server [FLAGS]             and `skiff server FLAGS` as a service that comes back with the host
#   install.sh --agent --server URL ...     the same for `skiff agent`; a token may be in $SKIFF_TOKEN instead
#   install.sh --uninstall [--data]         takes the service away; with --data also what it has kept
#
# The program is $SKIFF_BINARY, or the one built here, or the one beside this script. A further call with other flags
# or another program restarts the service; containers go on meanwhile.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
program=/usr/local/bin/skiff
unit=/etc/systemd/system/skiff.service
conf=/etc/skiff

fail() { printf 'install.sh: %s\n' "$*" >&2; exit 1; }

run=(iptables nftables iproute2 conntrack ca-certificates)
# Debian's packages conflict with Docker's containerd.io, which provides both programs.
command -v containerd >/dev/null || run+=(containerd)
command -v runc >/dev/null || run+=(runc)
build=(protobuf-compiler libprotobuf-dev gcc libc6-dev)
test=(bind9-dnsutils busybox-static curl dnsmasq-base dnsperf docker-registry cpio e2fsprogs etcd-client etcd-server kmod nghttp2-client containernetworking-plugins python3 python3-grpcio python3-venv python3-websockets iputils-ping musl-tools openssl procps redis-server shellcheck systemd vagrant)
peers=(haproxy ipvsadm nginx unbound)
# The services that the test and benchmark packages would enable at boot, where they take skiff's ports.
declare -A units=([docker-registry]=docker-registry [etcd-server]=etcd [redis-server]=redis-server [haproxy]=haproxy [ipvsadm]=ipvsadm [nginx]=nginx [unbound]=unbound)

# A kubectl of another source owns the same file.
command -v kubectl >/dev/null || test+=(kubernetes-client)

installed() { dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q ' ok installed$'; }

# A machine that has just booted may be running its daily updates. The host's apt settings must not allow more than this.
apt_get() {
    LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 -o APT::Get::AutomaticRemove=false \
        -o APT::Get::allow-downgrades=false -o APT::Get::force-yes=false --no-install-recommends "$@"
}

# Prints the packages that apt would remove or downgrade in order to install these.
conflicts() {
    local plan
    plan=$(apt_get install --simulate "$@" 2>&1) || fail "apt cannot install $*:"$'\n'"$plan"
    awk '/^The following packages will be (REMOVED|DOWNGRADED)/ { listed = 1; next } !/^ / { listed = 0 } listed' <<<"$plan" | xargs
}

packages() {
    local missing=() package affected policy=${DPKG_ROOT:-}/usr/sbin/policy-rc.d
    for package in "$@"; do
        installed "$package" || missing+=("$package")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    [ "$(id -u)" -eq 0 ] || fail "not root; run: sudo apt-get install --no-remove ${missing[*]}"
    echo "installing: ${missing[*]}"
    apt_get update -qq
    affected=$(conflicts "${missing[@]}")
    [ -z "$affected" ] || fail "installing ${missing[*]} would remove or downgrade: $affected. Nothing was changed." \
        "Install versions that are compatible with your packages, then run this command again."
    # Debian starts services of packages at once; skiff starts its own containerd.
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod +x "$policy"
        trap 'rm -f "${DPKG_ROOT:-}/usr/sbin/policy-rc.d"' EXIT
    fi
    apt_get install -y -q --no-remove "${missing[@]}"
    for package in "${missing[@]}"; do
        [ -z "${units[$package]:-}" ] || systemctl disable --quiet "${units[$package]}"
    done
}

# Writes stdin to a file unless it is there as it should be; `changed` says whether anything was written.
changed=no
put() { # FILE MODE
    local new
    new=$(mktemp "$1.XXXXXX")
    cat >"$new"
    chmod "$2" "$new"
    if cmp -s "$new" "$1"; then
        rm -f "$new"
    else
        mv -f "$new" "$1"
        changed=yes
    fi
}

binary() {
    local file
    for file in "${SKIFF_BINARY:-}" "$here/../target/release/skiff" "$here/skiff" "$program"; do
        [ -x "$file" ] && [ -f "$file" ] && { echo "$file"; return; }
        [ -z "${SKIFF_BINARY:-}" ] || fail "SKIFF_BINARY=$SKIFF_BINARY is not an executable file"
    done
    fail "no skiff binary found: copy it from another host to $here/skiff, set \$SKIFF_BINARY," \
        "or build it (cargo build --release -p skiff)"
}

service() { # ROLE FLAGS
    local role=$1 token=${SKIFF_TOKEN:-} args=() file drop=/etc/systemd/system/skiff.service.d alone=no
    shift
    while [ $# -gt 0 ]; do
        case $1 in
            # Not where every user of the host can read it.
            --token) token=${2:?--token needs a value}; shift ;;
            --token=*) token=${1#--token=} ;;
            --config=* | --private-registry=* | --*file=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
            # The service runs in /, so a path relative to the current directory must become absolute.
            --config | --private-registry | --*file)
                file=${2:?$1 needs a value}
                [ -e "/$file" ] || [ ! -e "$file" ] || file=$(realpath -s "$file")
                args+=("$1")
                set -- "$file" "${@:3}"
                continue
                ;;
            *[[:space:]]*) fail "the flag $1 contains a space: put it in a configuration file and pass that with --config" ;;
            *) args+=("$1"); [ "$1" != --disable-agent ] || alone=yes ;;
        esac
        shift
    done
    [ "$(id -u)" -eq 0 ] || fail "installing a service requires root: run this command with sudo"
    command -v systemctl >/dev/null || fail "this host has no systemd: run \`skiff $role\` with its own init system"
    file=$(binary)
    packages "${run[@]}"
    [[ $(readlink -f "$file") != */debug/skiff ]] ||
        echo "install.sh: warning: $file is an unoptimized build. For real use, run: cargo build --release -p skiff" >&2
    mkdir -p "$conf" "$drop" "${program%/*}"
    [ "$file" = "$program" ] || put "$program" 755 <"$file"
    if [ -n "$token" ]; then
        put "$conf/token" 600 <<<"$token"
    fi
    [ ! -e "$conf/token" ] || [[ " ${args[*]} " == *" --token-file $conf/token "* ]] || args+=(--token-file "$conf/token")
    put "$conf/service.env" 644 <<<"SKIFF_ARGS=$role ${args[*]}"
    put "$unit" 644 <"$here/systemd/skiff.service"
    if [ "$alone" = yes ]; then
        put "$drop/control-plane.conf" 644 <"$here/systemd/control-plane.conf"
    elif [ -e "$drop/control-plane.conf" ]; then
        rm -f "$drop/control-plane.conf"
        changed=yes
    fi
    # Modules are the kernel's: a container that plays the host has those of its host.
    if command -v modprobe >/dev/null; then
        put /etc/modules-load.d/skiff.conf 644 <<<$'overlay\nbr_netfilter'
        modprobe -a overlay br_netfilter 2>/dev/null || true
    fi
    systemctl daemon-reload
    systemctl enable --quiet skiff.service
    if [ "$changed" = yes ]; then
        systemctl restart skiff.service
    else
        systemctl start skiff.service
    fi
    echo "skiff $role is running. See: systemctl status skiff, journalctl -u skiff"
}

uninstall() {
    local data=() flags=() word words
    [ "${1:-}" != --data ] || data=(--data)
    read -ra words <<<"$(sed -n 's/^SKIFF_ARGS=[a-z]* *//p' "$conf/service.env" 2>/dev/null)"
    # Of the service's flags those that say where things are.
    while [ "${#words[@]}" -gt 0 ]; do
        word=${words[0]}
        words=("${words[@]:1}")
        case $word in
            --*-dir=* | --config=* | --containerd-address=* | --disable=* | --write-kubeconfig=* | --disable-agent) flags+=("$word") ;;
            --*-dir | --config | --containerd-address | --disable | --write-kubeconfig)
                flags+=("$word" "${words[0]:-}")
                words=("${words[@]:1}")
                ;;
        esac
    done
    systemctl disable --quiet --now skiff.service 2>/dev/null || true
    if [ -x "$program" ]; then
        "$program" cleanup "${data[@]}" "${flags[@]}" || fail "cleanup failed; fix the errors above and run this command again"
    elif [ "${#data[@]}" -gt 0 ] && [ -e /var/lib/skiff ]; then
        fail "skiff is not installed, so nothing was deleted: remove /var/lib/skiff and $conf yourself"
    fi
    rm -rf "$unit" /etc/systemd/system/skiff.service.d /etc/modules-load.d/skiff.conf "$conf/service.env" "$program"
    # With the data it knows the cluster without a token.
    [ "${#data[@]}" -eq 0 ] || rm -f "$conf/token"
    rmdir "$conf" 2>/dev/null || true
    systemctl daemon-reload
    echo "skiff is uninstalled$([ "${#data[@]}" -gt 0 ] || echo "; its data remains in /var/lib/skiff, or in the directory set with --data-dir")"
}

case "${1:-}" in
    --server | --agent) role=${1#--}; shift; service "$role" "$@"; exit ;;
    --uninstall) uninstall "${2:-}"; exit ;;
esac
wanted=("${run[@]}") programs=()
for arg in "$@"; do
    case "$arg" in
        --build) wanted+=("${build[@]}") ;;
        --rust) wanted+=(cargo-web rust-web-clippy rustfmt-web) ;;
        --demo) wanted+=("${build[@]}" busybox-static curl python3) ;;
        --test) wanted+=("${build[@]}" "${test[@]}") programs+=(etcd) ;;
        --bench) wanted+=("${build[@]}" "${test[@]}" "${peers[@]}" wrk) programs+=(qemu kubectl kube-apiserver) ;;
        *) echo "install.sh: unknown argument $arg; see the usage at the top of this file" >&2; exit 2 ;;
    esac
done
packages "${wanted[@]}"
[ "${#programs[@]}" -eq 0 ] || "$here/programs.sh" "${programs[@]}" >/dev/null ||
    echo "install.sh: some programs are missing, so the tests and benchmarks that need them will fail" >&2
