#!/usr/bin/env bash
# boot.sh NETNS DISK NAME GROUP: this machine's own Debian as another host, with systemd as its first process. It has the
# network of NETNS, and keeps what is written to /etc, /var, /opt and /usr in DISK. Killing the first process is
# a power loss; the next call is the boot after it. Nothing of the machine's own services starts there.
# Its control groups are below GROUP, which the caller removes.
set -euo pipefail
netns=$1 disk=$2 name=$3 group=$4

if [ ! -d "$disk/etc" ]; then
    mkdir -p "$disk"/{var/lib/{dpkg,apt/lists},var/cache/apt,var/log/apt,var/tmp,opt,local,root,{usr,dpkg}/{upper,work}}
    cp -a /etc "$disk/etc"
    rm -rf "$disk"/etc/systemd/system/* "$disk"/etc/{skiff,modules-load.d/skiff.conf,fstab}
    # The machine's own skiff package is purged at the first boot.
    [ ! -e /var/lib/dpkg/info/skiff.list ] || touch "$disk/var/purge-skiff"
    # Without one it would be a first boot, which enables all services that are installed.
    tr -d - </proc/sys/kernel/random/uuid >"$disk/etc/machine-id"
    echo "$name" >"$disk/etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >"$disk/etc/hosts"
    for unit in sysinit network-online time-sync multi-user; do
        printf '[Unit]\nDescription=%s of a test\nDefaultDependencies=no\n' "$unit" >"$disk/etc/systemd/system/$unit.target"
    done
fi

# Control groups of its own, so that it sees nothing above them.
trees=(/sys/fs/cgroup/*)
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    trees=(/sys/fs/cgroup)
    echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
fi
groups=()
for tree in "${trees[@]}"; do
    [ -e "$tree/cgroup.procs" ] || continue
    mkdir -p "$tree/$group"
    for file in cpuset.cpus cpuset.mems; do
        [ ! -e "$tree/$file" ] || cat "$tree/$file" >"$tree/$group/$file"
    done
    groups+=("$tree/$group")
done

# Only the first process joins them. With cgroup v2, its waiting parent would keep the group from passing controllers on.
join='for group in $0; do echo $$ >"$group/cgroup.procs"; done; exec unshare --cgroup -- "$@"'
exec nsenter --net="/run/netns/$netns" -- \
    unshare --mount --pid --uts --ipc --fork --kill-child --propagation private -- bash -euc "$join" "${groups[*]}" bash -euc '
    disk=$1 name=$2 root=$1/root
    hostname "$name"
    mount -t tmpfs -o mode=755 tmpfs "$root"
    cd "$root"
    mkdir usr etc var opt proc sys dev run tmp root old
    for link in bin sbin lib lib64; do
        [ ! -L "/$link" ] || ln -s "usr/$link" "$link"
    done
    overlay() { mount -t overlay -o "lowerdir=/$1,upperdir=$disk/$2/upper,workdir=$disk/$2/work" overlay "$1"; }
    overlay usr usr
    mount --bind "$disk/local" usr/local
    for dir in etc var opt; do mount --bind "$disk/$dir" "$dir"; done
    overlay var/lib/dpkg dpkg
    mount -t proc proc proc
    # The kernel is everybodys.
    for dir in fs kernel vm; do
        mount --bind "proc/sys/$dir" "proc/sys/$dir"
        mount -o remount,bind,ro "proc/sys/$dir"
    done
    mount -t sysfs -o ro sysfs sys
    # systemd wants these two in one tree, and leaves both out where this machine has one for each.
    if [ -d /sys/fs/cgroup/cpu ] && [ ! -L /sys/fs/cgroup/cpu ]; then
        mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
        for tree in cpu cpuacct; do
            mkdir "sys/fs/cgroup/$tree"
            mount -t cgroup -o "$tree" cgroup "sys/fs/cgroup/$tree"
        done
    fi
    for dir in run tmp; do mount -t tmpfs tmpfs "$dir"; done
    mount -t tmpfs -o mode=755 tmpfs dev
    for device in null zero full random urandom tty; do
        touch "dev/$device"
        mount --bind "/dev/$device" "dev/$device"
    done
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    pivot_root . old
    exec env -i container=skiff-e2e PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
        bash -ec "umount -l /old
            if [ -e /var/purge-skiff ]; then
                rm -f /var/purge-skiff /var/lib/dpkg/info/skiff.{prerm,postrm}
                dpkg --purge skiff >/dev/null
            fi
            exec /lib/systemd/systemd --unit=multi-user.target"
' bash "$disk" "$name"
