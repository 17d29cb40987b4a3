# skiff beside kube-apiserver on etcd, both running at once, with the same certificates. A part of bench.sh:
#
#   ./dev bench kubectl                  `get pods` of 20 pods as a process; RUNS=5 for a quick try
#   ./dev bench kubectl rest [ROUNDS]    and the REST load of `./dev bench api` against each
#   ./dev bench kubectl admission FILE   and a webhook and CEL rules; FILE has the Gateway API's HTTPRoute CRD
#
# Neither has a node, so the pods are Pending in both. With an etcd older than 3.4.31 or 3.5.13, as Debian 12 has it,
# kube-apiserver reads a consistent list from etcd instead of from its cache.

kubectl=$(deploy/programs.sh kubectl) kube_apiserver=$(deploy/programs.sh kube-apiserver)
tls=$work/data/tls theirs=https://127.0.0.1:7443
if [ -n "${2:-}" ] && [ -z "${BENCH_API:-}" ]; then
    cargo build --release --quiet -p skiff-apiserver --example bench_api
fi
# kubectl keeps what it has discovered there.
export HOME=$work

# Waits until kubectl succeeds with these arguments.
answered() {
    local begin=$SECONDS
    until host "$kubectl" "$@" >"$work/said" 2>&1; do
        [ $((SECONDS - begin)) -lt 120 ] || { tail -n 5 "$work/said" "$work"/*log >&2; exit 1; }
        sleep 0.2
    done
}

server --disable-agent
answered get serviceaccount default

# skiff's store has etcd's usual ports.
etcd=http://127.0.0.1:3379
nsenter --net="/run/netns/$ns" -- etcd --data-dir "$work/etcd" --listen-client-urls "$etcd" --advertise-client-urls "$etcd" \
    --listen-peer-urls http://127.0.0.1:3380 >"$work/etcd.log" 2>&1 &
peers=($!)
openssl genrsa -out "$work/tokens.key" 2048
# On a busy machine it takes longer than its usual minute to delete the load's pods.
nsenter --net="/run/netns/$ns" -- "$kube_apiserver" --etcd-servers "$etcd" --secure-port 7443 \
    --tls-cert-file "$tls/apiserver.crt" --tls-private-key-file "$tls/apiserver.key" --client-ca-file "$tls/cluster-ca.crt" \
    --authorization-mode Node,RBAC --service-cluster-ip-range 10.43.0.0/16 --request-timeout 10m \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$work/tokens.key" \
    --service-account-signing-key-file "$work/tokens.key" >"$work/kube-apiserver.log" 2>&1 &
peers+=($!)
answered --server "$theirs" get --raw /readyz
# A controller's work elsewhere; pods want it.
answered --server "$theirs" create serviceaccount default

for n in $(seq 20); do pod "pod-$n"; echo ---; done >"$work/pods.yaml"
host "$kubectl" create -f "$work/pods.yaml" >/dev/null
host "$kubectl" --server "$theirs" create -f "$work/pods.yaml" >/dev/null
# What both do after their start is not to be measured.
sleep 5

row "kubectl" "$("$kubectl" version --client | sed -n '1s/.* //p')"
row "kube-apiserver, etcd" "$("$kube_apiserver" --version | sed 's/.* //'), $(etcd --version | sed -n '1s/.* //p')"
host python3 - "${RUNS:-101}" "$kubectl" "$bin" "$theirs" <<'END'
import statistics, subprocess, sys, time

runs, kubectl, skiff, theirs = sys.argv[1:]
commands = {
    "kubectl get pods, of kube-apiserver": [kubectl, "--server", theirs],
    "kubectl get pods, of skiff": [kubectl],
    "skiff get pods, of skiff": [skiff],
}
times = {name: [] for name in commands}
# In turns, so that whatever else the machine does hits all alike. The first turn fills the cache of discovery.
for _ in range(1 + int(runs)):
    for name, command in commands.items():
        began = time.perf_counter()
        said = subprocess.run([*command, "get", "pods"], stdout=subprocess.PIPE, check=True).stdout
        times[name].append((time.perf_counter() - began) * 1000)
        assert said.count(b"Pending") == 20, said
for name, (_, *each) in times.items():
    low, median, high = statistics.quantiles(each)
    print(f"{name + ', 20 pods, ms':58} {median:.1f}, the middle half of {runs} runs in {low:.1f} to {high:.1f}")
END

bench_api=${BENCH_API:-${CARGO_TARGET_DIR:-target}/release/examples/bench_api}
if [ "${2:-}" = admission ]; then
    for url in https://127.0.0.1:6443 "$theirs"; do
        host "$kubectl" --server "$url" create -f "${3:?specify the file with the HTTPRoute CRD}" >/dev/null
        answered --server "$url" get httproutes
    done
    printf '\nskiff\n'
    host "$bench_api" other 5 https://127.0.0.1:6443 "$tls" "$pid" admission
    printf "\nkube-apiserver (CPU time excludes etcd)\n"
    host "$bench_api" other 5 "$theirs" "$tls" "${peers[1]}" admission
elif [ "${2:-}" = rest ]; then
    host "$kubectl" --server "$theirs" delete pods --all >/dev/null
    stop
    printf '\nskiff\n'
    host "$bench_api" rest "${3:-3}"
    printf "\nkube-apiserver (CPU time excludes etcd)\n"
    host "$bench_api" other "${3:-3}" "$theirs" "$tls" "${peers[1]}"
fi
