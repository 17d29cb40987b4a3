#!/bin/sh
# Prepares a privileged container to be a node, then runs skiff with the container's arguments.
set -eu

case ${1:-} in server | agent) ;; *) exec skiff "$@" ;; esac

if ! mount --make-rshared / 2>/dev/null; then
    echo "error: a skiff node needs a privileged container: run it with --privileged" >&2
    exit 1
fi
# Sockets and mounts of an earlier start must be gone, as after a reboot.
mkdir -p /run/skiff /run/netns /run/containerd
for directory in /run/skiff /run/netns /run/containerd; do
    mount -t tmpfs -o mode=755 tmpfs "$directory"
done

# cgroup v2 delegates controllers only from a cgroup without processes. The host's root has no cgroup.type.
if [ -e /sys/fs/cgroup/cgroup.type ]; then
    mkdir -p /sys/fs/cgroup/init
    for pid in 1 $$; do echo "$pid" >/sys/fs/cgroup/init/cgroup.procs; done
    attempts=50
    # A `docker exec` can enter the cgroup at any time.
    until sed 's/[^ ][^ ]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control 2>/dev/null; do
        attempts=$((attempts - 1))
        [ "$attempts" -gt 0 ] || { echo "error: cannot enable cgroup controllers: run the container as root" >&2; exit 1; }
        while read -r pid; do echo "$pid" >/sys/fs/cgroup/init/cgroup.procs || true; done </sys/fs/cgroup/cgroup.procs
        sleep 0.1
    done
fi

exec skiff "$@"
