#!/usr/bin/env bash
# Runs the machine until it powers off: boot.sh kvm|uml|emulated PROGRAM DISK_DIRECTORY WORK_DIRECTORY CPUS MEMORY KERNEL_ARGUMENT...
# run.sh starts this in new namespaces, so that the machine has no network, and its processes and mounts end with it.
set -euo pipefail
machine=$1
program=$2
disk=$3
work=$4
cpus=$5
memory=$6
kernel_arguments=("${@:7}")

share_paths() {
    local number=0 path target
    while IFS= read -r path; do
        target=$work/share/paths/$((number++))
        if [ -d "$path" ]; then mkdir "$target"; else touch "$target"; fi
        mount --rbind -o ro "$path" "$target"
    done <"$work/share/paths.txt"
}

# User-mode Linux can open any file of its host, so it gets a root directory with only its own.
boot_uml() {
    mkdir "$work"/{base,dev,proc,tmp}
    touch "$work/linux" "$work/dev/null"
    mount --bind /dev/null "$work/dev/null"
    mount -t proc proc "$work/proc"
    # The machine's memory is a file in here. After a reboot, the file of the last boot may still be in use.
    mount -t tmpfs -o size=100% tmpfs "$work/tmp"
    mount --bind -o ro "$program" "$work/linux"
    mount --bind -o ro "$disk" "$work/base"
    HOME=/tmp TMPDIR=/tmp chroot "$work" /linux "mem=${memory}M" "ncpus=$cpus" seccomp=on ubd0=/changes,/base/disk root=/dev/ubda \
        hostfs=/share con=null con0=null,fd:1 "${kernel_arguments[@]}" || true
}

boot_qemu() {
    local processor=(-accel kvm -cpu host)
    # The newest CPU's five-level paging, vector and string instructions are slow to emulate.
    [ "$machine" = kvm ] || processor=(-accel tcg -cpu Nehalem)
    # no_timer_check: a busy host delays emulated timer interrupts, and the kernel would panic at boot.
    TMPDIR=$work "$program" -machine q35 "${processor[@]}" -m "$memory" -smp "$cpus" -nographic -nic none \
        -drive "file=$disk/disk,format=raw,if=virtio,snapshot=on" \
        -virtfs "local,path=$work/share,mount_tag=share,security_model=passthrough,multidevs=remap" \
        -kernel "$disk/vmlinuz" -initrd "$disk/initrd.img" \
        -append "root=/dev/vda console=ttyS0 no_timer_check mitigations=off panic=-1 ${kernel_arguments[*]}"
}

share_paths
if [ "$machine" = uml ]; then boot_uml; else boot_qemu; fi
