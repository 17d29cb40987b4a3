#!/bin/bash
# Runs as the user that host.sh has prepared, who owns `ids` (mounted at /etc/subuid) and the host's tun device.
set -Eeuo pipefail
clusters=~/.local/state/skiff/clusters
image=skiff.local/demo-web:1
trap 'echo "failed at line $LINENO: $BASH_COMMAND"; cat ~/output; tail -n 15 "$clusters"/*/{,nodes/*/}log' ERR

prints() { "${@:2}" >~/output 2>&1 && grep -qE -- "$1" ~/output; }
fails() { ! "${@:2}" >~/output 2>&1 && grep -qE -- "$1" ~/output; }
eventually() { for _ in $(seq 400); do "$@" && return; sleep 0.3; done; false; }
nothing_left() { [ -z "$(ls -A "$clusters")" ] && [ ! -e ~/.kube/config ] && ! pgrep -af 'skiff [csa]|containerd|slirp|^/hello' >~/output; }
demo() { prints 'Hello from' curl -sSm 5 -H 'Host: web.skiff.test' http://127.0.0.1:8080/; }
ready() { skiff wait --for condition=Ready --timeout 3m "$@"; }

lifecycle() {
    echo nobody:100000:65536 >ids
    prints 'pods run without cpu and memory limits' skiff cluster create --agents 1 --port 8080:80
    prints ResourceLimitsUnavailable skiff describe node agent-1
    prints 'Through the Ingress .*127.0.0.1:8080' skiff demo
    demo
    # Without cgroups, there are no figures for pods.
    prints '"items": ?\[\]' skiff get --raw /apis/metrics.k8s.io/v1beta1/pods
    fails 'already exists' skiff cluster create
    fails 'not a local cluster' skiff cluster delete --context mistake
    fails 'cannot listen on 127.0.0.1:8080' skiff cluster create second --port 8080:80
    prints '^agent-1$' skiff cluster shell agent-1 hostname

    # agent-1 gets the image from the cache.
    gzip -1 <images/demo-web-1.tar | skiff image import --node server-1
    skiff apply -f - <<END
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {nodeSelector: {kubernetes.io/hostname: agent-1},
  containers: [{name: c, image: "$image", volumeMounts: [{name: data, mountPath: /data}, {name: cni, mountPath: /cni}]}],
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: cni, hostPath: {path: /etc/cni/net.d}}]}}
END
    ready pod/client
    # Both nodes use one copy of its layer.
    readlink "$clusters"/default/nodes/*/data/containerd/*overlayfs/snapshots/*/fs >~/links || true
    prints skiff-layers sh -c 'sort ~/links | uniq -d'
    skiff exec client -- sh -c 'echo kept >/data/file'
    # The installer of a CNI plugin finds the network at the standard paths.
    prints skiff-bridge skiff exec client -- cat /cni/10-skiff.conflist
    prints supportedVersions skiff cluster shell agent-1 sh -c 'echo {} | CNI_COMMAND=VERSION /opt/cni/bin/skiff-bridge'
    # Multus's daemon may call it in a container that lacks the data directory.
    prints supportedVersions skiff cluster shell agent-1 unshare -m sh -c \
        'mount -t tmpfs none /var/lib/skiff && echo {} | CNI_COMMAND=VERSION /opt/cni/bin/skiff-bridge'
    eventually prints 'Hello from' skiff exec client -- wget -qO- http://web.skiff-demo/
    busybox httpd -p 8081
    prints nobody: skiff exec client -- wget -qO- http://198.18.254.1:8081/ids

    local reach=(skiff cluster shell agent-1 curl -sSk --connect-timeout 3 http://198.19.77.1/)
    skiff cluster partition agent-1
    fails '\(28\)' "${reach[@]}"
    skiff cluster kill agent-1
    fails 'agent-1 is off' "${reach[@]}"
    fails 'agent-1' skiff why pod/client
    prints 'default +Degraded +1/2' skiff cluster list
    skiff cluster heal agent-1
    "${reach[@]}"

    skiff cluster stop
    prints 'default +Stopped' skiff cluster list
    # Another program has taken the API's port.
    busybox httpd -p "$(grep -oE '127.0.0.1:[0-9]+' ~/.kube/config)"
    skiff cluster start
    eventually prints kept skiff exec client -- cat /data/file
    eventually demo

    kill -9 "$(pgrep -f 'cluster internal supervise')"
    skiff cluster delete
    rmdir "$clusters/../shared-layers"
    eventually nothing_left
}

failures() {
    chmod 0 /dev/net/tun
    fails 'invalid cluster name' skiff cluster delete ..
    fails 'set XDG_STATE_HOME' env XDG_STATE_HOME="$PWD/noexec" skiff cluster create
    echo nobody:100000:1000 >ids
    fails 'usermod --add-subuids 101000-166535 ' skiff check --rootless
    : >ids
    fails 'kernel forbids new namespaces' unshare --map-current-user --keep-caps sh -c \
        'echo 0 >/proc/sys/user/max_user_namespaces && skiff cluster create'
    fails 'server-1 failed: .*--mistake' skiff cluster create --server-arg=--mistake
    eventually nothing_left

    for signal in INT KILL; do
        # Without controllers, it keeps waiting.
        skiff cluster create --server-arg=--disable=controllers &
        eventually test -e "$clusters/default/token"
        kill -$signal $!
        if wait $!; then false; fi
        eventually nothing_left
    done

    # Without subordinate IDs or a tun device, the demo runs and a pull reaches the host's port.
    busybox httpd -p 127.0.0.1:5000
    local status=0
    skiff cluster run -- sh -c 'skiff demo; skiff cluster shell server-1 skiff image pull localhost:5000/none; exit 7' >~/run 2>&1 || status=$?
    for line in 'without subordinate IDs' 'cannot reach anything outside' 'Through the NodePort' 'none:latest: not found'; do
        prints "$line" cat ~/run
    done
    [ $status = 7 ]
    eventually nothing_left
}

"$1"
