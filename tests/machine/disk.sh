#!/usr/bin/env bash
# Prints a directory with the test machine's root disk, and builds it once.
#
#   disk.sh uml|qemu base|full|fresh-RELEASE|PACKAGE,...
#
# For QEMU, the disk has Debian 13's own kernel, and the directory has a copy of it with its initial RAM disk.
set -euo pipefail
# shellcheck source=tests/machine/common.sh
. "$(dirname "$0")/common.sh"

engine=$1
contents=$2
release=trixie
packages=(systemd-sysv dbus dbus-user-session udev kmod passwd procps iproute2 sudo curl uidmap slirp4netns apparmor)
for_tests=(containerd crun runc nftables iptables ca-certificates binutils busybox-static e2fsprogs git iputils-ping ipvsadm nginx
    open-iscsi openssl postgresql-17 python3 wireguard-tools)

bootstrap() {
    local mirror
    mirror=$("$programs" mirror)
    mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --keyring="$keyring" --include="${packages[*]}" \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' "$@" "$release" "$root" "$mirror"
}

# Debian 13 has containerd 1.7. Its package stays installed, because skiff's package depends on it.
upgrade_containerd() {
    local program
    program=$("$programs" containerd-2)
    cp "${program%/*}"/* "$root/usr/bin/"
}

add_kernel() {
    if [ "$engine" = uml ]; then
        cp -r "$kernel/lib/modules" "$root/usr/lib/"
    else
        cp -L "$root/vmlinuz" "$root/initrd.img" "$out/"
    fi
}

configure() {
    local mount='mount -t hostfs none /mnt' unit
    [ "$engine" = uml ] || mount='mount -t 9p -o trans=virtio,msize=524288,cache=mmap share /mnt'
    printf '%s\n' '[Unit]' Wants=network-online.target 'After=multi-user.target network-online.target' FailureAction=poweroff \
        '[Service]' "ExecStart=/bin/sh -c '$mount && exec /mnt/guest.sh'" TasksMax=infinity OOMPolicy=continue \
        '[Install]' WantedBy=multi-user.target >"$root/etc/systemd/system/test.service"

    # An address and a default route, as on any host. They lead nowhere.
    printf '%s\n' '[NetDev]' Name=eth0 Kind=dummy >"$root/etc/systemd/network/eth0.netdev"
    printf '%s\n' '[Match]' Name=eth0 '[Network]' Address=198.19.255.2/24 Gateway=198.19.255.1 LinkLocalAddressing=no \
        >"$root/etc/systemd/network/eth0.network"
    echo machine >"$root/etc/hostname"
    printf '127.0.0.1 localhost\n::1 localhost\n127.0.1.1 machine\n' >"$root/etc/hosts"
    rm -f "$root/etc/resolv.conf"
    touch "$root/etc/resolv.conf"
    # Without an ID, systemd would treat each boot as the first one and enable every service.
    tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"

    # The tests start the servers that they need. /tmp is on the disk, because their data directories are in it.
    for unit in "$root"/etc/systemd/system/{multi-user,sysinit,sockets,timers}.target.wants/*; do
        case ${unit##*/} in apparmor.service | remote-fs.target) ;; *) rm -f "$unit" ;; esac
    done
    systemctl --quiet --root="$root" enable systemd-networkd.service test.service
    systemctl --quiet --root="$root" mask getty.target ldconfig.service tmp.mount
    # apparmor.service would compile a hundred profiles at each boot. Only those of the container runtimes matter here.
    find "$root/etc/apparmor.d" -maxdepth 1 -type f ! -name crun ! -name runc ! -name unprivileged_userns ! -name '*lxc*' -delete
    touch "$root/etc/.updated" "$root/var/.updated"
}

# The host downloads the programs that are not Debian's, so install.sh gets a stand-in for that step.
prepare_installer() {
    mkdir --mode=1777 "$work/installer"
    cp "$repository/deploy/install.sh" "$work/installer/"
    ln -s /bin/true "$work/installer/programs.sh"
    hooks=(--customize-hook="sync-in $work/installer /tmp"
        --customize-hook="chroot $root env PATH=/usr/sbin:/usr/bin:/tmp /tmp/install.sh --test >/dev/null")
}

build() {
    local hooks=()
    root=$work/root
    echo "installing: Debian $release into $out. This takes a few minutes, once."
    case $contents in
        full) prepare_installer ;;
        fresh-*) hooks=(--skip=cleanup/apt --customize-hook="chroot $root apt-get install -qq --download-only $dependencies") ;;
    esac
    bootstrap "${hooks[@]}"
    [[ $contents == fresh-* ]] || upgrade_containerd
    add_kernel
    configure
    mke2fs -q -t ext4 -d "$root" "$out/disk" 16G >/dev/null
}

recipe=$(cat "$0")
if [ "$engine" = uml ]; then
    kernel=$("$here/kernel.sh")
    recipe+=$(cat "$kernel/recipe"; ls "$kernel/lib/modules")
else
    packages+=(linux-image-amd64)
fi
case $contents in
    base) packages+=("${for_tests[@]}") ;;
    fresh-*)
        # What skiff's package depends on is only downloaded, so that apt installs it in the machine.
        release=${contents#fresh-}
        dependencies=$(sed -n 's/^Depends: [^,]*, //p' "$repository/deploy/package/deb.sh" | sed 's/ | [^,]*//g; s/,//g')
        # The installer of version 0.1.0 needs these too.
        dependencies+=" iptables conntrack"
        recipe+=$dependencies
        ;;
    full)
        packages+=("${for_tests[@]}" nodejs)
        recipe+=$(sed -n '/^quick_test=/,/^peers=/p' "$repository/deploy/install.sh")
        ;;
    *) packages+=("${for_tests[@]}" "$contents") ;;
esac
cached "$engine-${contents//,/+}" "$recipe" build
