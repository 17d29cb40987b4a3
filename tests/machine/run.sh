#!/usr/bin/env bash
# Runs a command on a fresh Debian 13 machine, and exits with its status. README.md describes the machine and the options.
set -euo pipefail
# shellcheck source=tests/machine/common.sh
. "$(dirname "$0")/common.sh"

cpus=2
memory=2048
contents=base
kernel_arguments=(rw oops=panic printk.time=1)
results=
timeout_seconds=1740
paths=("$repository" "$cache")

parse_options() {
    while [[ ${1:-} == --* ]]; do
        case $1 in
            --cpus=*) cpus=${1#*=} ;;
            --memory=*) memory=${1#*=} ;;
            --kernel-argument=*) kernel_arguments+=("${1#*=}") ;;
            --all-packages) contents=full ;;
            --packages=*) contents=${1#*=} ;;
            --fresh=*) contents=fresh-${1#*=} ;;
            --share=*) paths+=("${1#*=}") ;;
            --results=*) results=$(realpath -m "${1#*=}") ;;
            --timeout=*) timeout_seconds=${1#*=} ;;
            *) fail "unknown option $1; see $here/README.md" ;;
        esac
        shift
    done
    [ $# -gt 0 ] || fail "usage: run.sh [OPTION...] COMMAND [ARGUMENT...]; see $here/README.md"
    command=("$@")
}

# In its own mount namespace, an interrupted build leaves no mounts behind.
find_disk() { unshare --mount "$here/disk.sh" "$@"; }

# A host that is itself a VM may offer KVM although its guests hang, so this boots one. The result holds until a reboot.
kvm_works() {
    local verdict=$cache/machine/kvm boot result=no
    [ -w /dev/kvm ] && grep -qwE 'vmx|svm' /proc/cpuinfo || return 1
    boot=$(cat /proc/sys/kernel/random/boot_id)
    if ! grep -qs "^$boot " "$verdict"; then
        find_disk qemu base >/dev/null || exit
        "$programs" qemu >/dev/null || exit
        ! SKIFF_MACHINE=kvm "$0" --timeout=90 true >/dev/null 2>&1 || result=yes
        echo "$boot $result" >"$verdict"
    fi
    grep -qx "$boot yes" "$verdict"
}

choose_machine() {
    machine=${SKIFF_MACHINE:-}
    if [ -z "$machine" ]; then
        machine=uml
        ! kvm_works || machine=kvm
    fi
    case $machine in
        uml)
            program=$("$here/kernel.sh")/linux
            disk=$(find_disk uml "$contents")
            ;;
        kvm | emulated)
            program=$("$programs" qemu)
            disk=$(find_disk qemu "$contents")
            ;;
        *) fail "SKIFF_MACHINE must be kvm, uml or emulated, not $machine" ;;
    esac
}

# Writes the script that the machine runs, and the list of the host's paths that it sees.
prepare_share() {
    local name path
    mkdir -p "$work/share/paths" "$work/share/results"
    cp "$here/guest.sh" "$work/share/"
    touch "$work/share/output"
    echo 1 >"$work/share/next-boot"
    for name in CARGO_TARGET_DIR SKIFF_BIN SKIFF_RELEASE_BIN SKIFF_TEST_DATA; do
        [ -z "${!name:-}" ] || paths+=("${!name}")
    done
    [[ ${command[0]} != */* ]] || [[ $(realpath -s "${command[0]}") == "$repository"/* ]] || paths+=("${command[0]}")
    for path in "${paths[@]}"; do
        realpath -es "$path" || fail "cannot share $path with the machine"
    done | sort -u >"$work/share/paths.txt"
    {
        for name in $(compgen -e | grep -E '^(SKIFF_.*|RUST_.*|CASES|CHANGES|SEED)$'); do
            printf 'export %s=%q\n' "$name" "${!name}"
        done
        printf 'export XDG_CACHE_HOME=%q\n' "${cache%/*}"
        printf 'cd %q 2>/dev/null\n' "$PWD"
        printf '%q ' exec "${command[@]}"
    } >"$work/share/command"
}

run() {
    timeout --foreground --signal=KILL "$timeout_seconds" unshare --mount --net --pid --fork --kill-child \
        "$here/boot.sh" "$machine" "$program" "$disk" "$work" "$cpus" "$memory" "${kernel_arguments[@]}" \
        </dev/null >"$work/console" 2>&1 &
    machine_pid=$!
    tail --follow --lines=+1 --sleep-interval=0.2 --pid="$machine_pid" "$work/share/output" &
    wait
    machine_pid=
}

# shellcheck disable=SC2317 # The trap calls it.
clean_up() {
    [ -z "$machine_pid" ] || pkill -KILL --parent "$machine_pid" || true
    wait
    rm -rf --one-file-system "$work"
}

machine_pid=
parse_options "$@"
[ -z "${SKIFF_MACHINE_BOOT:-}" ] || fail "this is already the test machine, and it cannot start another one"
[ "$(id -u)" -eq 0 ] || fail "the machine's disk and namespaces need root: run this command with sudo"
[ "$(uname -m)" = x86_64 ] || fail "the machine needs an amd64 host"
choose_machine
work=$(mktemp -d --tmpdir skiff-machine.XXXXXX)
trap clean_up EXIT
prepare_share
run
if [ -n "$results" ]; then
    mkdir -p "$results"
    cp -r "$work/share/results/." "$work/console" "$results/"
fi
if [ ! -s "$work/share/status" ]; then
    tail -n 40 "$work/console" >&2
    fail "the machine stopped early, or ran for more than $timeout_seconds s. The end of its console is above."
fi
exit "$(cat "$work/share/status")"
