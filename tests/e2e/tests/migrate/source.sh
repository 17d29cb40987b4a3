# shellcheck shell=bash
# start_source runs etcd, kube-apiserver and kube-controller-manager on loopback until the shell exits, and fills them as
# a k3s cluster would be. Their files go to the current directory. No pods run.

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
for program in etcd helm kube-apiserver kubectl; do
    PATH=$(dirname "$("$here/../../../../deploy/programs.sh" $program)"):$PATH
done
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

old() { kubectl --kubeconfig source.yaml "$@"; }

eventually() {
    local deadline=$((SECONDS + 180))
    while ((SECONDS < deadline)); do
        "$@" >/dev/null 2>&1 && return
        sleep 1
    done
    "$@"
}

write_kubeconfig() { # FILE TOKEN
    cat >"$1" <<EOF
apiVersion: v1
kind: Config
current-context: old
clusters: [{name: old, cluster: {server: "https://127.0.0.1:7443", certificate-authority: $PWD/certs/apiserver.crt}}]
users: [{name: old, user: {token: $2}}]
contexts: [{name: old, context: {cluster: old, user: old}}]
EOF
}

provision() { # NAMESPACE CLAIM PROVISIONER
    mkdir -p "storage/$2"
    echo "data of $2" >"storage/$2/note"
    old create -f - <<EOF
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-$2, annotations: {pv.kubernetes.io/provisioned-by: $3}}
spec:
  storageClassName: local-path
  persistentVolumeReclaimPolicy: Delete
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  local: {path: $PWD/storage/$2}
  claimRef: {namespace: $1, name: $2}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [old-node]}]}]}
EOF
}

start_source() {
    export KUBECACHEDIR=$PWD/cache
    # Stands in for ssh: the files of old-node are on this host.
    printf '#!/bin/sh\nshift\nexec "$@"\n' >rsh
    chmod +x rsh
    export RSYNC_RSH=$PWD/rsh
    openssl ecparam -name prime256v1 -genkey -noout -out tokens.key
    printf '%s\n' admin,admin,1,system:masters migrate,migrate,2,system:masters viewer,viewer,3 >users.csv
    write_kubeconfig source.yaml admin
    write_kubeconfig k3s.yaml migrate
    printf 'apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, users: [migrate]}]\n' >audit.yaml
    pids=()
    trap 'kill -KILL "${pids[@]}"; wait "${pids[@]}" 2>/dev/null || true' EXIT
    etcd --data-dir etcd --listen-client-urls http://127.0.0.1:3379 --advertise-client-urls http://127.0.0.1:3379 \
        --listen-peer-urls http://127.0.0.1:3380 &>etcd.log &
    pids+=($!)
    kube-apiserver --etcd-servers http://127.0.0.1:3379 --bind-address 127.0.0.1 --secure-port 7443 --cert-dir certs \
        --advertise-address 192.0.2.1 --token-auth-file users.csv --authorization-mode RBAC \
        --service-cluster-ip-range 10.43.0.0/16 --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file tokens.key --service-account-signing-key-file tokens.key \
        --audit-policy-file audit.yaml --audit-log-path audit.log &>apiserver.log &
    pids+=($!)
    eventually old get --raw /readyz
    kube-controller-manager --kubeconfig source.yaml --leader-elect=false --secure-port 0 --flex-volume-plugin-dir plugins \
        --use-service-account-credentials \
        --root-ca-file certs/apiserver.crt --service-account-private-key-file tokens.key &>controllers.log &
    pids+=($!)
    eventually old patch serviceaccount default -p '{"imagePullSecrets":[{"name":"registry"}]}'

    provision shop uploads rancher.io/local-path
    provision shop data-db-0 rancher.io/local-path
    provision default archive example.com/disks
    old apply -f "$here/cluster.yaml"
    helm --kubeconfig source.yaml -n shop install shop "$here/chart" --create-namespace --set greeting=first
    helm --kubeconfig source.yaml -n shop upgrade shop "$here/chart" --reset-values
    old -n shop wait --for create pod -l job-name=seed --timeout 120s
    old -n shop patch "$(old -n shop get pod -l job-name=seed -o name)" --subresource status -p '{"status":{"phase":"Succeeded"}}'
    old -n shop wait --for condition=Complete job/seed --timeout 120s
    old wait --for 'jsonpath={.status.phase}=Bound' pvc --all -A --timeout 120s
    local uid
    uid=$(old create -f - -o 'jsonpath={.metadata.uid}' <<<'{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"}}')
    old patch widget w --subresource status --type merge -p '{"status":{"phase":"Initialized"}}'
    old create -f - <<EOF
apiVersion: v1
kind: Secret
metadata: {name: widget, ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: w, uid: $uid}]}
EOF
}
