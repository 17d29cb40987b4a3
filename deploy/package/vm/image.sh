#!/bin/sh
# The first process of the machine of run.sh: starts the image's entrypoint as a container engine would, and runs the demo.
set -eu
export PATH=/usr/sbin:/usr/bin HOME=/root

if [ $$ -eq 1 ]; then
    mkdir -p /proc /sys /dev
    mount -t devtmpfs devtmpfs /dev
    mkdir /dev/pts /dev/shm
    mount -t proc proc /proc
    mount -t sysfs sysfs /sys
    mount -t devpts devpts /dev/pts
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    tini -s -- "$0" || tail -n 30 /var/log/skiff.log
    echo o >/proc/sysrq-trigger
    sleep 60
fi

modprobe -a virtio_pci virtio_net overlay br_netfilter
echo vm >/proc/sys/kernel/hostname
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2

echo "starting skiff on $(uname -m), Linux $(uname -r)"
skiff-entrypoint server >/var/log/skiff.log 2>&1 &
timeout 300 sh -c 'until skiff wait node vm --for condition=Ready 2>/dev/null; do sleep 1; done'
kubectl get nodes -o wide -L kubernetes.io/arch
skiff demo
curl --fail --silent --show-error --max-time 10 --header 'Host: web.skiff.test' http://10.0.2.15/
echo PASSED
