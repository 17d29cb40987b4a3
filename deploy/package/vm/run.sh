#!/usr/bin/env bash
# Tests the artifacts of ./dev dist in an emulated virtual machine without network access. Needs root.
#
#   run.sh package [DEBIAN_RELEASE]    the amd64 package, on a fresh Debian (bookworm by default) with systemd
#   run.sh upgrade [DEBIAN_RELEASE]    only the last part of that: an upgrade under load, and a crash
#   run.sh rootless [DEBIAN_RELEASE]   `skiff cluster` of an ordinary user on the same machine
#   run.sh image [amd64|arm64]         the node image, as the machine's root file system
#
# docs/development.md lists the variables.
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/../common.sh"
cd "$repository"

# The release from which the package upgrades.
previous=57af8fb
dist=${SKIFF_DIST:-${CARGO_TARGET_DIR:-target}/dist}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/skiff
timeout_seconds=3600

case "${1:-} ${2:-}" in
    "package "* | "upgrade "* | "rootless "*) architecture=amd64 artifact=$dist/skiff_${version}_amd64.deb ;;
    "image " | "image amd64" | "image arm64") architecture=${2:-amd64} artifact=$dist/skiff_${version}_image_$architecture.tar ;;
    *) fail "usage: ./dev dist-test package|upgrade|rootless [DEBIAN_RELEASE], or ./dev dist-test image [amd64|arm64]" ;;
esac
[ "$1" != image ] || unset SKIFF_BINARY
artifact=${SKIFF_BINARY:-$artifact}
[ -e "$artifact" ] || fail "$artifact does not exist; run: ./dev dist $architecture"
[ "$(id -u)" -eq 0 ] || fail "building the machine's disk requires root: run this command with sudo"
deploy/install.sh --test
mirror=$(deploy/programs.sh mirror)
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"
root=$work/root

# Unpacks Debian 12's packages and their dependencies into the cache, once.
unpack() { # NAME ARCHITECTURE PACKAGES
    [ ! -e "$cache/$1/complete" ] || return 0
    echo "unpacking: $3 into $cache/$1"
    rm -rf --one-file-system "${cache:?}/$1"
    mmdebstrap --quiet --mode=chrootless --variant=extract --skip=check/chrootless --architectures="$2" --include="$3" \
        bookworm "$cache/$1" "$mirror"
    touch "$cache/$1/complete"
}

pack() { SKIFF_DEB_COMPRESSION=none "$package_dir/deb.sh" "$1" "$work"; } # BINARY

package_root() { # DEBIAN_RELEASE MORE_PACKAGES
    [ -z "${SKIFF_BINARY:-}" ] || artifact=$(pack "$SKIFF_BINARY")
    cp "$artifact" "$work/skiff.deb"
    # The package's dependencies are only downloaded, so that apt installs them in the machine.
    mmdebstrap --variant=apt --include=systemd-sysv,dbus,udev,kmod,iproute2,passwd,procps,sudo,curl,uidmap,slirp4netns,dbus-user-session --skip=cleanup/apt \
        ${2:+"--include=$2"} --customize-hook="upload $work/skiff.deb /opt/skiff.deb" \
        --customize-hook="chroot $root apt-get install -qq --download-only /opt/skiff.deb" "$1" "$root" "$mirror"
    python3 deploy/demo/image.py "$root/opt/images" >/dev/null
    printf '[Match]\nName=en*\n[Network]\nAddress=10.0.2.15/24\nGateway=10.0.2.2\n' >"$root/etc/systemd/network/vm.network"
    printf '%s\n' '[Unit]' Wants=network-online.target After=network-online.target SuccessAction=poweroff-immediate \
        FailureAction=poweroff-immediate '[Service]' ExecStart=/opt/test Environment=HOME=/root StandardOutput=tty \
        '[Install]' WantedBy=multi-user.target >"$root/etc/systemd/system/test.service"
    chroot "$root" systemctl --quiet enable systemd-networkd.service test.service
    chroot "$root" systemctl --quiet mask getty.target apt-daily.timer apt-daily-upgrade.timer
    echo vm >"$root/etc/hostname"
    init=/sbin/init
}

add_previous_release() {
    mkdir "$work/previous"
    git archive "$previous" | tar -x -C "$work/previous"
    tests/releases/build.sh "$previous" >/dev/null
    cp -r "$work/previous/deploy" "$root/opt/previous"
    install "$cache/skiff-$previous" "$root/opt/previous/skiff"
}

add_upgrade_test() {
    local older=${SKIFF_OLDER_PACKAGE:-}
    if [ -z "$older" ]; then
        dpkg-deb --extract "$artifact" "$work/files"
        older=$(SKIFF_VERSION=$version~older pack "$work/files/usr/bin/skiff")
    fi
    cp "$older" "$root/opt/older.deb"
    rustc --edition 2024 -O -C target-feature=+crt-static -o "$root/opt/load" "$package_dir/vm/load.rs"
    install "$package_dir/vm/upgrade.sh" "$root/opt/upgrade"
    echo "${SKIFF_RATE:-1000} ${SKIFF_PROXY_MODES:-auto}" >"$root/opt/settings"
}

image_root() {
    local layer
    layer=$(tar -xOf "$artifact" manifest.json | sed 's/.*"Layers":\["\([^"]*\)".*/\1/')
    mkdir "$root"
    tar -xOf "$artifact" "$layer" | tar -xz -C "$root"
    init=/opt/test
}

case $1 in
    image) image_root ;;
    # These take minutes to install in the machine.
    upgrade) package_root "${2:-bookworm}" containerd,nftables,ca-certificates ;;
    *) package_root "${2:-bookworm}" "" ;;
esac
[ "$1" != package ] || add_previous_release
case $1 in package | upgrade) add_upgrade_test ;; esac
install -D "$package_dir/vm/$1.sh" "$root/opt/test"
printf '127.0.0.1 localhost\n127.0.1.1 vm\n' >"$root/etc/hosts"
: >"$root/etc/resolv.conf"

# Debian's cloud kernel has NVMe and ext4 built in, so it needs no initial RAM disk.
kernel=$cache/kernel-$architecture
unpack "kernel-$architecture" "$architecture" "linux-image-cloud-$architecture"
cp -r "$kernel/lib/modules" "$root/usr/lib/"
depmod --basedir "$root" "$(ls "$kernel/lib/modules")"
mke2fs -q -t ext4 -d "$root" "$work/disk" 8G
if [ "$architecture" = amd64 ]; then
    qemu=("$(deploy/programs.sh qemu)" -machine q35 -cpu max)
    console=ttyS0
else
    unpack qemu-arm "$(dpkg --print-architecture)" qemu-system-arm
    libraries=lib/$(uname -m)-linux-gnu
    qemu=("$cache/qemu-arm/$libraries"/ld-linux-*.so.? --library-path "$cache/qemu-arm/$libraries:$cache/qemu-arm/usr/$libraries"
        "$cache/qemu-arm/usr/bin/qemu-system-aarch64" -machine virt -cpu cortex-a72)
    console=ttyAMA0
fi

echo "booting: an emulated $architecture machine"
# no_timer_check: a busy host delays emulated timer interrupts, and the kernel would panic at boot.
timeout --foreground "$timeout_seconds" "${qemu[@]}" -accel tcg -m 2048 -smp "${SKIFF_VM_CPUS:-2}" -nographic -no-reboot \
    -netdev user,id=net,restrict=on -device virtio-net-pci,netdev=net,romfile= \
    -drive "file=$work/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=root \
    -kernel "$kernel"/boot/vmlinuz-* \
    -append "root=/dev/nvme0n1 rootwait rw init=$init console=$console quiet panic=-1 no_timer_check" </dev/null |
    tee "$work/output" || fail "the machine failed, or did not finish within $timeout_seconds s"
grep -q '^PASSED' "$work/output" || fail "the test failed; see the output above"
