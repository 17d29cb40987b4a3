# What the cases of this folder are written with. Each runs in a namespace of its own, $NS; its last command, or any that
# fails before, decides.
set -euo pipefail

k() { "$SKIFF" --namespace "$NS" "$@"; }
apply() { k apply -f - >/dev/null; }

# TEXT: reads all of its input. `grep -q` leaves early, and the writer then fails the pipe with SIGPIPE.
contains() { grep "$1" >/dev/null; }

# OBJECT PATH: one field, as JSONPath has it.
field() { k get "$1" -o "jsonpath=$2"; }

# TEXT COMMAND...: waits two minutes until the command says this.
says() {
    local wanted=$1 found= start=$SECONDS
    shift
    while [ $((SECONDS - start)) -lt 120 ]; do
        found=$("$@" 2>&1) || true
        [ "$found" != "$wanted" ] || return 0
        if [ $((SECONDS - start)) -lt 3 ]; then sleep 0.3; else sleep 1; fi
    done
    echo "$*: it says ${found:-nothing}, not ${wanted:-nothing}" >&2
    return 1
}

# OBJECT PATH TEXT
has() { says "$3" field "$1" "$2"; }

# KIND [SELECTOR]: how many there are that are not about to go.
count() {
    k get "$1" ${2:+-l "$2"} -o 'jsonpath={range .items[*]}{.metadata.deletionTimestamp}x{"\n"}{end}' | grep -cx x || true
}

# LABEL [FIELDS]: a pod template, as a flow mapping.
template() {
    echo "{metadata: {labels: {app: $1}}, spec: {terminationGracePeriodSeconds: 0, ${2:-}" \
        "containers: [{name: c, image: \"skiff.local/demo-web:1\"}]}}"
}

# KIND NAME [FIELDS]: a workload of apps/v1 whose pods have its name as label.
workload() {
    apply <<EOF
apiVersion: apps/v1
kind: $1
metadata: {name: $2, labels: {app: $2}}
spec: {selector: {matchLabels: {app: $2}}, template: $(template "$2"), ${3:-}}
EOF
}

# NAME FIELDS COMMAND: a Job whose pods run a line of shell.
job() {
    apply <<EOF
apiVersion: batch/v1
kind: Job
metadata: {name: $1, labels: {app: $1}}
spec: {template: {metadata: {labels: {app: $1}}, spec: {restartPolicy: Never, terminationGracePeriodSeconds: 0,
  containers: [{name: c, image: "skiff.local/demo-web:1", command: [sh, -c, '$3']}]}}, $2}
EOF
}

# NAME CONDITION [REASON]
ended() {
    has "job/$1" "{.status.conditions[?(@.type==\"$2\")].status}" True
    [ -z "${3:-}" ] || has "job/$1" "{.status.conditions[?(@.type==\"$2\")].reason}" "$3"
}

# OBJECT: its status is read, replaced and patched, and others see it.
status_endpoints() {
    local condition='{"type":"StatusPatched","status":"True","reason":"E2E"}' updated
    k patch "$1" --subresource status --type merge -p "{\"status\":{\"conditions\":[$condition]}}" >/dev/null
    updated=$("$SKIFF" --namespace "$NS" get --subresource status "$1" -o 'jsonpath={.status.conditions[*].type}')
    [[ $updated == *StatusPatched* ]]
}

# KIND SELECTOR: such objects are listed and removed together.
collection() {
    [ "$(count "$1" "$2")" -gt 0 ]
    k delete "$1" -l "$2" >/dev/null
    says 0 count "$1" "$2"
}

# OBJECT: its scale is read, replaced and patched.
scaled() {
    has "$1" '{.status.readyReplicas}' 1
    [ "$(k get --subresource scale "$1" -o 'jsonpath={.spec.replicas}')" = 1 ]
    k scale "$1" --replicas 2 >/dev/null
    has "$1" '{.status.readyReplicas}' 2
    k patch "$1" --subresource scale --type merge -p '{"spec":{"replicas":3}}' >/dev/null
    has "$1" '{.spec.replicas}' 3
}

# OBJECT: what is said of one that is not there.
missing() { k get "$1" -o name 2>&1 | sed 's/^Error from server (NotFound): //'; }

# NAME FIELDS COMMAND [SCHEDULE]
cron() {
    apply <<EOF
apiVersion: batch/v1
kind: CronJob
metadata: {name: $1, labels: {app: $1}}
spec: {schedule: "${4:-@every 3s}", jobTemplate: {spec: {template: {spec: {restartPolicy: Never,
  terminationGracePeriodSeconds: 0, containers: [{name: c, image: "skiff.local/demo-web:1", command: [sh, -c, "$3"]}]}}}}, $2}
EOF
}

# NUMBER: waits until there are at least this many Jobs.
has_jobs() {
    enough() { [ "$(count jobs)" -lt "$1" ] || echo yes; }
    says yes enough "$1"
}

# NAME FIELDS: for the pods with the label app=web.
budget() {
    apply <<EOF
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: $1, labels: {app: web}}
spec: {selector: {matchLabels: {app: web}}, $2}
EOF
}

# PATH: a field of the kubeconfig, decoded.
config() { k config view --raw -o jsonpath="{$1}" | base64 -d; }

# POD: asks its budgets, as a drain does.
evict() {
    local server
    server=$(k config view --raw -o jsonpath='{.clusters[0].cluster.server}')
    curl -sSf -o /dev/null --cacert <(config '.clusters[0].cluster.certificate-authority-data') \
        --cert <(config '.users[0].user.client-certificate-data') \
        --key <(config '.users[0].user.client-key-data') -H 'Content-Type: application/json' \
        -d '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"'"$1"'"}}' \
        "$server/api/v1/namespaces/$NS/pods/$1/eviction"
}

# NAME FIELDS COMMAND [RESTART POLICY]: a Job whose pods share the folder /state, which is $STATE here.
failing() {
    mkdir -p "$STATE"
    apply <<EOF
apiVersion: batch/v1
kind: Job
metadata: {name: $1}
spec: {template: {spec: {restartPolicy: ${4:-Never}, terminationGracePeriodSeconds: 0,
  volumes: [{name: state, hostPath: {path: $STATE}}], containers: [{name: c, image: "skiff.local/demo-web:1",
  command: [sh, -c, '$3'], volumeMounts: [{name: state, mountPath: /state}]}]}}, $2}
EOF
}

running() { k get pods --field-selector status.phase=Running -o name | wc -l; }

# NAME: a pod that nobody has made for a workload.
orphan() {
    apply <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: "skiff.local/demo-web:1"}]}
EOF
}

# NAME [REPLICAS]
controller() {
    apply <<EOF
apiVersion: v1
kind: ReplicationController
metadata: {name: $1, labels: {app: $1}}
spec: {replicas: ${2:-1}, selector: {app: $1}, template: $(template "$1")}
EOF
}

# LABEL: each pod with it answers.
answers() {
    local ip
    for ip in $(k get pods -l "app=$1" -o 'jsonpath={.items[*].status.podIP}'); do
        k exec "$(k get pods -l "app=$1" -o 'jsonpath={.items[0].metadata.name}')" -- wget -qO- "http://$ip:8080/" | contains version
    done
}

# REPLICAS [FIELDS] [unready]: a StatefulSet `row`; unready, its pods wait for a file.
row() {
    local probe=
    [ -z "${3:-}" ] || probe=', readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 1, timeoutSeconds: 30}'
    apply <<EOF
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: row, labels: {app: row}}
spec:
  {replicas: $1, serviceName: row, selector: {matchLabels: {app: row}},
  template: $(template row | sed "s|web:1\"|web:1\"$probe|"), ${2:-}}
EOF
}
