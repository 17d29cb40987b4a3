#!/bin/sh
# Runs inside the test VM: sets it up as a typical host, then runs its arguments.
set -e

mount -t cgroup2 -o nsdelegate cgroup2 /sys/fs/cgroup
mount -t securityfs securityfs /sys/kernel/security

# RAM disks of 2 GiB, which take memory only where they are written.
modprobe brd rd_nr=2 rd_size=2097152
busybox mkswap /dev/ram1 >/dev/null
busybox swapon /dev/ram1
# This kernel has no ID-mapped mounts on tmpfs.
/usr/sbin/mkfs.ext4 -q -O ^has_journal -E lazy_itable_init=1 /dev/ram0
mount -t ext4 -o noinit_itable /dev/ram0 /tmp

busybox mkdir -p /usr/bin /mnt
busybox ln -s /usr/sbin/containerd /usr/bin/containerd

# runc cannot pivot_root away from the initial root file system, but it can from a bind mount of it.
mount --rbind / /mnt
cd /mnt
mount --move . /
exec busybox chroot . /bin/sh -c 'mount --make-rshared / && exec "$@"' sh "$@"
