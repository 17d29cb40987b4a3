#!/usr/bin/env bash
# A lab of virtual machines on this one, with Debian's own kernel: for what depends on the kernel, and to see machines
# boot. `./dev lab vm up 1 1` calls it; $SKIFF is the binary. Needs root, e2fsprogs, kmod, cpio and ruby.
#
#   this machine .254 ── skiff-vm ──┬── server-1 .1
#                                   └── agent-1  .11
#
# A machine's disk has the programs below out of this host's packages, the kernel's modules, and skiff. All know the
# cluster's authority and one token, so that they may start in any order (secrets.rb).
set -euo pipefail
cd "$(dirname "$0")/../.."

state=$PWD/.dev/vm
# Of 198.18.0.0/15, which RFC 2544 sets aside for tests of network devices.
net=$(cat "$state/network" 2>/dev/null || echo "${SKIFF_LAB_NETWORK:-198.19.80}")
skiff=${SKIFF:?set it to the path of the skiff binary}
lab=${SKIFF_LAB_NAME:-skiff-vm}
switch=$lab-link
cache=${SKIFF_VM_CACHE:-${TMPDIR:-/tmp}/skiff-vm}
image=linux-image-cloud-amd64
programs=(containerd containerd-shim-runc-v2 runc nft iptables iptables-save iptables-restore ip6tables ip6tables-save
    ip6tables-restore conntrack ip bridge sysctl mount umount)
# Emulated machines are slow.
patience=${SKIFF_VM_PATIENCE:-420}

fail() { printf 'lab: %s\n' "$*" >&2; exit 1; }
names() { ls "$state/hosts" 2>/dev/null || true; }
address() { cat "$state/hosts/$1/address"; }
known() { [ -d "$state/hosts/$1" ] || fail "unknown machine $1; the machines are: $(names | xargs)"; }
client() { KUBECONFIG=$state/secrets/kubeconfig timeout 20 "$skiff" "$@"; }

pid_of() {
    local pid
    pid=$(cat "$state/hosts/$1/pid" 2>/dev/null) || return 1
    # A pid may have been given to another program meanwhile.
    { tr '\0' ' ' <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qF "$state/hosts/$1/disk" && echo "$pid"
}

kernel() { # downloads and unpacks the kernel once
    [ ! -e "$cache/kernel/ready" ] || return 0
    mkdir -p "$cache/kernel"
    (
        cd "$cache"
        newest() { apt-cache depends "$image" 2>/dev/null | awk '/Depends:/ { print $2; exit }'; }
        # Old lists may name a kernel that is no longer there.
        apt-get download -qq "$(newest)" 2>/dev/null || { apt-get update -qq && apt-get download -qq "$(newest)"; }
        dpkg-deb -x "$(newest)"_*.deb kernel
        rm "$(newest)"_*.deb
        depmod -b kernel "$(ls kernel/lib/modules)"
    )
    touch "$cache/kernel/ready"
}

put() { # PROGRAM PLACE ROOT: copies a program with the libraries that it loads
    local library
    install -D "$(readlink -f "$1")" "$3$2"
    for library in $(ldd "$1" 2>/dev/null | grep -o '/[^ ]*' || true); do
        [ -e "$3$library" ] || install -D "$library" "$3$library"
    done
}

modules() { # ROOT PARTS: folders of the kernel's modules
    local root=$1 part from=$cache/kernel/lib/modules/$version
    shift
    mkdir -p "$root/lib/modules/$version"
    cp "$from"/modules.* "$root/lib/modules/$version/"
    for part in "$@"; do
        mkdir -p "$(dirname "$root/lib/modules/$version/kernel/$part")"
        cp -r "$from/kernel/$part" "$root/lib/modules/$version/kernel/$part"
    done
}

busybox_in() { # ROOT
    local applet
    mkdir -p "$1"/{bin,sbin,dev,proc,sys,run,tmp,root,mnt,etc,var/log}
    put "$(command -v busybox)" /bin/busybox "$1"
    for applet in sh cat ls ps sleep modprobe switch_root poweroff reboot hostname date tail setsid wget ping; do
        ln -s /bin/busybox "$1/bin/$applet"
    done
    ln -s /bin/busybox "$1/sbin/modprobe"
}

# What the kernel begins with: it finds the disk, and goes on there.
make_start() {
    local root=$state/start
    busybox_in "$root"
    modules "$root" drivers/virtio drivers/block lib
    cat >"$root/init" <<'INIT'
#!/bin/sh
export PATH=/bin
/bin/busybox mount -t proc proc /proc; /bin/busybox mount -t devtmpfs dev /dev
for module in virtio_pci virtio_blk; do modprobe $module; done
while [ ! -b /dev/vda ]; do sleep 0.1; done
/bin/busybox mount -t ext4 /dev/vda /mnt
exec switch_root /mnt /init
INIT
    chmod +x "$root/init"
    (cd "$root" && find . | cpio -o -H newc --quiet) >"$state/initrd"
    rm -rf "$root"
}

# What all machines have.
make_root() {
    local root=$state/root program plugins
    busybox_in "$root"
    for program in "${programs[@]}"; do
        put "$(command -v "$program")" "/usr/sbin/$program" "$root"
    done
    plugins=$(dirname "$(find /usr/lib -name libxt_conntrack.so | head -1)")
    install -D -t "$root$plugins" "$plugins"/*.so
    put "$skiff" /usr/local/bin/skiff "$root"
    strip "$root/usr/local/bin/skiff" 2>/dev/null || true
    modules "$root" drivers/virtio drivers/net drivers/char fs net crypto lib arch
    mkdir -p "$root/var/lib/skiff/images" "$root/etc/skiff"
    python3 deploy/demo/image.py "$root/var/lib/skiff/images" >/dev/null
    echo "root:x:0:0:root:/root:/bin/sh" >"$root/etc/passwd"
    echo "127.0.0.1 localhost" >"$root/etc/hosts"
    cp /etc/os-release "$root/etc/os-release"
    cat >"$root/init" <<'INIT'
#!/bin/sh
export PATH=/usr/local/bin:/usr/sbin:/sbin:/bin HOME=/root
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev 2>/dev/null
mkdir -p /dev/pts /dev/shm
mount -t devpts devpts /dev/pts; mount -t tmpfs shm /dev/shm; mount -t tmpfs run /run; mount -t tmpfs tmp /tmp
mount -t cgroup2 cgroup /sys/fs/cgroup
for controller in $(cat /sys/fs/cgroup/cgroup.controllers); do
    echo "+$controller" >/sys/fs/cgroup/cgroup.subtree_control
done
for module in virtio_net virtio_rng overlay br_netfilter veth vxlan nf_conntrack; do modprobe $module; done
. /etc/lab
hostname "$name"
ip link set lo up; ip link set eth0 up
ip addr add "$address/24" dev eth0; ip route add default via "$gateway"
sysctl -qw net.ipv4.ip_forward=1
while :; do PS1="$name# " setsid -c sh -i <>/dev/ttyS1 >&0 2>&0; sleep 1; done &
: >>/var/log/skiff.log
tail -n 0 -f /var/log/skiff.log &
while :; do
    skiff $role >>/var/log/skiff.log 2>&1
    echo "skiff exited with status $?"
    sleep 1
done
INIT
    chmod +x "$root/init"
}

make_host() { # HOST LAST_NUMBER ROLE
    local dir=$state/hosts/$1 root=$state/root tls
    mkdir -p "$dir"
    echo "$net.$2" >"$dir/address"
    cat >"$root/etc/lab" <<EOF
name=$1 address=$net.$2 gateway=$net.254
role="$3 --node-name $1 --node-ip $net.$2"
EOF
    tls=$root/var/lib/skiff/tls
    rm -rf "$tls"
    if [ "$1" = server-1 ]; then
        mkdir -p -m 700 "$tls"
        cp "$state"/secrets/cluster-ca.{key,crt} "$tls/"
    fi
    truncate -s 3G "$dir/disk"
    mke2fs -q -t ext4 -d "$root" "$dir/disk"
    ip -n "$switch" tuntap add "vm$2" mode tap
    ip -n "$switch" link set "vm$2" master br0 up
}

start() { # HOST: emulated; a host may offer KVM within a machine of its own, where a guest hangs, so it is not taken unasked
    local dir=$state/hosts/$1 number qemu
    qemu=$(deploy/programs.sh qemu)
    number=$(address "$1")
    number=${number##*.}
    # no_timer_check: a busy host delays emulated timer interrupts, and the kernel would panic at boot.
    setsid nsenter --net="/run/netns/$switch" -- "$qemu" -machine "q35,accel=${SKIFF_VM_ACCEL:-tcg}" -cpu max \
        -m "${SKIFF_VM_MEMORY:-1024}" -smp "${SKIFF_VM_CPUS:-2}" -display none -no-reboot -serial "file:$dir/console" -serial pty \
        -kernel "$cache/kernel/boot/vmlinuz-$version" -initrd "$state/initrd" \
        -append "console=ttyS0 quiet panic=-1 no_timer_check" \
        -drive "file=$dir/disk,if=virtio,format=raw,cache=unsafe" -device virtio-rng-pci \
        -netdev "tap,id=n,ifname=vm$number,script=no,downscript=no" \
        -device "virtio-net-pci,netdev=n,mac=52:54:00:00:00:$(printf %02x "$number")" </dev/null >"$dir/qemu" 2>&1 &
    echo $! >"$dir/pid"
}

wait_ready() { # HOST
    local begin=$SECONDS
    until client get nodes --no-headers 2>/dev/null | grep -qE "^$1 +Ready "; do
        pid_of "$1" >/dev/null || { tail -n 20 "$state/hosts/$1"/{qemu,console} >&2; fail "$1 exited"; }
        [ $((SECONDS - begin)) -lt "$patience" ] ||
            { tail -n 20 "$state/hosts/$1/console" >&2; fail "$1 is not Ready after $patience s; see $state/hosts/$1/console"; }
        sleep 1
    done
    echo "$1 is Ready after $SECONDS s"
}

up() {
    local servers=${1:-1} agents=${2:-1} token join host
    case $servers in 1 | 3 | 5) ;; *) fail "the number of servers must be 1, 3 or 5, not $servers" ;; esac
    [ ! -e "$state" ] || fail "a lab already exists; remove it with: ./dev lab vm down"
    [ -z "$(ip -4 route show root "$net.0/24")" ] ||
        fail "this machine already uses $net.0/24; choose another network with SKIFF_LAB_NETWORK=198.19.81"
    kernel
    version=$(ls "$cache/kernel/lib/modules")
    mkdir -p "$state/hosts"
    echo "$net" >"$state/network"
    ruby -r ./deploy/lab/secrets.rb -e 'Lab.secrets(ARGV[0], ARGV[1])' "$state/secrets" "https://$net.1:6443"
    token=$(cat "$state/secrets/token")
    ip netns add "$switch"
    ip -n "$switch" link add br0 type bridge
    ip -n "$switch" link set br0 up
    ip link add "$lab" type veth peer name machine netns "$switch"
    ip -n "$switch" link set machine master br0 up
    ip addr add "$net.254/24" dev "$lab"
    ip link set "$lab" up
    make_start
    make_root
    join="--server https://$net.1:6443 --token $token"
    make_host server-1 1 "server --token $token"
    for n in $(seq 2 "$servers"); do make_host "server-$n" "$n" "server $join"; done
    for n in $(seq "$agents"); do make_host "agent-$n" $((10 + n)) "agent $join"; done
    rm -rf "$state/root"
    for host in $(names); do start "$host"; done
    for host in $(names); do wait_ready "$host"; done
    client apply -f deploy/demo/demo.yaml >/dev/null
    until client -n demo rollout status deployment/web --timeout 15s >/dev/null 2>&1; do
        [ "$SECONDS" -lt $((2 * patience)) ] || { client -n demo get pods,events >&2; fail "the demo did not start"; }
    done
    status
    echo
    echo "demo: curl http://$net.1:30080/     console: ./dev lab vm console server-1     clean up: ./dev lab vm down"
}

# The switch drops what the first machine sends to the second.
deaf() { # FROM TO
    local from to
    from=$(address "$1") to=$(address "$2")
    ip netns exec "$switch" nft "table bridge lab { chain cut { type filter hook forward priority 0; }; }
        add rule bridge lab cut iifname vm${from##*.} oifname vm${to##*.} drop"
}

# The machine's second serial port has a shell; QEMU says which terminal of this host that port is.
shell() { # HOST [COMMAND]
    local terminal
    pid_of "$1" >/dev/null || fail "$1 is not running"
    terminal=$(grep -o '/dev/pts/[0-9]*' "$state/hosts/$1/qemu")
    if [ $# -gt 1 ]; then
        # A serial port has no end of output, so the shell prints the exit status after the command.
        local line session
        exec 3< <(exec busybox microcom -t $((patience * 1000)) "$terminal" <<<"{ ${*:2}"$'\n'"}; echo skiff-exit=\$?")
        session=$!
        while IFS= read -r line <&3; do
            if [[ $line =~ ^(.*)skiff-exit=([0-9]+) ]]; then
                kill "$session"
                printf '%s' "${BASH_REMATCH[1]}"
                return "${BASH_REMATCH[2]}"
            fi
            [[ $line == *skiff-exit=* || $line == *"{ ${*:2}"* ]] || printf '%s\n' "${line%$'\r'}"
        done
        fail "the command on $1 printed nothing for $patience s"
    else
        echo "Press Enter for a prompt, Ctrl-X to exit"
        busybox microcom "$terminal"
    fi
}

status() {
    [ -d "$state/hosts" ] || fail "no lab exists; create one with: ./dev lab vm up 1 1"
    client get nodes -o wide
    client get pods -A -o wide
}

down() {
    local host pid
    for host in $(names); do
        if pid=$(pid_of "$host"); then kill -9 "$pid"; fi
    done
    ip link del "$lab" 2>/dev/null || true
    ip netns del "$switch" 2>/dev/null || true
    rm -rf "$state"
}

version=$(ls "$cache/kernel/lib/modules" 2>/dev/null || true)
verb=${1:-status}
[ $# -eq 0 ] || shift
case $verb in
    up) up "$@" ;;
    status) status ;;
    kill) # as a power loss
        known "${1:?HOST}"
        kill -9 "$(pid_of "$1" || fail "$1 is not running")"
        ;;
    start)
        known "${1:?HOST}"
        start "$1"
        ;;
    reboot)
        known "${1:?HOST}"
        if pid=$(pid_of "$1"); then kill -9 "$pid"; fi
        # QEMU holds the disk and the tap until it has ended.
        while [ -e "/proc/${pid:-none}/fd/0" ]; do sleep 0.1; done
        sleep 1
        start "$1"
        ;;
    pause | resume) # as a suspended machine
        known "${1:?HOST}"
        [ "$verb" = pause ] && signal=STOP || signal=CONT
        kill "-$signal" "$(pid_of "$1" || fail "$1 is not running")"
        ;;
    partition)
        known "${1:?HOST OTHER}"; known "${2:?HOST OTHER}"
        deaf "$1" "$2"; deaf "$2" "$1"
        ;;
    heal) ip netns exec "$switch" nft "table bridge lab { }; delete table bridge lab" ;;
    shell)
        known "${1:?HOST}"
        shell "$@"
        ;;
    console)
        known "${1:?HOST}"
        cat "$state/hosts/$1/console"
        ;;
    down) down ;;
    *) fail "unknown command $verb; expected up [SERVERS [AGENTS]], status, partition A B, heal, kill|start|reboot|pause|resume|console HOST, shell HOST [COMMAND] or down" ;;
esac
