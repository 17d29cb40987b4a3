# Workloads under harder conditions: preemption, autoscalers' targets, sidecars, races.

## Workloads: preemption takes the pod that no budget protects, and tells it why
node=$(field nodes '{.items[0].metadata.name}')
seats='{"example.com/seat":"2"}'
k patch node "$node" --subresource status --type merge -p "{\"status\":{\"capacity\":$seats,\"allocatable\":$seats}}" >/dev/null
# NAME PRIORITY: a pod that takes one of the two seats. Its finalizer keeps it to be looked at.
seated() {
    k create priorityclass "seat-$1" --value "$2" >/dev/null
    apply <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}, finalizers: [example.com/look]}
spec: {priorityClassName: seat-$1, terminationGracePeriodSeconds: 0,
  containers: [{name: c, image: "skiff.local/demo-web:1", resources: {limits: {example.com/seat: 1}}}]}
EOF
}
release() { k patch pod "$1" --type merge -p '{"metadata":{"finalizers":null}}' >/dev/null; }
budget web "minAvailable: 1"
seated web 1
seated other 2
says 2 running
has pdb/web '{.status.currentHealthy}' 1
seated urgent 3
has pod/other '{.status.conditions[?(@.type=="DisruptionTarget")].reason}' PreemptionByScheduler
release other
has pod/urgent '{.status.phase}' Running
[ "$(count pods app=web)" = 1 ]
release web
release urgent
k get --raw /metrics | contains '^scheduler_preemption_victims_count [1-9]'

## Workloads: a budget notices that its pod is adopted
orphan web
budget web "maxUnavailable: 1"
has pdb/web '{.status.currentHealthy}/{.status.expectedPods}' 1/0
workload ReplicaSet web
has pdb/web '{.status.disruptionsAllowed}' 1

## Workloads: a quota holds through a random history of writers that race, and is right in the end
k create quota few --hard secrets=3 >/dev/null
has quota/few '{.status.used.secrets}' 0
# SEED
writer() {
    RANDOM=$1
    for _ in $(seq 10); do
        local name=s$((RANDOM % 6))
        if ((RANDOM % 3)); then k create secret generic "$name"; else k delete secret "$name"; fi >/dev/null 2>&1 || true
        [ "$(count secrets)" -le 3 ]
    done
}
writers=()
for seed in 1 2 3; do
    writer "$seed" &
    writers+=($!)
done
for pid in "${writers[@]}"; do wait "$pid"; done
has quota/few '{.status.used.secrets}' "$(count secrets)"

## Workloads: those with the longest names get their pods
long=$(printf 'x%.0s' $(seq 253))
for kind in Deployment DaemonSet; do
    apply <<EOF
{apiVersion: apps/v1, kind: $kind, metadata: {name: $long}, spec: {selector: {matchLabels: {app: $kind}}, template: $(template $kind)}}
EOF
done
says 2 running

## Workloads: the metrics of controllers, scheduler and DNS are served
says 10.43.0.1 dig +short +time=1 @10.43.0.10 kubernetes.default.svc.cluster.local
# PAGE LINE
shows() { k get --raw "$1" | grep -c "^$2"; }
for page in /metrics "/api/v1/nodes/$(field nodes '{.items[0].metadata.name}')/proxy/metrics/parts"; do
    says 1 shows "$page" 'workqueue_adds_total{name="serviceaccount"} [1-9]'
    says 1 shows "$page" 'scheduler_pending_pods{queue="active"} '
    says 1 shows "$page" 'coredns_dns_requests_total{proto="udp"} [1-9]'
    says 1 shows "$page" 'coredns_dns_responses_total{rcode="NOERROR"} [1-9]'
    # Prometheus refuses a page that has a series twice.
    [ -z "$(k get --raw "$page" | grep -v '^#' | sed 's/ [^ ]*$//' | sort | uniq -d)" ]
done

## Workloads: an autoscaler scales a ReplicaSet and a ReplicationController, and says why not a DaemonSet or what is missing
# VERSION KIND NAME
autoscaler() {
    apply <<EOF
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: $3}
spec: {minReplicas: 2, maxReplicas: 3, scaleTargetRef: {apiVersion: $1, kind: $2, name: $3}}
EOF
}
unable() {
    has "hpa/$1" '{.status.conditions[?(@.type=="AbleToScale")].reason}' FailedGetScale
    field "hpa/$1" '{.status.conditions[?(@.type=="AbleToScale")].message}' | contains "$2"
}
workload ReplicaSet set
controller old
workload DaemonSet daemon
autoscaler apps/v1 Deployment missing
autoscaler apps/v1 DaemonSet daemon
autoscaler apps/v1 ReplicaSet set
autoscaler v1 ReplicationController old
unable missing 'deployments.apps "missing" not found'
unable daemon 'daemonsets.apps does not implement the scale subresource'
for target in replicaset/set replicationcontroller/old; do
    has "$target" '{.status.replicas}' 2
    # A new autoscaler waits for one period.
    has "hpa/${target#*/}" '{.status.desiredReplicas}' 2
    times=$(field "hpa/${target#*/}" '{.metadata.creationTimestamp} {.status.lastScaleTime}')
    [ $(($(date -d "${times#* }" +%s) - $(date -d "${times% *}" +%s))) -ge 15 ]
    # By this selector the autoscaler finds the pods to measure.
    [ "$(k get --subresource scale "$target" -o 'jsonpath={.status.selector}')" = "app=${target#*/}" ]
done

## Workloads: sidecars stop after the pod's own containers, the last first
mkdir -p "$STATE"
# NAME SECONDS [FIELDS]: notes its name so long after it is told to stop. Stopped together, the order would be the reverse.
noting() {
    echo "{name: $1, image: \"skiff.local/demo-web:1\", volumeMounts: [{name: state, mountPath: /state}], ${3:-}" \
        "command: [sh, -c, 'trap \"sleep $2; echo $1 >>/state/order; exit\" TERM; echo >>/state/started; sleep 300 & wait']}"
}
apply <<EOF
apiVersion: v1
kind: Pod
metadata: {name: sided}
spec: {volumes: [{name: state, hostPath: {path: $STATE}}], containers: [$(noting main 0.6)],
  initContainers: [$(noting first 0 "restartPolicy: Always,"), $(noting second 0.3 "restartPolicy: Always,")]}
EOF
says 3 grep -c '' "$STATE/started"
k delete pod sided >/dev/null
says "main second first" xargs -a "$STATE/order"
