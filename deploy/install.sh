#!/usr/bin/env bash
# Installs the packages that skiff needs, with apt or dnf, and skiff itself as a service. Idempotent; needs root.
# It never removes or downgrades a package, and it uses a containerd and a runc that are already installed.
#
#   install.sh                              the packages alone; with --build, to build it; --demo, to show it
#   install.sh --rust                       also Debian's current Rust toolchain
#   install.sh --dist                       also what ./dev dist needs
#   install.sh --training                   also what the training of ./dev dist needs
#   install.sh --quick-test                 also what ./dev test needs without arguments
#   install.sh --test                       also what all tests need
#   install.sh --bench                      and the programs that the benchmarks measure skiff beside
#   install.sh --server [FLAGS]             and `skiff server FLAGS` as a service that comes back with the host
#   install.sh --agent --server URL ...     the same for `skiff agent`; a token may be in $SKIFF_TOKEN instead
#   install.sh --store --witness ...        the same for a witness, `skiff store --witness`
#   install.sh --uninstall [--data]         takes the service away; with --data also what it has kept
#
# The program is $SKIFF_BINARY, or the one built here, or the one beside this script. A further call with other flags
# or another program restarts the service; containers go on meanwhile.
#
#   SKIFF_PACKAGE=FILE.deb     installs that package instead of a binary
#   SKIFF_WAIT=SECONDS         how long to wait for the service to be ready: 300 by default, 0 for not at all
#   SKIFF_SKIP_START=1         installs the service without starting it, as before a restore
#   HTTPS_PROXY, HTTP_PROXY, NO_PROXY    are passed on to the service
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
program=/usr/local/bin/skiff
unit=/etc/systemd/system/skiff.service
shutdown_unit=/etc/systemd/system/skiff-shutdown.service
drop=$unit.d
conf=/etc/skiff

fail() { printf 'install.sh: %s\n' "$*" >&2; exit 1; }

run=(iptables nftables ca-certificates)
# Debian's packages conflict with Docker's containerd.io, which provides both programs.
command -v containerd >/dev/null || run+=(containerd)
command -v runc >/dev/null || run+=(runc)
build=(protobuf-compiler libprotobuf-dev gcc libc6-dev)
dist=(binutils mmdebstrap debian-archive-keyring python3-venv xz-utils)
training=(busybox-static curl docker-registry iproute2 nghttp2-client python3)
quick_test=(bind9-dnsutils binutils busybox-static containernetworking-plugins curl debian-archive-keyring dnsmasq-base dnsperf e2fsprogs etcd-client etcd-server iputils-ping kmod musl-tools nghttp2-client openssl procps python3 python3-grpcio python3-venv python3-websockets shellcheck)
# The last line builds the test machine's kernel.
test=("${dist[@]}" chromium createrepo-c dnf docker-registry libfaketime lintian pebble redis-server rpm slirp4netns systemd uidmap vagrant wireguard-tools xfsprogs
    bc bison flex make)
peers=(haproxy ipvsadm nginx unbound)
# The services that the test and benchmark packages would enable at boot, where they take skiff's ports.
declare -A units=([docker-registry]=docker-registry [etcd-server]=etcd [redis-server]=redis-server [haproxy]=haproxy [ipvsadm]=ipvsadm [nginx]=nginx [unbound]=unbound)

# A kubectl of another source owns the same file. The skiff package's stand-in does not count.
if ! kubectl=$(command -v kubectl) || cmp -s "$kubectl" /usr/share/skiff/kubectl; then quick_test+=(kubernetes-client); fi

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
    local missing=() package
    for package in "$@"; do
        installed "$package" || missing+=("$package")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    [ "$(id -u)" -eq 0 ] || fail "not root; run: sudo apt-get install --no-remove ${missing[*]}"
    echo "installing: ${missing[*]}"
    apt_get update -qq
    apt_install "${missing[@]}"
    for package in "${missing[@]}"; do
        [ -z "${units[$package]:-}" ] || systemctl disable --quiet "${units[$package]}"
    done
}

apt_install() { # PACKAGES_OR_FILES
    local affected policy=${DPKG_ROOT:-}/usr/sbin/policy-rc.d
    affected=$(conflicts "$@")
    [ -z "$affected" ] || fail "installing $* would remove or downgrade: $affected. Nothing was changed." \
        "Install versions that are compatible with your packages, then run this command again."
    # Debian starts services of packages at once; skiff starts its own containerd.
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod +x "$policy"
        trap 'rm -f "${DPKG_ROOT:-}/usr/sbin/policy-rc.d"' EXIT
    fi
    apt_get install -y -q --no-remove --reinstall -o DPkg::Options::=--force-confold "$@"
}

# Installs the programs that a node runs. Without apt, they are looked up by their commands.
runtime_packages() {
    local pair missing=()
    if command -v apt-get >/dev/null; then
        packages "${run[@]}"
        return
    fi
    for pair in iptables:iptables nft:nftables containerd:containerd; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    # Both containerd packages bring a runc. Docker's conflicts with a separate one.
    [[ " ${missing[*]} " == *" containerd "* ]] || command -v runc >/dev/null || missing+=(runc)
    [ "${#missing[@]}" -gt 0 ] || return 0
    command -v dnf >/dev/null || fail "this host has neither apt nor dnf; install these, then run this command again: ${missing[*]}"
    [ "$(id -u)" -eq 0 ] || fail "not root; run: sudo dnf install ${missing[*]}"
    echo "installing: ${missing[*]}"
    dnf install -y --setopt=strict=True --setopt=obsoletes=False --setopt=install_weak_deps=False "${missing[@]}" ||
        fail "dnf cannot install ${missing[*]}. RHEL and its rebuilds have no containerd package of their own:" \
            "enable EPEL or Docker's repository, then run this command again."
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
        chmod "$2" "$1"
    else
        sync "$new"
        mv -f "$new" "$1"
        sync "${1%/*}"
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

check_binary() { # FILE
    local output
    output=$(timeout 60 "$1" --version 2>&1) && [[ $output == skiff* ]] ||
        fail "$1 does not run on this host: ${output:-no output}"$'\n'"Use a skiff release for Linux on $(uname -m)." \
            "Nothing was changed."
}

# skiff parses the flags that come before --help, and starts nothing.
check_flags() { # BINARY ROLE FLAGS
    local output
    output=$(timeout 60 "$@" --help 2>&1) || fail "$output"$'\n'"The service's flags were not changed."
}

check_package() { # FILE
    local name architecture
    command -v apt-get >/dev/null || fail "SKIFF_PACKAGE needs apt; on this host, use the .tar.gz archive"
    name=$(dpkg-deb --field "$1" Package 2>/dev/null) && [ "$name" = skiff ] || fail "SKIFF_PACKAGE=$1 is not a skiff package"
    architecture=$(dpkg-deb --field "$1" Architecture)
    [ "$architecture" = "$(dpkg --print-architecture)" ] ||
        fail "$1 is for $architecture; use the package for $(dpkg --print-architecture). Nothing was changed."
}

# Builds of one version can differ, so the files' checksums decide whether the package is already installed.
install_package() { # FILE
    ! installed skiff || [ "$(dpkg-deb --info "$1" md5sums)" != "$(dpkg-query --control-show skiff md5sums)" ] || return 0
    apt_install "$(realpath "$1")"
    changed=yes
}

# Prints the proxy variables that are set, as lines of a systemd environment file.
proxy_variables() {
    local name
    for name in HTTP_PROXY HTTPS_PROXY NO_PROXY http_proxy https_proxy no_proxy; do
        [ -z "${!name:-}" ] || printf '%s="%s"\n' "$name" "$(sed 's/["`$\\]/\\&/g' <<<"${!name}")"
    done
}

start() { # ROLE SECONDS
    local verb=start problem
    [ "$changed" = no ] || verb=restart
    if [ "${SKIFF_SKIP_START:-}" = 1 ]; then
        echo "skiff $1 is installed, and was not started. To start it: systemctl start skiff"
    elif [ "$2" -eq 0 ]; then
        systemctl --no-block "$verb" skiff.service
        echo "skiff $1 is starting. See: systemctl status skiff, journalctl -u skiff"
    elif timeout --foreground "$2" systemctl "$verb" skiff.service; then
        problem=$(systemctl show --property StatusText --value skiff.service)
        [ -z "$problem" ] || fail "skiff $1 has started, but has a problem: $problem"
        echo "skiff $1 is running. See: systemctl status skiff, journalctl -u skiff"
    else
        journalctl --unit skiff.service --lines 20 --no-pager --output cat >&2 || true
        fail "skiff $1 failed or was not ready within $2 s; its log is above. See also: systemctl status skiff"
    fi
}

drop_in() { # FILE yes|no
    if [ "$2" = yes ]; then
        put "$drop/$1" 644 <"$here/systemd/$1"
    elif [ -e "$drop/$1" ]; then
        rm -f "$drop/$1"
        changed=yes
    fi
}

service() { # ROLE FLAGS
    local role=$1 token=${SKIFF_TOKEN:-} args=() file alone=no
    local package=${SKIFF_PACKAGE:-} wait=${SKIFF_WAIT:-300} proxies binary=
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
    [[ $wait =~ ^[0-9]+$ ]] || fail "SKIFF_WAIT must be a number of seconds, not $wait"
    if [ -n "$package" ]; then
        [ -z "${SKIFF_BINARY:-}" ] || fail "set only one of SKIFF_PACKAGE and SKIFF_BINARY"
        check_package "$package"
    elif ! installed skiff; then
        binary=$(binary)
        check_binary "$binary"
        check_flags "$(realpath "$binary")" "$role" "${args[@]}"
        [ ! -e "$conf/config.yaml" ] || [ "$role" = store ] || [[ " ${args[*]} " == *" --config "* ]] ||
            echo "install.sh: warning: the service ignores $conf/config.yaml unless you pass --config $conf/config.yaml" >&2
    elif [ -n "${SKIFF_BINARY:-}" ] || [ -e "$here/skiff" ]; then
        fail "skiff is installed as a package: upgrade it with a .deb file, or first run: sudo apt-get remove skiff"
    fi
    [ "$role" = store ] || runtime_packages
    (umask 022; mkdir -p "$conf" "$drop")
    if [ -n "$package" ]; then
        install_package "$package"
    elif [ -n "$binary" ]; then
        [[ $(readlink -f "$binary") != */debug/skiff ]] ||
            echo "install.sh: warning: $binary is an unoptimized build. For real use, run: cargo build --release -p skiff" >&2
        mkdir -p "${program%/*}"
        [ "$binary" = "$program" ] || put "$program" 755 <"$binary"
        put "$unit" 644 <"$here/systemd/skiff.service"
        put "$shutdown_unit" 644 <"$here/systemd/skiff-shutdown.service"
        # Modules are the kernel's: a container that plays the host has those of its host.
        if command -v modprobe >/dev/null; then
            put /etc/modules-load.d/skiff.conf 644 <<<$'overlay\nbr_netfilter'
        fi
    fi
    [ -n "$binary" ] || check_flags /usr/bin/skiff "$role" "${args[@]}"
    # A proxy's URL can contain a password.
    proxies=$(proxy_variables)
    [ -z "$proxies" ] || put "$conf/proxy.env" 600 <<<"$proxies"
    if [ -n "$token" ]; then
        put "$conf/token" 600 <<<"$token"
    fi
    [ ! -e "$conf/token" ] || [[ " ${args[*]} " == *" --token-file $conf/token "* ]] || args+=(--token-file "$conf/token")
    put "$conf/service.env" 600 <<<"SKIFF_ARGS=$role ${args[*]}"
    drop_in control-plane.conf "$alone"
    [[ " ${args[*]} " == *" --api-virtual-ip"[\ =]* ]] || alone=no
    drop_in virtual-ip.conf "$alone"
    modprobe -a overlay br_netfilter 2>/dev/null || true
    systemctl daemon-reload
    systemctl enable --quiet skiff.service
    start "$role" "$wait"
}

uninstall() {
    local data=() flags=() arguments word words
    [ "${1:-}" != --data ] || data=(--data)
    if installed skiff; then
        apt_get "$([ "${#data[@]}" -gt 0 ] && echo purge || echo remove)" -y -q skiff
        return
    fi
    # As in systemd, a backslash continues a line, and the last assignment counts.
    arguments=$(sed -n '/^[#;]/d; :join; /\\$/ { N; s/\\\n//; b join; }; s/^ *SKIFF_ARGS=//p' "$conf/service.env" 2>/dev/null | tail -n 1 | tr -d "\"'") || true
    read -ra words <<<"$arguments"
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
    systemctl stop skiff-shutdown.service 2>/dev/null || true
    if [[ $arguments == "store "* ]]; then
        # A witness has no containers or network setup.
        [ "${#data[@]}" -eq 0 ] || ! grep -qE -- '--data-dir[ =]/var/lib/skiff-witness( |$)' <<<"$arguments" ||
            "$program" cleanup --data --disable-agent --data-dir /var/lib/skiff-witness --run-dir /run/skiff-witness \
                --log-dir /run/skiff-witness --write-kubeconfig /run/skiff-witness/none ||
            fail "/var/lib/skiff-witness was not deleted; fix the errors above, or remove it yourself"
    elif [ -x "$program" ]; then
        "$program" cleanup "${data[@]}" "${flags[@]}" || fail "cleanup failed; fix the errors above and run this command again"
    elif [ "${#data[@]}" -gt 0 ] && [ -e /var/lib/skiff ]; then
        fail "skiff is not installed, so nothing was deleted: remove /var/lib/skiff and $conf yourself"
    fi
    rm -rf --one-file-system "$unit" "$shutdown_unit" "$drop" /etc/modules-load.d/skiff.conf "$conf/service.env" "$program"
    # With the data it knows the cluster without a token.
    [ "${#data[@]}" -eq 0 ] || rm -f "$conf/token" "$conf/proxy.env"
    rmdir "$conf" 2>/dev/null || true
    systemctl daemon-reload
    echo "skiff is uninstalled$([ "${#data[@]}" -gt 0 ] || echo "; its data remains in /var/lib/skiff, or in the directory set with --data-dir")"
}

case "${1:-}" in
    --server | --agent | --store) role=${1#--}; shift; service "$role" "$@"; exit ;;
    --uninstall) uninstall "${2:-}"; exit ;;
esac
[ $# -gt 0 ] || { runtime_packages; exit; }
command -v apt-get >/dev/null || fail "$1 needs Debian or Ubuntu. To build elsewhere, install Rust, gcc and protoc yourself."
wanted=("${run[@]}") programs=()
for arg in "$@"; do
    case "$arg" in
        --build) wanted+=("${build[@]}") ;;
        --rust) wanted+=(cargo-web rust-web-clippy rustfmt-web) ;;
        --demo) wanted+=("${build[@]}" busybox-static curl python3) ;;
        --dist) wanted+=("${build[@]}" "${dist[@]}") ;;
        --training) wanted+=("${training[@]}") ;;
        --quick-test) wanted+=("${build[@]}" "${quick_test[@]}") programs+=(etcd) ;;
        --test) wanted+=("${build[@]}" "${quick_test[@]}" "${test[@]}") programs+=(etcd) ;;
        --bench) wanted+=("${build[@]}" "${quick_test[@]}" "${test[@]}" "${peers[@]}" rsync) programs+=(qemu kubectl kube-apiserver restic) ;;
        *) echo "install.sh: unknown argument $arg; see the usage at the top of this file" >&2; exit 2 ;;
    esac
done
packages "${wanted[@]}"
[ "${#programs[@]}" -eq 0 ] || "$here/programs.sh" "${programs[@]}" >/dev/null ||
    echo "install.sh: some programs are missing, so the tests and benchmarks that need them will fail" >&2
