#!/usr/bin/env bash
# Records what a release promises, for the compatibility tests: record.sh COMMIT BINARY
# BINARY is skiff built from COMMIT. Needs root. README.md describes the files.
set -euo pipefail

[ $# -eq 2 ] || { echo "usage: record.sh COMMIT BINARY" >&2; exit 2; }
if [ -z "${SKIFF_RECORD_ISOLATED:-}" ]; then
    SKIFF_RECORD_ISOLATED=1 exec unshare --net "$0" "$@"
fi
commit=$1 skiff=$(readlink -f "$2")
cd "$(dirname "$0")"
out=$PWD/$commit work=$(mktemp -d) server='' agent=''
mkdir -p "$out"
export KUBECONFIG=$work/kubeconfig

stop() { [ -z "$1" ] || { kill "$1" && wait "$1"; } || true; }
trap 'stop "$agent"; stop "$server"; rm -rf "$work"' EXIT

eventually() {
    for _ in $(seq 300); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.2
    done
    "$@"
}
has_flag() { "$skiff" "${@:2}" --help 2>/dev/null | grep -- "$1" >/dev/null; }
has_pods() { [ "$("$skiff" -n released get pods -o name | wc -l)" -eq 2 ]; }
archive() { tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -czf "$out/$1.tar.gz" -C "$2" "${@:3}"; }

record_protos() {
    git -C ../.. archive "$commit" proto/protos | tar -x -C "$work"
    (cd "$work/proto/protos" && find skiff etcd -name '*.proto' | sort | xargs protoc --descriptor_set_out="$out/protos.pb")
}

start_server() { # DATA_DIR FLAGS
    "$skiff" server --disable-agent --node-name server-1 --node-ip 198.18.0.1 --run-dir "$work/run" \
        --write-kubeconfig "$KUBECONFIG" --data-dir "$@" 2>>"$work/server.log" &
    server=$!
    eventually "$skiff" get serviceaccount default
}

# Sets `kinds` to the kinds that were stored.
store_objects() {
    kinds=configmaps,secrets,services,deployments,replicasets,pods,ingresses
    "$skiff" apply -f objects.yaml
    "$skiff" -n released patch configmap settings --type merge -p '{"data": {"edited": "yes"}}'
    "$skiff" -n released delete configmap deleted
    if "$skiff" api-resources | grep customresourcedefinitions >/dev/null; then
        "$skiff" apply -f crd.yaml
        eventually "$skiff" apply --server-side -f custom-object.yaml
        kinds+=,boats
    fi
    eventually has_pods
    # The controllers and the scheduler write their last status.
    sleep 5
}

# A placeholder takes the place of the CAs, so that no key is committed.
save_snapshot() { # DATA_DIR FILE FLAGS
    mkdir -p "$work/keyless/tls"
    echo "restored with the snapshot" >"$work/keyless/tls/placeholder.txt"
    "$skiff" snapshot save --data-dir "$work/keyless" --cacert "$1/tls/store-ca.crt" \
        --cert "$1/tls/store-client.crt" --key "$1/tls/store-client.key" "$out/$2" "${@:3}"
    chmod 644 "$out/$2"
}

record_store() { # ENGINE
    local data=$work/$1 engine=()
    [ "$1" = segments ] || engine=(--store-engine "$1")
    start_server "$data" "${engine[@]}"
    store_objects
    "$skiff" -n released get "$kinds" -o json >"$out/$1.json"
    if [ "$1" = segments ]; then
        save_snapshot "$data" snapshot.skiff
        if has_flag --passphrase-file snapshot save; then
            save_snapshot "$data" encrypted.skiff --passphrase-file "$work/passphrase"
        fi
    fi
    stop "$server"
    server=''
    archive "$1" "$data" store
}

# The key is generated here and protects only these samples. It has its own archive, so that tests can leave it out.
record_encrypted_secrets() {
    local data=$work/secrets
    start_server "$data"
    "$skiff" secrets-encrypt enable --data-dir "$data"
    store_objects
    "$skiff" -n released get "$kinds" -o json >"$out/secrets.json"
    mkdir -p "$work/keyless"
    cp -r "$data/encryption" "$work/keyless/"
    save_snapshot "$data" secrets-snapshot.skiff
    save_snapshot "$data" secrets-encrypted.skiff --passphrase-file "$work/passphrase"
    rm -r "$work/keyless/encryption"
    stop "$server"
    server=''
    archive secrets "$data" store
    archive secrets-keys "$data" encryption
}

record_agent_cache() {
    local flags=(--data-dir "$work/agent" --run-dir "$work/agent-run" --log-dir "$work/pods") cache=(agent/kept)
    start_server "$work/cluster"
    "$skiff" agent --server https://198.18.0.1:6443 --token "$("$skiff" token create)" --node-name agent-1 \
        --node-ip 198.18.0.2 "${flags[@]}" 2>"$work/agent.log" &
    agent=$!
    store_objects
    eventually compgen -G "$work/agent/agent/kept/token_*"
    stop "$agent"
    agent=''
    sed -i -E 's/"(token|machineID|systemUUID|bootID|kernelVersion)":"[^"]*"/"\1":"redacted"/g' "$work"/agent/agent/kept/*
    # An encrypted token cannot be redacted. It is useless without its cluster, whose signing key is deleted on exit.
    [ ! -d "$work/agent/encryption" ] || cache+=(encryption)
    archive agent-cache "$work/agent" "${cache[@]}"
    stop "$server"
    server=''
    "$skiff" cleanup --data --write-kubeconfig "$KUBECONFIG" "${flags[@]}"
}

# The backup's snapshot must not contain a key. It leaves out what is not a regular file, so the
# command gets its credentials through pipes.
save_backup() { # DATA_DIR NAME FLAGS
    local file
    for file in cluster-ca.crt admin.crt admin.key; do
        [ -p "$work/backed-up/tls/$file" ] || mkfifo "$work/backed-up/tls/$file"
        cat "$1/tls/$file" >"$work/backed-up/tls/$file" &
    done
    "$skiff" backup create "$2" --dir "$work/backups" --data-dir "$work/backed-up" --cacert "$1/tls/store-ca.crt" \
        --cert "$1/tls/store-client.crt" --key "$1/tls/store-client.key" "${@:3}"
}

record_volume_backup() {
    local data=$work/volumes source=$work/backed-up
    start_server "$data"
    store_objects
    "$skiff" apply -f volume.yaml
    "$skiff" -n released wait --for 'jsonpath={.status.phase}=Bound' pvc/data
    "$skiff" -n released get "$kinds,pvc,pv" -o json >"$out/volume-backup.json"
    mkdir -p "$source"/{tls,manifests,kubelet/folders,volumes}
    cp "$data"/{node-name,cluster.json} "$source/"
    echo "restored with the snapshot" >"$source/tls/placeholder.txt"
    cp crd.yaml "$source/manifests/"
    printf released >"$source/kubelet/folders/released"
    ./volume.sh fill "$source/volumes/released"
    ./volume.sh describe "$source/volumes/released" >"$out/volume.txt"
    save_backup "$data" plain
    save_backup "$data" encrypted --passphrase-file "$work/passphrase"
    stop "$server"
    server=''
    archive volume-backup "$work/backups" .
}

# Without keys, logs, images and the links to this host's files. The tests add throwaway keys.
# shellcheck disable=SC2030,SC2031 # Each subshell has its own HOME.
record_local_cluster() (
    unset KUBECONFIG XDG_STATE_HOME XDG_CACHE_HOME XDG_CONFIG_HOME
    export HOME=$work/home
    local state=$HOME/.local/state/skiff/clusters/released node=nodes/server-1/data
    mkdir "$HOME"
    trap '"$skiff" cluster delete released' EXIT
    "$skiff" cluster create released --port 8080:80 --server-arg=--max-pods=42
    "$skiff" apply -f - <<END
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: web, image: "skiff.local/hello:1", volumeMounts: [{name: data, mountPath: /data}]}]}}
END
    "$skiff" wait --for condition=Ready --timeout 2m pod/web
    "$skiff" cluster stop released
    cd "$state"
    echo kept >"$(echo $node/volumes/pvc-*)/file"
    cp cluster.json "$work/cluster.json"
    sed -i "s|$HOME|/home/user|" cluster.json
    archive local-cluster . cluster.json $node/{store,cluster.json,node-name,volumes,kubelet/folders}
    cp "$work/cluster.json" cluster.json
)

# An image without programs. Its pod runs those of the host. The layer is large enough to be shared as a blob too.
write_image() { # FILE
    local dir=$work/image link digest
    mkdir -p "$dir/root/usr"
    seq 60000 >"$dir/root/rows"
    for link in bin lib lib64; do ln -s "usr/$link" "$dir/root/$link"; done
    tar -cf "$dir/layer.tar" -C "$dir/root" .
    digest=$(sha256sum <"$dir/layer.tar" | cut -c-64)
    printf '{"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' "$digest" >"$dir/config.json"
    echo '[{"RepoTags": ["released.test/rows:1"], "Config": "config.json", "Layers": ["layer.tar"]}]' >"$dir/manifest.json"
    tar -cf "$1" -C "$dir" manifest.json config.json layer.tar
}

# One line for each query: the query, a tab, and what the client printed.
record_volume_queries() {
    local query
    while read -r query; do
        printf '%s\t%s\n' "$query" "$("$skiff" create --raw "/api/v1/nodes/server-1/volumes?$query" -f /dev/null 2>&1)"
    done <volume-queries.txt >"$out/volume-queries.tsv"
}

has_trash() { "$skiff" volume trash | grep default/deleted; }

# A local cluster and its clone, which share a layer. The trash and the history do not expire for a hundred years.
# shellcheck disable=SC2030,SC2031 # Each subshell has its own HOME.
record_clone() (
    unset KUBECONFIG XDG_STATE_HOME XDG_CACHE_HOME XDG_CONFIG_HOME
    export HOME=$work/clone-home
    local state=$HOME/.local/state/skiff node=nodes/server-1/data name files=(shared-layers)
    mkdir "$HOME"
    trap '"$skiff" cluster delete copy; "$skiff" cluster delete released' EXIT
    "$skiff" cluster create released --server-arg=--history-retention=876000h --server-arg=--volume-trash-retention=876000h
    record_volume_queries
    write_image "$work/image.tar"
    "$skiff" image import "$work/image.tar"
    "$skiff" apply -f clone.yaml
    "$skiff" wait --for condition=Ready --timeout 2m pod/rows pod/deleted
    "$skiff" exec deleted -- sh -c 'echo trashed >/data/file'
    "$skiff" patch configmap settings --type merge -p '{"data": {"mode": "safe"}}'
    "$skiff" delete pod/deleted pvc/deleted
    eventually has_trash
    "$skiff" get --raw /api/v1/namespaces/default/history >"$out/history.json"
    "$skiff" cluster stop released
    "$skiff" cluster clone released copy
    "$skiff" cluster stop copy
    mkdir "$work/clone"
    cd "$state"
    for name in released copy; do
        files+=("clusters/$name/cluster.json" "clusters/$name/$node"/{store,cluster.json,node-name,volumes,containerd})
    done
    cp -a --parents "${files[@]}" "$work/clone/"
    cd "$work/clone"
    rm clusters/*/$node/containerd/{containerd.log,config.toml}
    sed -i "s|$HOME|/home/user|" clusters/*/cluster.json
    archive clone . clusters shared-layers
)

ip link set lo up
ip link add host0 type veth peer name host1
ip address add 198.18.0.1/24 dev host0
ip address add 198.18.0.2/24 dev host0
ip link set host0 up
ip link set host1 up

echo released >"$work/passphrase"
record_protos
record_store segments
if has_flag --store-engine server; then record_store sled; fi
if has_flag --secrets-encryption server; then record_encrypted_secrets; fi
if has_flag --token agent; then record_agent_cache; fi
if has_flag --allow-incomplete backup create; then record_volume_backup; fi
if has_flag --agents cluster create; then record_local_cluster; fi
if has_flag --port cluster clone; then record_clone; fi
