#!/usr/bin/env bash
# Tests the artifacts of ./dev dist in a machine without network access. Needs root.
#
#   run.sh package [DEBIAN_RELEASE]    the amd64 package, in the test machine with a fresh Debian (bookworm by default)
#   run.sh upgrade [DEBIAN_RELEASE]    only the last part of that: an upgrade under load, and a crash
#   run.sh rootless [DEBIAN_RELEASE]   `skiff cluster` of an ordinary user on the same machine
#   run.sh image [amd64|arm64]         the node image, as the root file system of an emulated VM
#   run.sh image arm64-16k             the same, on a kernel with 16K pages, as on a Raspberry Pi 5
#
# deploy/package/README.md lists the variables.
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/../common.sh"
cd "$repository"

# The release from which the package upgrades.
previous=57af8fb
dist=${SKIFF_DIST:-${CARGO_TARGET_DIR:-target}/dist}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/skiff
timeout_seconds=3600
vm=$package_dir/vm

case "${1:-} ${2:-}" in
    "package "* | "upgrade "* | "rootless "*) architecture=amd64 artifact=$dist/skiff_${version}_amd64.deb ;;
    "image " | "image amd64" | "image arm64") architecture=${2:-amd64} artifact=$dist/skiff_${version}_image_$architecture.tar ;;
    "image arm64-16k") architecture=arm64 artifact=$dist/skiff_${version}_image_arm64.tar ;;
    *) fail "usage: ./dev dist-test package|upgrade|rootless [DEBIAN_RELEASE], or ./dev dist-test image [amd64|arm64|arm64-16k]" ;;
esac
[ "$1" != image ] || unset SKIFF_BINARY
artifact=${SKIFF_BINARY:-$artifact}
[ -e "$artifact" ] || fail "$artifact does not exist; run: ./dev dist $architecture"
[ "$(id -u)" -eq 0 ] || fail "building the machine's disk requires root: run this command with sudo"
deploy/install.sh --test
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
opt=$work/opt

pack() { SKIFF_DEB_COMPRESSION=none "$package_dir/deb.sh" "$1" "$work"; } # BINARY

add_previous_release() {
    mkdir "$work/previous"
    git archive "$previous" | tar -x -C "$work/previous"
    tests/releases/build.sh "$previous" >/dev/null
    cp -r "$work/previous/deploy" "$opt/previous"
    install "$cache/skiff-$previous" "$opt/previous/skiff"
}

add_upgrade_test() {
    local older=${SKIFF_OLDER_PACKAGE:-}
    if [ -z "$older" ]; then
        dpkg-deb --extract "$artifact" "$work/files"
        older=$(SKIFF_VERSION=$version~older pack "$work/files/usr/bin/skiff")
    fi
    cp "$older" "$opt/older.deb"
    rustc --edition 2024 -O -C target-feature=+crt-static -o "$opt/load" "$vm/load.rs"
    install "$vm/upgrade.sh" "$opt/upgrade"
}

test_package() { # TEST DEBIAN_RELEASE
    [ -z "${SKIFF_BINARY:-}" ] || artifact=$(pack "$SKIFF_BINARY")
    install -D -m 644 "$artifact" "$opt/skiff.deb"
    install "$vm/$1.sh" "$opt/test"
    python3 deploy/demo/image.py "$opt/images" >/dev/null
    [ "$1" != package ] || add_previous_release
    [ "$1" = rootless ] || add_upgrade_test
    # shellcheck disable=SC2016 # for the shell in the machine
    tests/machine/run.sh --fresh="$2" --cpus="${SKIFF_VM_CPUS:-2}" --timeout="$timeout_seconds" --share="$opt" \
        sh -c 'cp -r "$0"/. /opt && cd / && exec /opt/test' "$opt" || fail "the test failed; see the output above"
}

# Unpacks Debian's packages and their dependencies into the cache, once.
unpack() { # NAME ARCHITECTURE PACKAGES [DEBIAN_RELEASE]
    local mirror
    [ ! -e "$cache/$1/complete" ] || return 0
    echo "unpacking: $3 into $cache/$1"
    mirror=$(deploy/programs.sh mirror)
    rm -rf --one-file-system "${cache:?}/$1"
    mmdebstrap --quiet --mode=chrootless --variant=extract --skip=check/chrootless --architectures="$2" --include="$3" \
        "${4:-bookworm}" "$cache/$1" "$mirror"
    touch "$cache/$1/complete"
}

image_disk() {
    local root=$work/root layer
    layer=$(tar -xOf "$artifact" manifest.json | sed 's/.*"Layers":\["\([^"]*\)".*/\1/')
    mkdir "$root"
    tar -xOf "$artifact" "$layer" | tar -xz -C "$root"
    install -D "$vm/image.sh" "$root/opt/test"
    printf '127.0.0.1 localhost\n127.0.1.1 vm\n' >"$root/etc/hosts"
    : >"$root/etc/resolv.conf"
    cp -r "$modules" "$root/usr/lib/"
    depmod --basedir "$root" "$(ls "$modules")"
    mke2fs -q -t ext4 -d "$root" "$work/disk" 8G
}

# For a kernel that has the disk's drivers as modules.
ram_disk() {
    local dir=$work/initrd module
    mkdir -p "$dir"/{dev,root}
    cp "$kernel/usr/bin/busybox" "$dir/"
    echo '#!/busybox sh' | install /dev/stdin "$dir/init"
    for module in $(modprobe --dirname "$work/root" --set-version "$(ls "$modules")" --show-depends --all nvme crc32c ext4 |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
        xz --decompress --stdout "$module" >"$dir/$(basename "$module" .xz)"
        echo "/busybox insmod /$(basename "$module" .xz)" >>"$dir/init"
    done
    printf '%s\n' '/busybox mount -t devtmpfs none /dev' 'until /busybox mount -t ext4 /dev/nvme0n1 /root; do /busybox sleep 1; done' \
        'exec /busybox switch_root /root /opt/test' >>"$dir/init"
    (cd "$dir" && find . | busybox cpio -o -H newc) >"$work/initrd.img"
}

# The test machine has no arm64, so images of both architectures run in QEMU.
test_image() { # VARIANT
    local kernel=$cache/kernel-$1 modules qemu console libraries processor=cortex-a72 initrd=()
    if [ "$1" = arm64-16k ]; then
        unpack "kernel-$1" arm64 linux-image-arm64-16k,busybox-static trixie
        modules=$kernel/usr/lib/modules processor=cortex-a76 initrd=(-initrd "$work/initrd.img")
        image_disk
        ram_disk
    else
        # Debian's cloud kernel has NVMe and ext4 built in, so it needs no initial RAM disk.
        unpack "kernel-$1" "$1" "linux-image-cloud-$1"
        modules=$kernel/lib/modules
        image_disk
    fi
    if [ "$architecture" = amd64 ]; then
        qemu=("$(deploy/programs.sh qemu)" -machine q35 -cpu max)
        console=ttyS0
    else
        unpack qemu-arm "$(dpkg --print-architecture)" qemu-system-arm
        libraries=lib/$(uname -m)-linux-gnu
        qemu=("$cache/qemu-arm/$libraries"/ld-linux-*.so.? --library-path "$cache/qemu-arm/$libraries:$cache/qemu-arm/usr/$libraries"
            "$cache/qemu-arm/usr/bin/qemu-system-aarch64" -machine virt -cpu "$processor")
        console=ttyAMA0
    fi

    echo "booting: an emulated $architecture machine"
    # no_timer_check: a busy host delays emulated timer interrupts, and the kernel would panic at boot.
    timeout --foreground "$timeout_seconds" "${qemu[@]}" -accel tcg -m 2048 -smp "${SKIFF_VM_CPUS:-2}" -nographic -no-reboot \
        -netdev user,id=net,restrict=on -device virtio-net-pci,netdev=net,romfile= \
        -drive "file=$work/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=root \
        -kernel "$kernel"/boot/vmlinuz-* "${initrd[@]}" \
        -append "root=/dev/nvme0n1 rootwait rw init=/opt/test console=$console quiet panic=-1 no_timer_check" </dev/null |
        tee "$work/output" || fail "the machine failed, or did not finish within $timeout_seconds s"
    grep -q '^PASSED' "$work/output" || fail "the test failed; see the output above"
}

if [ "$1" = image ]; then test_image "${2:-amd64}"; else test_package "$1" "${2:-bookworm}"; fi
