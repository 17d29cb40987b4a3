#!/usr/bin/env bash
# Runs the Vagrant lab with libvirt, without installing either on this host. `./dev lab vm` calls it with the client
# binary in $SKIFF. Needs root. docs/labs.md describes the commands and settings.
#
# Vagrant, libvirt and the VMs run in a sandbox: their own root file system, and their own network, mount and PID
# namespaces. A veth pair connects this host to the lab's private network:
#
#   this host .254 ── skiff-vm ── libvirt's bridge ──┬── server-1 .11
#                                                    └── agent-1  .21
set -euo pipefail
cd "$(dirname "$0")/../.."

state=$PWD/.dev/vm
kubeconfig=$state/secrets/kubeconfig
skiff=${SKIFF:?set it to the path of the skiff binary}
# The settings of `up`, which every later Vagrant command needs too.
settings=()
[ ! -e "$state/settings" ] || mapfile -t settings <"$state/settings"

fail() { printf 'lab: %s\n' "$*" >&2; exit 1; }
setting() { printf '%s\n' "${settings[@]}" | sed -n "s/^$1=//p"; }
servers() { seq -s, -f "https://$(setting SKIFF_NETWORK).%g:6443" 11 $((10 + $(setting SKIFF_SERVERS))); }
client() { KUBECONFIG=$kubeconfig timeout "$(setting SKIFF_WAIT)" "$skiff" --server "$(servers)" "$@"; }
exists() { [ -e "$state/settings" ] || fail "no lab exists; create one with: ./dev lab vm up 1 1"; }
names() { seq -f server-%g "$(setting SKIFF_SERVERS)"; seq -f agent-%g "$(setting SKIFF_AGENTS)"; }
known() { exists; grep -qxF -- "$1" <<<"$(names)" || fail "unknown machine $1; the machines are: $(names | xargs)"; }
address() { echo "$(setting SKIFF_NETWORK).$((${1#*-} + $([[ $1 == server-* ]] && echo 10 || echo 20)))"; }

# Prints the pid of the sandbox's first process.
sandbox_pid() {
    local parent
    parent=$(cat "$state/pid" 2>/dev/null) || return 1
    # The pid may belong to another program by now.
    grep -qsF "$state" "/proc/$parent/cmdline" && grep -o '[0-9][0-9]*' "/proc/$parent/task/$parent/children"
}

in_sandbox() { # [NAME=VALUE...] COMMAND
    local pid
    pid=$(sandbox_pid) || fail "the lab is no longer running; remove it with: ./dev lab vm down"
    nsenter --target "$pid" --mount --pid --net --root --wd -- env -i HOME=/root TERM="${TERM:-dumb}" LANG=C.UTF-8 \
        PATH=/usr/sbin:/usr/bin "$@"
}

virsh() { in_sandbox timeout 120 virsh --quiet --connect qemu:///system "$@"; }
running() { [ "$(virsh domstate "$1")" != "shut off" ]; }
require_running() { known "$1"; running "$1" || fail "$1 is not running"; }

vagrant() {
    local name overrides=()
    for name in SKIFF_SERVER_FLAGS SKIFF_AGENT_FLAGS SKIFF_DEMO; do
        [ ! -v "$name" ] || overrides+=("$name=${!name}")
    done
    in_sandbox VAGRANT_CWD="$PWD/deploy" VAGRANT_HOME="$state/home" VAGRANT_DOTFILE_PATH="$state/vagrant" \
        VAGRANT_DEFAULT_PROVIDER=libvirt VAGRANT_CHECKPOINT_DISABLE=1 "${settings[@]}" "${overrides[@]}" vagrant "$@"
}

# The first process of the sandbox. Everything written to its root file system stays in the lab's state directory.
sandbox_init() { # TOOLS STATE DIRECTORIES
    local root=$2/root directory
    mkdir -p "$root" "$2/upper" "$2/work"
    mount -t overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" overlay "$root"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    mount --rbind /dev "$root/dev"
    mount -t tmpfs tmpfs "$root/run"
    for directory in "${@:2}"; do
        mkdir -p "$root$directory"
        mount --bind "$directory" "$root$directory"
    done
    cd "$root"
    mkdir -p run/lock run/old
    printf '%s\n' 'user = "root"' 'group = "root"' 'dynamic_ownership = 0' 'remember_owner = 0' 'security_driver = "none"' \
        'cgroup_controllers = []' 'namespaces = []' >etc/libvirt/qemu.conf
    pivot_root . run/old
    hash -r
    umount -l /run/old
    ip link set lo up
    virtlogd -d
    libvirtd -d
    touch "$2/ready"
    # This shell reaps the orphaned QEMU processes.
    while :; do sleep 3600; done
}

start_sandbox() { # TOOLS BOX
    local deadline=$((SECONDS + 120))
    env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin setsid unshare --mount --pid --net --fork --kill-child \
        bash -euc "$(declare -f sandbox_init); sandbox_init \"\$@\"" skiff-lab "$1" "$state" "$PWD/deploy" "${2%/*}" \
        </dev/null >"$state/sandbox.log" 2>&1 &
    echo $! >"$state/pid"
    until [ -e "$state/ready" ]; do
        if [ ! -e "/proc/$!" ] || [ "$SECONDS" -ge "$deadline" ]; then
            cat "$state/sandbox.log" >&2
            fail "libvirt did not start, see above"
        fi
        sleep 0.2
    done
}

# /dev/kvm can exist while guests hang, as in some nested VMs, so this starts the box's kernel.
kvm_works() { # BOX
    [ -e /dev/kvm ] || return 1
    echo "checking whether KVM works" >&2
    tar -xOf "$1" box.img >"$state/probe.img"
    in_sandbox timeout --signal KILL 10 qemu-system-x86_64 -accel kvm -cpu host -m 512 -display none -nic none \
        -serial "file:$state/probe.log" -drive "file=$state/probe.img,if=virtio" </dev/null >/dev/null 2>&1 &
    wait $! 2>/dev/null || true
    rm "$state/probe.img"
    grep -qs 'Linux version' "$state/probe.log"
}

# Bytes 18 and 19 of an ELF file name its machine.
is_amd64() { # PACKAGE_OR_BINARY
    [ "$(dpkg-deb --field "$1" Architecture 2>/dev/null)" = amd64 ] || [ "$(od -An -tx1 -j18 -N2 "$1" 2>/dev/null)" = " 3e 00" ]
}

# Copies the package or binary for the VMs into the lab, and prints the setting that names it. By default it packs $skiff.
stage_artifact() {
    local name file
    mkdir "$state/artifact"
    for name in SKIFF_PACKAGE SKIFF_BINARY; do
        [ -n "${!name:-}" ] || continue
        file=$state/artifact/$(basename "${!name}")
        cp "${!name}" "$file" || fail "$name=${!name} is not a file"
        is_amd64 "$file" || fail "$name=${!name} is not a skiff package or binary for amd64; build one with: ./dev dist amd64"
        echo "$name=$file"
    done
    [ -z "${file:-}" ] || return 0
    file=$(SKIFF_DEB_COMPRESSION=0 SKIFF_MAINTAINER='skiff lab <root@localhost>' deploy/package/deb.sh "$skiff" "$state/artifact") || exit
    echo "SKIFF_PACKAGE=$file"
}

# Vagrant merges this file with the lab's Vagrantfile.
write_vagrant_defaults() {
    mkdir -p "$state/home" "$state/consoles"
    cat >"$state/home/Vagrantfile" <<RUBY
Vagrant.configure("2") do |config|
  %w[$(names | xargs)].each do |name|
    config.vm.define name do |node|
      node.vm.provider :libvirt do |vm, override|
        vm.default_prefix, vm.graphics_type = "", "none"
        vm.disk_driver cache: "unsafe"
        vm.random model: "random"
        # vagrant-libvirt 0.11 fails if another provider block follows the one with a serial port. An override comes last.
        override.vm.provider(:libvirt) { |last| last.serial type: "file", source: { path: "$state/consoles/#{name}" } }
      end
    end
  end
end
RUBY
}

# libvirt creates the private network with the first VM.
connect_host() {
    local bridge
    bridge=$(in_sandbox ip -brief address show to "$(setting SKIFF_NETWORK).1" | cut -d' ' -f1)
    [ -n "$bridge" ] || return 0
    # With the spanning tree protocol, a new port would drop frames for several seconds.
    in_sandbox ip link set "$bridge" type bridge stp_state 0
    in_sandbox ip link set host master "$bridge" up
}

# Creates the sandbox and the link to it.
create() { # SERVERS AGENTS
    # RFC 2544 reserves 198.18.0.0/15 for network tests.
    local net=${SKIFF_LAB_NETWORK:-198.19.80} link=${SKIFF_LAB_NAME:-skiff-vm} accelerator=${SKIFF_VM_ACCEL:-} tools box artifact
    case $1 in 1 | 3 | 5) ;; *) fail "the number of servers must be 1, 3 or 5, not $1" ;; esac
    [[ $2 =~ ^[0-9]+$ ]] || fail "the number of agents must be a number, not $2"
    [ ! -e "$state" ] || fail "a lab already exists; remove it with: ./dev lab vm down"
    { [[ $net == *.*.* ]] && ip -4 route show root "$net.0/24" >/dev/null 2>&1; } ||
        fail "SKIFF_LAB_NETWORK must be the first three numbers of a /24, such as 198.19.81, not $net"
    [ -z "$(ip -4 route show root "$net.0/24")" ] ||
        fail "this machine already uses $net.0/24; choose another network with SKIFF_LAB_NETWORK=198.19.81"
    [ ! -e "/sys/class/net/$link" ] || fail "the interface $link already exists; choose another name with SKIFF_LAB_NAME"
    mkdir -p "$state"
    trap down EXIT
    artifact=$(stage_artifact)
    box=$(deploy/lab/box.sh)
    tools=$(deploy/programs.sh vagrant-libvirt)
    start_sandbox "$tools" "$box"
    if [ -z "$accelerator" ]; then
        if kvm_works "$box"; then accelerator=kvm; else accelerator=tcg; fi
    fi
    printf '%s\n' "SKIFF_SERVERS=$1" "SKIFF_AGENTS=$2" "SKIFF_NETWORK=$net" "SKIFF_LAB_NAME=$link" "$artifact" \
        "SKIFF_BOX_URL=file://$box" "SKIFF_VM_ACCEL=$accelerator" "SKIFF_CPUS=${SKIFF_VM_CPUS:-2}" \
        "SKIFF_SERVER_MEMORY=${SKIFF_VM_MEMORY:-1024}" "SKIFF_AGENT_MEMORY=${SKIFF_VM_MEMORY:-1024}" \
        "SKIFF_WAIT=${SKIFF_VM_PATIENCE:-900}" "SKIFF_DEMO=${SKIFF_DEMO:-1}" >"$state/settings"
    mapfile -t settings <"$state/settings"
    write_vagrant_defaults
    vagrant validate </dev/null >/dev/null
    ln -s vagrant/skiff "$state/secrets"
    ip link add "$link" type veth peer name host netns "$(sandbox_pid)"
    ip address add "$net.254/24" dev "$link"
    ip link set "$link" up
    trap - EXIT
    [ "$accelerator" != tcg ] || echo "the VMs are emulated, which takes several minutes for each"
}

# Starts the machines one at a time, as VirtualBox does.
boot() {
    local result=0
    vagrant up --no-parallel --no-destroy-on-error </dev/null || result=$?
    connect_host
    [ "$result" -eq 0 ] || fail "vagrant up failed, see above. Inspect a VM with \`./dev lab vm console server-1\`, try again with" \
        "\`./dev lab vm vagrant up\`, or remove the lab with \`./dev lab vm down\`."
}

# Waits until every node is Ready and reports its VM's current boot. After an outage, Ready alone can be out of date.
wait_ready() {
    local host boot deadline=$((SECONDS + $(setting SKIFF_WAIT)))
    local query='jsonpath={.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status}'
    for host in $(names); do
        boot=$(shell "$host" cat /proc/sys/kernel/random/boot_id </dev/null)
        until [ "$(client get node "$host" -o "$query" 2>/dev/null)" = "$boot True" ]; do
            if [ "$SECONDS" -ge "$deadline" ]; then
                shell "$host" journalctl --unit skiff --lines 20 --no-pager </dev/null >&2
                fail "$host is not Ready after $(setting SKIFF_WAIT) s; its log is above"
            fi
            sleep 2
        done
        echo "$host is Ready"
    done
}

# Waits until all three pods respond to this host through both the NodePort and the Ingress.
wait_for_demo() {
    local output deadline=$((SECONDS + $(setting SKIFF_WAIT)))
    until output=$(client demo) && [ "$(grep -c 'Hello from' <<<"$output")" -eq 6 ]; do
        [ "$SECONDS" -lt "$deadline" ] || fail "not all of the demo's pods respond:"$'\n'"$output"
        sleep 2
    done
    grep -E '^Through|Hello from' <<<"$output"
}

up() {
    create "${1:-1}" "${2:-1}"
    boot
    status
    echo
    echo "Run Vagrant commands with: ./dev lab vm vagrant COMMAND     Remove the lab with: ./dev lab vm down"
}

# Checks that a new lab keeps its nodes and data through `vagrant halt` and `vagrant up`. A failed lab is left running.
check() {
    local keep=no before query=(--namespace skiff-demo get deployment web -o 'jsonpath={.metadata.uid}')
    [ "${1:-}" != --keep ] || { keep=yes; shift; }
    export SKIFF_DEMO=1
    create "${1:-3}" "${2:-1}"
    boot
    wait_ready
    before=$(client "${query[@]}")
    vagrant halt </dev/null
    boot
    wait_ready
    [ "$(client "${query[@]}")" = "$before" ] || fail "the demo's Deployment did not survive the restart"
    wait_for_demo
    status
    [ "$keep" = yes ] || down
    echo "The lab survived vagrant halt and vagrant up. The check took $SECONDS s."
}

shell() { # HOST [COMMAND]
    local options=(-q -i "$state/vagrant/machines/$1/libvirt/private_key" -o StrictHostKeyChecking=no
        -o UserKnownHostsFile=/dev/null -o ConnectTimeout=60 -o ServerAliveInterval=60 "vagrant@$(address "$1")")
    if [ $# -gt 1 ]; then
        in_sandbox ssh "${options[@]}" "sudo bash -lc $(printf %q "${*:2}")"
    else
        in_sandbox ssh -t "${options[@]}" sudo -i
    fi
}

# The bridge drops the frames between two machines' interfaces on the private network.
partition() { # HOST OTHER
    local first second
    mac() { virsh domiflist "$1" | awk '$3 != "vagrant-libvirt" && NF { print $5 }'; }
    first=$(mac "$1") second=$(mac "$2")
    in_sandbox nft "table bridge lab { chain cut { type filter hook forward priority 0; }; }
        add rule bridge lab cut ether saddr $first ether daddr $second drop
        add rule bridge lab cut ether saddr $second ether daddr $first drop"
}

status() {
    exists
    client get nodes -o wide
    client get pods -A -o wide
}

down() {
    local pid link deadline=$((SECONDS + 60))
    link=$(setting SKIFF_LAB_NAME)
    if pid=$(sandbox_pid); then
        [ -z "$link" ] || ip link delete "$link" 2>/dev/null || true
        # The kernel ends every process of a PID namespace with the first one.
        kill -9 "$pid"
        while [ -e "/proc/$pid" ] && [ "$SECONDS" -lt "$deadline" ]; do sleep 0.1; done
    fi
    rm -rf --one-file-system "$state"
}

[ "$(id -u)" -eq 0 ] || fail "this lab requires root: run this command with sudo"
verb=${1:-status}
[ $# -eq 0 ] || shift
case $verb in
    up | check | status | down) "$verb" "$@" ;;
    vagrant)
        exists
        vagrant "$@"
        connect_host
        ;;
    kill) # as a power loss
        require_running "${1:?HOST}"
        virsh destroy "$1"
        ;;
    start | reboot)
        known "${1:?HOST}"
        if running "$1"; then
            [ "$verb" = reboot ] || fail "$1 is already running"
            virsh destroy "$1"
        fi
        virsh start "$1"
        ;;
    pause)
        require_running "${1:?HOST}"
        virsh suspend "$1"
        ;;
    resume)
        require_running "${1:?HOST}"
        virsh resume "$1"
        # The VM's clock stood still.
        shell "$1" date -s "@$(date +%s)" </dev/null >/dev/null
        ;;
    partition)
        known "${1:?HOST OTHER}"; known "${2:?HOST OTHER}"
        partition "$1" "$2"
        ;;
    heal) exists; in_sandbox nft "table bridge lab { }; delete table bridge lab" ;;
    shell)
        require_running "${1:?HOST}"
        shell "$@"
        ;;
    console)
        known "${1:?HOST}"
        cat "$state/consoles/$1"
        ;;
    *) fail "unknown command $verb; expected up [SERVERS [AGENTS]], check [--keep] [SERVERS [AGENTS]], status, partition A B, heal," \
        "kill|start|reboot|pause|resume|console HOST, shell HOST [COMMAND], vagrant COMMAND or down" ;;
esac
