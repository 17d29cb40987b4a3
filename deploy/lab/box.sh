#!/usr/bin/env bash
# Builds a Debian 12 Vagrant box for libvirt from Debian's packages, and prints its path. The box includes skiff's
# dependencies, so its VMs need no network access. It is cached: delete the file to build it again. Needs root.
set -euo pipefail
programs=$(dirname "$0")/../programs.sh

# Root builds the box, and other users' Vagrant reads it.
cache=${SKIFF_VM_CACHE:-/var/cache/skiff-lab}
box=$cache/bookworm-amd64-libvirt.box
disk_gib=8
system=(linux-image-cloud-amd64 grub-pc-bin grub2-common systemd-sysv systemd-timesyncd libpam-systemd dbus udev ifupdown
    isc-dhcp-client netbase openssh-server sudo rsync apparmor kmod procps e2fsprogs zstd)
dependencies=(containerd runc iptables nftables iproute2 conntrack ca-certificates)
tutorial=(curl ipvsadm)

fail() { printf 'lab: %s\n' "$*" >&2; exit 1; }

# Makes the root file system bootable, and sets up the account that Vagrant expects.
configure() { # ROOT PUBLIC_KEY
    chroot "$1" useradd --create-home --shell /bin/bash vagrant
    install -D -m 600 "$2" "$1/home/vagrant/.ssh/authorized_keys"
    chroot "$1" chown -R vagrant: /home/vagrant
    echo 'vagrant ALL=(ALL) NOPASSWD: ALL' >"$1/etc/sudoers.d/vagrant"
    printf 'auto lo\niface lo inet loopback\nauto eth0\niface eth0 inet dhcp\n' >"$1/etc/network/interfaces"
    echo '/dev/vda1 / ext4 defaults 0 1' >"$1/etc/fstab"
    echo debian >"$1/etc/hostname"
    echo '127.0.0.1 localhost' >"$1/etc/hosts"
    : >"$1/etc/machine-id"
    : >"$1/etc/resolv.conf"
    # skiff starts its own containerd.
    chroot "$1" systemctl --quiet disable containerd.service ipvsadm.service
    chroot "$1" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service
    mkdir -p "$1/boot/grub"
    # no_timer_check: a busy host delays emulated timer interrupts, and the kernel would panic at boot.
    printf '%s\n' 'linux /vmlinuz root=/dev/vda1 ro net.ifnames=0 console=ttyS0 no_timer_check' 'initrd /initrd.img' boot \
        >"$1/boot/grub/grub.cfg"
    chroot "$1" grub-mkimage -O i386-pc -p '(hd0,msdos1)/boot/grub' -o /boot/core.img biosdisk part_msdos ext2 linux normal boot
}

# Writes DIRECTORY/root to DIRECTORY/box.img, without a loop device. DIRECTORY is a path inside TOOLS.
make_disk() { # TOOLS DIRECTORY
    local raw=$2/disk.raw
    truncate -s "${disk_gib}G" "$1$raw"
    chroot "$1" sfdisk --quiet --no-tell-kernel "$raw" <<<'start=2048, bootable'
    chroot "$1" mke2fs -q -t ext4 -d "$2/root" -E offset=1048576 "$raw" "$((disk_gib * 1024 - 1))M"
    dd if="$1$2/root/usr/lib/grub/i386-pc/boot.img" of="$1$raw" bs=440 count=1 conv=notrunc status=none
    dd if="$1$2/root/boot/core.img" of="$1$raw" seek=1 conv=notrunc status=none
    chroot "$1" qemu-img convert -O qcow2 "$raw" "$2/box.img"
}

build() {
    local tools mmdebstrap mirror
    tools=$("$programs" vagrant-libvirt)
    mmdebstrap=$("$programs" mmdebstrap)
    mirror=$("$programs" mirror)
    echo "building: $box"
    work=$(mktemp -d "$tools/var/tmp/box.XXXXXX")
    trap 'rm -rf --one-file-system "$work" "$box.new"' EXIT
    "$mmdebstrap" --variant=apt --include="${system[*]} ${dependencies[*]} ${tutorial[*]}" bookworm "$work/root" "$mirror"
    configure "$work/root" "$(find "$tools/usr/share" -name vagrant.pub -print -quit)"
    make_disk "$tools" "${work#"$tools"}"
    echo "{\"provider\": \"libvirt\", \"format\": \"qcow2\", \"virtual_size\": $disk_gib}" >"$work/metadata.json"
    tar -C "$work" -cf "$box.new" metadata.json box.img
    mv "$box.new" "$box"
}

[ "${1:-amd64} $(uname -m)" = "amd64 x86_64" ] ||
    fail "the box can only be built for amd64, on an amd64 host; for arm64, set SKIFF_BOX or SKIFF_BOX_URL to an arm64 box"
if [ ! -e "$box" ]; then
    [ "$(id -u)" -eq 0 ] || fail "building the box requires root: run this command with sudo"
    umask 022
    mkdir -p "$cache"
    exec 9>"$box.lock"
    flock --wait 3600 9 || fail "another build of $box has not finished after an hour"
    [ -e "$box" ] || build >&2
fi
realpath "$box"
