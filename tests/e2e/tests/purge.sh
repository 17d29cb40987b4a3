#!/bin/bash
# Runs the package's postrm on empty system directories, in a private mount namespace: purge.sh POSTRM
set -Eeuo pipefail
postrm=$(<"$1")
trap 'echo "failed at line $LINENO: $BASH_COMMAND"' ERR
[ ! -e /usr/bin/kubectl ] || mount --bind /dev/null /usr/bin/kubectl

reset() { for dir in /var /etc /srv /run /usr/local/bin; do mount -t tmpfs empty $dir; done; mkdir /var/lib; }
plant() { for file; do mkdir -p "${file%/*}" && touch "$file"; done; }
# A bind mount from the same file system has the device number of its parent.
mount_disk() { plant /var/disk/rows && mkdir -p "$1" && mount --bind /var/disk "$1"; }
purge() { sh -c "$postrm" postrm purge; }

reset
plant /srv/skiff/store/member
ln -s /srv/skiff /var/lib/skiff
mount_disk /srv/skiff/volumes
purge
test -e /var/disk/rows -a -e /srv/skiff/store/member -a ! -L /var/lib/skiff

reset
mkdir '/var/my lib'
rmdir /var/lib
ln -s 'my lib' /var/lib
mount_disk /var/lib/skiff/volumes
purge
test -e /var/disk/rows

reset
plant /var/lib/skiff/{containerd/config.toml,kubelet/pods/1/pod.json} /var/log/pods/default_web_{1,2}/c/0.log
plant /etc/skiff/{token,passphrase} /var/lib/skiff-witness/tls/seat.json
echo 'SKIFF_ARGS=store --data-dir /var/lib/skiff-witness' >/etc/skiff/service.env
mount_disk /var/lib/skiff-witness/store
purge
test -e /var/disk/rows -a ! -e /var/lib/skiff
test "$(ls /var/log/pods)" = default_web_2
test "$(ls /etc/skiff)" = passphrase

reset
plant /var/lib/skiff/{store/member,volumes/.trash/1/data/rows,node-name,cluster.json,.snapshot-1,my-backups/monday}
purge
test "$(ls -A /var/lib/skiff)" = my-backups
