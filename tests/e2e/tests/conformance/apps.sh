# The workload controllers and their APIs, with real pods.

## ControllerRevision: a DaemonSet keeps numbering its history after revisions are added and deleted by hand
workload DaemonSet d
says 1 count controllerrevisions app=d
first=$(field controllerrevisions '{.items[0].metadata.name}')
k label controllerrevision "$first" extra=1 >/dev/null
says 1 count controllerrevisions extra=1
k get controllerrevision "$first" -o json | python3 -c '
import json, sys
old = json.load(sys.stdin)
keep = {key: old["metadata"][key] for key in ("labels", "ownerReferences")}
old["metadata"] = dict(keep, name="other")
old["revision"] += 1
print(json.dumps(old))' | k create -f - >/dev/null
says 2 count controllerrevisions app=d
k delete controllerrevision "$first" >/dev/null
says 1 count controllerrevisions app=d
k set image daemonset/d c=skiff.local/demo-web:2 >/dev/null
says 2 count controllerrevisions app=d
k delete controllerrevision other >/dev/null
says 1 count controllerrevisions app=d
[ "$(field controllerrevisions '{.items[0].revision}')" = 3 ]

## CronJob: a standard schedule runs at the next minute
cron minutely "" "true" "* * * * *"
sleep $((60 - 10#$(date +%S)))
has_jobs 1

## CronJob: suspend prevents the next run
cron never "suspend: true" "true"
# Two runs would be due by then.
sleep 7
[ "$(count jobs)" = 0 ]

## CronJob: Forbid skips a run while the previous Job is active
cron one "concurrencyPolicy: Forbid" "sleep 300"
has_jobs 1
sleep 7
[ "$(count jobs)" = 1 ]

## CronJob: Replace deletes the active Job at the next run
cron newest "concurrencyPolicy: Replace" "sleep 300"
until first=$(field jobs '{.items[0].metadata.name}' 2>/dev/null) && [ -n "$first" ]; do sleep 0.2; done
says "jobs.batch \"$first\" not found" missing "job/$first"
says 1 count jobs

## CronJob: Allow lets runs overlap
cron many "concurrencyPolicy: Allow" "sleep 300"
has_jobs 2

## CronJob: labels and status can be patched, and a selector deletes it
cron api "suspend: true" "true"
k label cronjob api patched=yes >/dev/null
[ "$(count cronjobs patched=yes)" = 1 ]
k patch cronjob api --subresource status --type merge -p '{"status":{"lastScheduleTime":"2024-01-01T00:00:00Z"}}' >/dev/null
has cronjob/api '{.status.lastScheduleTime}' 2024-01-01T00:00:00Z
collection cronjobs patched=yes

## DaemonSet: a label selector finds and deletes it
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
collection daemonsets app=d

## DaemonSet: a pod in phase Failed is replaced
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
pod=$(field pods '{.items[0].metadata.name}')
k patch pod "$pod" --subresource status --type merge -p '{"status":{"phase":"Failed"}}' >/dev/null
says "pods \"$pod\" not found" missing "pod/$pod"
has daemonset/d '{.status.numberReady}' 1

## DaemonSet: rollout undo keeps a pod that was never updated
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
pod=$(field pods '{.items[0].metadata.name}')
k patch daemonset d --type merge -p '{"spec":{"updateStrategy":{"type":"OnDelete"}}}' >/dev/null
k set image daemonset/d c=skiff.local/none:1 >/dev/null
k rollout undo daemonset/d >/dev/null
has daemonset/d '{.spec.template.spec.containers[0].image}' skiff.local/demo-web:1
has daemonset/d '{.status.updatedNumberScheduled}' 1
[ "$(field pods '{.items[*].metadata.name}')" = "$pod" ]

## DaemonSet: its pod comes and goes with the node label that it selects
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
k patch daemonset d --type merge -p '{"spec":{"template":{"spec":{"nodeSelector":{"color":"'"$NS"'"}}}}}' >/dev/null
says 0 count pods
node=$(k get nodes -o jsonpath="{.items[0].metadata.name}")
k label node "$node" "color=$NS" --overwrite >/dev/null
has daemonset/d '{.status.numberReady}' 1
k label node "$node" color- >/dev/null
says 0 count pods

## DaemonSet: a deleted pod is replaced
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
pod=$(field pods '{.items[0].metadata.name}')
k delete pod "$pod" >/dev/null
has daemonset/d '{.status.numberReady}' 1
says 1 count pods
[ "$(field pods '{.items[0].metadata.name}')" != "$pod" ]

## DaemonSet: a new image rolls out
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
k set image daemonset/d c=skiff.local/demo-web:2 >/dev/null
k rollout status daemonset/d --timeout 120s >/dev/null
has pods '{.items[*].spec.containers[0].image}' skiff.local/demo-web:2

## DaemonSet: a client can add a status condition
workload DaemonSet d
has daemonset/d '{.status.numberReady}' 1
status_endpoints daemonset/d

## Deployment: /scale reads and sets the replica count
workload Deployment d
scaled deployment/d

## Deployment: a Recreate rollout ends with only the new image
workload Deployment d "strategy: {type: Recreate}, replicas: 2"
has deployment/d '{.status.readyReplicas}' 2
k set image deployment/d c=skiff.local/demo-web:2 >/dev/null
k rollout status deployment/d --timeout 120s >/dev/null
has pods '{.items[*].spec.containers[0].image}' 'skiff.local/demo-web:2 skiff.local/demo-web:2'

## Deployment: it adopts a matching ReplicaSet and scales it to zero
workload ReplicaSet old
has replicaset/old '{.status.readyReplicas}' 1
apply <<EOF
apiVersion: apps/v1
kind: Deployment
metadata: {name: new}
spec:
  selector: {matchLabels: {app: old}}
  template: $(template old | sed 's/web:1/web:2/')
EOF
k rollout status deployment/new --timeout 120s >/dev/null
has replicaset/old '{.metadata.ownerReferences[0].name}' new
has replicaset/old '{.spec.replicas}' 0

## Deployment: revisionHistoryLimit 0 leaves one ReplicaSet
workload Deployment d "revisionHistoryLimit: 0"
has deployment/d '{.status.readyReplicas}' 1
k set image deployment/d c=skiff.local/demo-web:2 >/dev/null
k rollout status deployment/d --timeout 120s >/dev/null
says 1 count replicasets

## Deployment: scaling during a stuck rollout grows both ReplicaSets in proportion
workload Deployment d "replicas: 10, strategy: {rollingUpdate: {maxSurge: 3, maxUnavailable: 2}}"
has deployment/d '{.status.readyReplicas}' 10
k set image deployment/d c=skiff.local/none:404 >/dev/null
sizes() { field replicasets '{range .items[*]}{.spec.replicas}{"\n"}{end}' | sort -n | xargs; }
says "5 8" sizes
k scale deployment/d --replicas 30 >/dev/null
says "13 20" sizes

## Deployment: a good image supersedes a stuck rollout
workload Deployment d "replicas: 2, minReadySeconds: 2"
k set image deployment/d c=skiff.local/none:404 >/dev/null
says 2 count replicasets
k set image deployment/d c=skiff.local/demo-web:2 >/dev/null
k rollout status deployment/d --timeout 120s >/dev/null
has pods '{.items[*].spec.containers[0].image}' 'skiff.local/demo-web:2 skiff.local/demo-web:2'

## Deployment: patch, scale, write status, then delete by selector
workload Deployment d "replicas: 2"
has deployment/d '{.status.readyReplicas}' 2
k patch deployment d -p '{"metadata":{"labels":{"patched":"yes"}},"spec":{"replicas":1}}' >/dev/null
has deployment/d '{.status.readyReplicas}' 1
k scale deployment/d --replicas 2 >/dev/null
has deployment/d '{.status.readyReplicas}' 2
status_endpoints deployment/d
collection deployments patched=yes

## PodDisruptionBudget: budgets are listed across namespaces and deleted by selector
budget a "minAvailable: 1"
budget b "minAvailable: 1"
listed=$("$SKIFF" get pdb -A -o "jsonpath={.items[?(@.metadata.namespace==\"$NS\")].metadata.name}")
[ "$listed" = "a b" ]
collection pdb app=web

## PodDisruptionBudget: eviction returns 429 until minAvailable is lowered
workload ReplicaSet web
has replicaset/web '{.status.readyReplicas}' 1
budget b "minAvailable: 1"
has pdb/b '{.status.observedGeneration}' 1
pod=$(field pods '{.items[0].metadata.name}')
if error=$(evict "$pod" 2>&1); then exit 1; fi
grep -q 429 <<<"$error"
k patch pdb b --type merge -p '{"spec":{"minAvailable":0}}' >/dev/null
has pdb/b '{.status.disruptionsAllowed}' 1
evict "$pod"

## PodDisruptionBudget: minAvailable can be patched
budget b "minAvailable: 1"
k patch pdb b --type merge -p '{"spec":{"minAvailable":2}}' >/dev/null
has pdb/b '{.spec.minAvailable}' 2
k delete pdb b >/dev/null

## PodDisruptionBudget: disruptionsAllowed counts the spare healthy pods
budget b "minAvailable: 1"
workload ReplicaSet web "replicas: 3"
has pdb/b '{.status.disruptionsAllowed}' 2

## PodDisruptionBudget: a client can write status.disruptedPods
budget b "minAvailable: 1"
workload ReplicaSet web
has pdb/b '{.status.currentHealthy}' 1
k patch pdb b --subresource status --type merge -p '{"status":{"disruptedPods":{"gone":"2124-01-01T00:00:00Z"}}}' -o json |
    grep -q 2124-01-01

## Job: a pod's owner reference follows its labels
apply <<EOF
apiVersion: batch/v1
kind: Job
metadata: {name: two}
spec: {parallelism: 2, completions: 2, template: $(template two "restartPolicy: Never,")}
EOF
has job/two '{.status.ready}' 2
pod=$(k get pods -l app=two -o 'jsonpath={.items[0].metadata.name}')
k patch pod "$pod" --type merge -p '{"metadata":{"ownerReferences":null}}' >/dev/null
has "pod/$pod" '{.metadata.ownerReferences[0].name}' two
k patch pod "$pod" --type merge -p '{"metadata":{"labels":null}}' >/dev/null
has "pod/$pod" '{.metadata.ownerReferences}' ''

## Job: an Ignore rule keeps an eviction from counting against backoffLimit
failing indexed "completions: 1, backoffLimit: 0, podFailurePolicy: {rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: \"True\"}]}]}" \
    'test -e /state/seen && exit 0; touch /state/seen; sleep 300'
has job/indexed '{.status.ready}' 1
for _ in $(seq 100); do [ ! -e "$STATE/seen" ] || break; sleep 0.1; done
evict "$(field pods '{.items[0].metadata.name}')"
ended indexed Complete

## Job: a FailJob rule ends it despite remaining retries
job j "backoffLimit: 6, podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {containerName: c, operator: In, values: [3]}}]}" "exit 3"
ended j Failed PodFailurePolicy

## Job: /status can be patched and read
job j "parallelism: 1" "sleep 300"
has job/j '{.status.ready}' 1
k patch job j --subresource status --type merge -p '{"metadata":{"annotations":{"patchedstatus":"true"}},"status":{"active":1}}' >/dev/null
"$SKIFF" -n "$NS" get --subresource status job j -o name | contains j

## Job: each Indexed pod has its index in its hostname, environment and annotation
job j "completions: 3, parallelism: 3, completionMode: Indexed" 'test $(hostname) = j-$JOB_COMPLETION_INDEX'
ended j Complete
indexes() {
    field pods '{range .items[*]}{.metadata.annotations.batch\.kubernetes\.io/job-completion-index}{"\n"}{end}' | sort | xargs
}
says "0 1 2" indexes

## Job: deleting it deletes its running pods
job j "parallelism: 2, completions: 2" "sleep 300"
has job/j '{.status.active}' 2
k delete job j >/dev/null
says "jobs.batch \"j\" not found" missing job/j
says 0 count pods

## Job: with backoffLimitPerIndex, failed indexes do not stop the others
job j "completions: 4, parallelism: 4, completionMode: Indexed, backoffLimitPerIndex: 1" 'exit $((JOB_COMPLETION_INDEX % 2))'
ended j Failed FailedIndexes
has job/j '{.status.succeeded} {.status.failed} {.status.completedIndexes} {.status.failedIndexes}' "2 4 0,2 1,3"

## Job: it is labelled while suspended, and completes once resumed
job j "suspend: true" "true"
k label job j patched=yes >/dev/null
k annotate job j updated=true >/dev/null
[ "$("$SKIFF" get jobs -A -l "patched=yes,app=j" -o "jsonpath={.items[?(@.metadata.namespace==\"$NS\")].metadata.name}")" = j ]
k patch job j --type merge -p '{"spec":{"suspend":false}}' >/dev/null
ended j Complete
collection jobs patched=yes

## Job: a FailIndex rule fails an index without retries
job j "completions: 2, parallelism: 2, completionMode: Indexed, backoffLimitPerIndex: 5, podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {operator: In, values: [3]}}]}" \
    'exit $((JOB_COMPLETION_INDEX * 3))'
ended j Failed FailedIndexes
has job/j '{.status.failed} {.status.failedIndexes}' "1 1"

## Job: OnFailure restarts the container in the same pod
failing j "completions: 1" 'test -e /state/seen && exit 0; touch /state/seen; exit 1' OnFailure
ended j Complete
has pods '{.items[0].status.containerStatuses[0].restartCount}' 1

## Job: passing maxFailedIndexes stops the running pods
job j "completions: 4, parallelism: 4, completionMode: Indexed, backoffLimitPerIndex: 0, maxFailedIndexes: 1" \
    'test $JOB_COMPLETION_INDEX -lt 2 && exit 1; sleep 300'
ended j Failed MaxFailedIndexesExceeded
says 0 running

## Job: a success policy that needs every index sets SuccessCriteriaMet
job j "completions: 2, parallelism: 2, completionMode: Indexed, successPolicy: {rules: [{succeededCount: 2}]}" "true"
ended j SuccessCriteriaMet SuccessPolicy
ended j Complete

## Job: succeededCount completes it while other indexes still run
job j "completions: 3, parallelism: 3, completionMode: Indexed, successPolicy: {rules: [{succeededCount: 1}]}" \
    'test $JOB_COMPLETION_INDEX = 0 || sleep 300'
ended j SuccessCriteriaMet SuccessPolicy
ended j Complete
has job/j '{.status.completedIndexes}' 0

## Job: succeededIndexes completes it while other indexes still run
job j "completions: 3, parallelism: 3, completionMode: Indexed, successPolicy: {rules: [{succeededIndexes: \"1\"}]}" \
    'test $JOB_COMPLETION_INDEX = 1 || sleep 300'
ended j SuccessCriteriaMet SuccessPolicy
ended j Complete
has job/j '{.status.completedIndexes}' 1

## ReplicaSet: it follows a scale and then a patch
workload ReplicaSet r
has replicaset/r '{.status.readyReplicas}' 1
k scale replicaset/r --replicas 2 >/dev/null
has replicaset/r '{.status.readyReplicas}' 2
k patch replicaset r -p '{"metadata":{"labels":{"patched":"yes"}},"spec":{"replicas":3}}' >/dev/null
has replicaset/r '{.status.readyReplicas}{.metadata.labels.patched}' 3yes

## ReplicaSet: /scale reads and sets the replica count
workload ReplicaSet r
scaled replicaset/r

## ReplicaSet: it owns an existing pod only while the labels match
orphan alone
workload ReplicaSet alone
has pod/alone '{.metadata.ownerReferences[0].name}' alone
k label pod alone app=else --overwrite >/dev/null
has pod/alone '{.metadata.ownerReferences}' ''

## ReplicaSet: a label selector finds and deletes it
workload ReplicaSet r "replicas: 3"
has replicaset/r '{.status.readyReplicas}' 3
collection replicasets app=r

## ReplicaSet: every pod answers HTTP requests
workload ReplicaSet r "replicas: 2"
has replicaset/r '{.status.readyReplicas}' 2
answers r

## ReplicaSet: a client can add a status condition
workload ReplicaSet r
has replicaset/r '{.status.readyReplicas}' 1
status_endpoints replicaset/r

## ReplicationController: an existing pod with its labels gets it as owner
orphan alone
controller alone
has pod/alone '{.metadata.ownerReferences[0].name}' alone

## ReplicationController: /scale reads and sets the replica count
controller r
scaled replicationcontroller/r

## ReplicationController: a relabelled pod loses its owner
controller r
has rc/r '{.status.readyReplicas}' 1
pod=$(field pods '{.items[0].metadata.name}')
k label pod "$pod" app=else --overwrite >/dev/null
has "pod/$pod" '{.metadata.ownerReferences}' ''

## ReplicationController: every pod answers HTTP requests
controller r 2
has rc/r '{.status.readyReplicas}' 2
answers r

## ReplicationController: ReplicaFailure is set while a quota rejects its pods
k create quota two --hard=pods=2 >/dev/null
has quota/two '{.status.hard.pods}' 2
controller r 3
has rc/r '{.status.conditions[?(@.type=="ReplicaFailure")].status}' True
k scale rc/r --replicas 2 >/dev/null
has rc/r '{.status.conditions}' ''

## ReplicationController: patch, write status, scale, then delete by selector
controller r
has rc/r '{.status.readyReplicas}' 1
k patch rc r -p '{"metadata":{"labels":{"patched":"yes"}}}' >/dev/null
k patch rc r --subresource status --type merge -p '{"status":{"replicas":1}}' >/dev/null
k scale rc/r --replicas 2 >/dev/null
has rc/r '{.status.readyReplicas}' 2
collection rc patched=yes

## StatefulSet: Parallel scales up and down without waiting for readiness
row 3 "podManagementPolicy: Parallel" unready
says 3 count pods
k scale statefulset/row --replicas 0 >/dev/null
says 0 count pods

## StatefulSet: OrderedReady waits for readiness in both directions
row 3 "" unready
has pod/row-0 '{.status.phase}' Running
sleep 3
[ "$(count pods)" = 1 ]
for n in 0 1 2; do
    has "pod/row-$n" '{.status.phase}' Running
    k exec "row-$n" -- touch /tmp/ready
done
has statefulset/row '{.status.readyReplicas}' 3
for n in 0 1 2; do k exec "row-$n" -- rm /tmp/ready; done
has statefulset/row '{.status.availableReplicas}' 0
k scale statefulset/row --replicas 0 >/dev/null
sleep 3
[ "$(count pods)" = 3 ]
# The last goes once it is the only one that is not ready.
for n in 0 1; do k exec "row-$n" -- touch /tmp/ready; done
says 0 count pods

## StatefulSet: a pod in phase Failed is replaced under the same name
row 1
has statefulset/row '{.status.readyReplicas}' 1
uid=$(field pod/row-0 '{.metadata.uid}')
k patch pod row-0 --subresource status --type merge -p '{"status":{"phase":"Failed"}}' >/dev/null
another() { [ "$(field pod/row-0 '{.metadata.uid}')" != "$uid" ] && echo yes; }
says yes another
has statefulset/row '{.status.readyReplicas}' 1

## StatefulSet: /scale reads and sets the replica count
row 1
scaled statefulset/row

## StatefulSet: patch, then delete by selector
row 1
k patch statefulset row -p '{"metadata":{"labels":{"patched":"yes"}},"spec":{"replicas":2}}' >/dev/null
has statefulset/row '{.status.readyReplicas}' 2
collection statefulsets patched=yes

## StatefulSet: pods below the partition keep the old image, even when recreated
row 3 "updateStrategy: {rollingUpdate: {partition: 3}}"
has statefulset/row '{.status.readyReplicas}' 3
images() { field pods '{range .items[*]}{.metadata.name}{.spec.containers[0].image}{"\n"}{end}' | sort | sed 's/.*://' | xargs; }
k set image statefulset/row c=skiff.local/demo-web:2 >/dev/null
has statefulset/row '{.status.observedGeneration}' 2
[ "$(images)" = "1 1 1" ]
partition() { k patch statefulset row --type merge -p '{"spec":{"updateStrategy":{"rollingUpdate":{"partition":'"$1"'}}}}' >/dev/null; }
partition 2
says "1 1 2" images
k delete pod row-0 row-2 >/dev/null
has statefulset/row '{.status.readyReplicas}' 3
says "1 1 2" images
partition 0
says "2 2 2" images

## StatefulSet: restoring the old template reuses its revision
row 2
has statefulset/row '{.status.readyReplicas}' 2
first=$(field statefulset/row '{.status.currentRevision}')
k set image statefulset/row c=skiff.local/demo-web:2 >/dev/null
k rollout status statefulset/row --timeout 120s >/dev/null
[ "$(field statefulset/row '{.status.updateRevision}')" != "$first" ]
k set image statefulset/row c=skiff.local/demo-web:1 >/dev/null
k rollout status statefulset/row --timeout 120s >/dev/null
has statefulset/row '{.status.currentRevision}' "$first"

## StatefulSet: a client can add a status condition
row 1
has statefulset/row '{.status.readyReplicas}' 1
status_endpoints statefulset/row
