# Volumes and the storage APIs, with real pods.

# A ConfigMap and a Secret, both with one key.
keep() {
    apply <<EOF
apiVersion: v1
kind: ConfigMap
metadata: {name: ${1:-data}}
data: {key: ${2:-one}}
---
apiVersion: v1
kind: Secret
metadata: {name: ${1:-data}}
stringData: {key: ${2:-one}}
EOF
}

# KIND [NAME] [MODE] [ITEM]: a volume of a ConfigMap or a Secret, plain or projected.
of() {
    local name=${2:-data} items= mode="defaultMode: ${3:-0644}"
    [ -z "${4:-}" ] || items="items: [{key: key, $4}], "
    case $1 in
        configMap) echo "configMap: {name: $name, optional: true, $items$mode}" ;;
        secret) echo "secret: {secretName: $name, optional: true, $items$mode}" ;;
        projected-*) echo "projected: {sources: [{${1#*-}: {name: $name, ${items}optional: true}}], $mode}" ;;
    esac
}

# KIND ITEM [MODE]: a volume of the downward API, plain or projected, with the file /v0/file.
downward() {
    local items="items: [{path: file, $2}]" mode="defaultMode: ${3:-0644}"
    case $1 in
        plain) echo "downwardAPI: {$items, $mode}" ;;
        projected) echo "projected: {sources: [{downwardAPI: {$items}}], $mode}" ;;
    esac
}

# CPU amounts are fractions, so that the downward API has to round them.
resources='requests: {cpu: 150m, memory: 24Mi}, limits: {cpu: 1100m, memory: 80Mi}'
amount() { echo "resourceFieldRef: {containerName: c, resource: $1}"; }
field_of_pod() { echo "fieldRef: {fieldPath: $1}"; }

# NAME SCRIPT CONTEXT VOLUME...: a pod that runs a line of shell, with its volumes at /v0, /v1 and so on.
pod() {
    local name=$1 script=$2 context=$3 mounts='' volumes='' n=0 volume
    shift 3
    for volume; do
        mounts+="{name: v$n, mountPath: /v$n}, " volumes+="{name: v$n, $volume}, "
        n=$((n + 1))
    done
    apply <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $name, labels: {app: $name}, annotations: {build: one}}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  securityContext: {$context}
  containers:
  - {name: c, image: "skiff.local/demo-web:1", command: [sh, -c, '$script'], resources: {$resources}, volumeMounts: [$mounts]}
  volumes: [$volumes]
EOF
}

# TEXT SCRIPT CONTEXT VOLUME...: what such a pod prints, in one line.
reads() {
    local wanted=$1 found
    shift
    pod reader "$@"
    has pod/reader '{.status.phase}' Succeeded
    found=$(k logs reader | xargs)
    [ "$found" = "$wanted" ] || { echo "it prints $found, not $wanted" >&2 && return 1; }
}

# SCRIPT...: a pod that stays.
stays() {
    pod reader 'sleep 300' '' "$@"
    has pod/reader '{.status.phase}' Running
}

seen() { k exec reader -- cat "$1"; }
mode='stat -Lc %a /v0/key; cat /v0/key'
mapped='stat -Lc %a /v0/path/to/key; cat /v0/path/to/key'
item='path: path/to/key'

# KIND RESOURCE: of three optional volumes one comes, one changes and one goes.
optional() {
    keep changes && keep goes
    stays "$(of "$1" comes)" "$(of "$1" changes)" "$(of "$1" goes)"
    [ "$(seen /v1/key)" = one ]
    keep comes && keep changes two
    k delete "$2" goes >/dev/null
    says one seen /v0/key
    says two seen /v1/key
    says '' k exec reader -- ls /v2
}

# KIND: what has changed is in the volume.
updates() {
    keep && stays "$(of "$1")"
    keep data two
    says two seen /v0/key
}

# RESOURCE: what is immutable changes no more, but for its labels, and can be deleted.
immutable() {
    keep && keep data two
    k patch "$1" data --type merge -p '{"immutable":true}' >/dev/null
    if k patch "$1" data --type merge -p '{"data":{"key":"dHdv","other":"dHdv"}}' 2>/dev/null; then return 1; fi
    if k patch "$1" data --type merge -p '{"immutable":false}' 2>/dev/null; then return 1; fi
    k label "$1" data patched=yes >/dev/null
    k delete "$1" data >/dev/null
}

# KIND FIELD OTHER: a change of the pod's labels or annotations is in the volume.
follows() {
    stays "$(downward "$1" "$(field_of_pod "metadata.$2")")"
    k "$3" pod reader build=two --overwrite >/dev/null
    found() { seen /v0/file | grep ^build; }
    says 'build="two"' found
}

# KIND RESOURCE ALLOCATABLE: without limits of its own a container has those of the node.
of_node() {
    local wanted resources=
    wanted=$(k get nodes -o "jsonpath={.items[0].status.allocatable.$3}")
    case $wanted in *Ki) wanted=$((${wanted%Ki} * 1024)) ;; esac
    reads "$wanted" 'cat /v0/file' '' "$(downward "$1" "$(amount "$2")")"
}

# MODE MEDIUM [USER]: a file in an emptyDir has its mode and its text.
file_in() {
    local on='grep -c "^tmpfs /v0 " /proc/mounts' is=0
    [ "$2" != Memory ] || is=1
    reads "$1 text $is" "umask 0; echo text >/v0/f; chmod $1 /v0/f; stat -c %a /v0/f; cat /v0/f; $on; true" "${3:-}" \
        "emptyDir: {medium: \"$2\"}"
}

# RESOURCE VERSION KIND FIELDS: made, read, changed and removed, alone and together with others.
lifecycle() {
    local name=$NS-a
    make() { printf 'apiVersion: %s\nkind: %s\nmetadata: {name: %s, labels: {app: %s}}\n%s\n' "$@" | k create -f - >/dev/null; }
    make "$2" "$3" "$name" "$NS" "$4"
    k get "$1" "$name" -o name >/dev/null
    k label "$1" "$name" patched=yes >/dev/null
    [ "$(count "$1" "app=$NS,patched=yes")" = 1 ]
    k delete "$1" "$name" >/dev/null
    says 0 count "$1" "app=$NS"
    make "$2" "$3" "$NS-b" "$NS" "$4"
    make "$2" "$3" "$NS-c" "$NS" "$4"
    k get "$1" "$NS-b" -o json | sed 's/"labels": {/"labels": {"updated": "yes",/' | k replace -f - >/dev/null
    [ "$(count "$1" "app=$NS,updated=yes")" = 1 ]
    collection "$1" "app=$NS"
}

# A volume that nobody serves, and its claim.
pair() {
    apply <<EOF
apiVersion: v1
kind: PersistentVolume
metadata: {name: $NS, labels: {app: $NS}}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: $NS, csi: {driver: nobody.example.com, volumeHandle: v}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, labels: {app: $NS}}
spec: {accessModes: [ReadWriteOnce], storageClassName: $NS, resources: {requests: {storage: 1Gi}}}
EOF
}

# FIELDS VOLUME [PATH]: a container gets one file of a volume.
subpath() {
    apply <<EOF
apiVersion: v1
kind: Pod
metadata: {name: reader, labels: {app: reader}}
spec:
  restartPolicy: Never
  containers:
  - {name: c, image: "skiff.local/demo-web:1", command: [cat, ${2:-/file}], volumeMounts: [{name: v, mountPath: ${2:-/file}, subPath: key}]}
  volumes: [{name: v, $1}]
EOF
    has pod/reader '{.status.phase}' Succeeded
    [ "$(k logs reader)" = "${3:-one}" ]
}

## CSIDriver: create, patch, replace and delete
lifecycle csidriver storage.k8s.io/v1 CSIDriver 'spec: {attachRequired: false}'

## Inline CSI volume: a pod with an absent driver can be created, labelled and deleted
pod inline 'sleep 300' '' 'csi: {driver: nobody.example.com}'
has pod/inline '{.spec.volumes[0].csi.driver}' nobody.example.com
k label pod inline patched=yes >/dev/null
collection pods patched=yes

## CSINode: create, patch, replace and delete
lifecycle csinode storage.k8s.io/v1 CSINode 'spec: {drivers: []}'

## CSIStorageCapacity: discover, create, patch, replace and delete
k api-resources --api-group storage.k8s.io -o name | contains csistoragecapacities
lifecycle csistoragecapacity storage.k8s.io/v1 CSIStorageCapacity 'storageClassName: none'

## ConfigMap volume: binaryData arrives byte for byte
apply <<EOF
apiVersion: v1
kind: ConfigMap
metadata: {name: data}
data: {text: one}
binaryData: {bytes: 3sr+}
EOF
reads "one de ca fe" 'cat /v0/text; echo; busybox hexdump -ve "1/1 \"%02x \"" /v0/bytes' '' 'configMap: {name: data}'

## ConfigMap volume: a running pod sees optional sources appear, change and disappear
optional configMap configmap

## ConfigMap volume: a key is a file with mode 0644
keep && reads "644 one" "$mode" '' "$(of configMap)"

## ConfigMap volume: a non-root user can read it
keep && reads "644 one" "$mode" 'runAsUser: 1000' "$(of configMap)"

## ConfigMap volume: defaultMode sets the file mode
keep && reads "400 one" "$mode" '' "$(of configMap data 0400)"

## ConfigMap volume: items put a key at a nested path
keep && reads "644 one" "$mapped" '' "$(of configMap data 0644 "$item")"

## ConfigMap volume: an item's mode overrides defaultMode
keep && reads "400 one" "$mapped" '' "$(of configMap data 0644 "$item, mode: 0400")"

## ConfigMap volume: a non-root user can read a nested path
keep && reads "644 one" "$mapped" 'runAsUser: 1000' "$(of configMap data 0644 "$item")"

## ConfigMap volume: one pod mounts it twice
keep && reads "one one" 'cat /v0/key; echo; cat /v1/key' '' "$(of configMap)" "$(of configMap)"

## ConfigMap: immutable freezes the data but not the labels
immutable configmap

## ConfigMap volume: a running pod sees a changed value
updates configMap

## Downward API volume: limits.cpu is rounded up to whole cores
reads 2 'cat /v0/file' '' "$(downward plain "$(amount limits.cpu)")"

## Downward API volume: requests.cpu is rounded up to whole cores
reads 1 'cat /v0/file' '' "$(downward plain "$(amount requests.cpu)")"

## Downward API volume: limits.memory is in bytes
reads 83886080 'cat /v0/file' '' "$(downward plain "$(amount limits.memory)")"

## Downward API volume: requests.memory is in bytes
reads 25165824 'cat /v0/file' '' "$(downward plain "$(amount requests.memory)")"

## Downward API volume: without a limit, limits.cpu is the node's
of_node plain limits.cpu cpu

## Downward API volume: without a limit, limits.memory is the node's
of_node plain limits.memory memory

## Downward API volume: metadata.name is a file
reads reader 'cat /v0/file' '' "$(downward plain "$(field_of_pod metadata.name)")"

## Downward API volume: defaultMode sets the file mode
reads 400 'stat -Lc %a /v0/file' '' "$(downward plain "$(field_of_pod metadata.name)" 0400)"

## Downward API volume: an item's mode overrides defaultMode
reads 400 'stat -Lc %a /v0/file' '' "$(downward plain "$(field_of_pod metadata.name), mode: 0400")"

## Downward API volume: a running pod sees a changed annotation
follows plain annotations annotate

## Downward API volume: a running pod sees a changed label
follows plain labels label

## EmptyDir: one container reads what another writes
apply <<EOF
apiVersion: v1
kind: Pod
metadata: {name: two}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: reads, image: "skiff.local/demo-web:1", command: [sh, -c, 'until grep . /v/f; do sleep 0.1; done 2>/dev/null; sleep 300'], volumeMounts: [{name: v, mountPath: /v}]}
  - {name: writes, image: "skiff.local/demo-web:1", command: [sh, -c, 'echo shared >/v/f; sleep 300'], volumeMounts: [{name: v, mountPath: /v}]}
  volumes: [{name: v, emptyDir: {}}]
EOF
has pod/two '{.status.phase}' Running
says shared k logs two -c reads

## EmptyDir: a non-root user writes to disk
file_in 777 '' 'runAsUser: 1001'

## EmptyDir: a non-root user writes to memory
file_in 777 Memory 'runAsUser: 1001'

## EmptyDir: root writes to disk
file_in 777 ''

## EmptyDir: root writes to memory
file_in 777 Memory

## EmptyDir: the directory is writable by all
reads 777 'stat -c %a /v0' '' 'emptyDir: {}'

## EmptyDir: medium Memory mounts a tmpfs that is writable by all
reads "777 1" 'stat -c %a /v0 | tail -c 4; grep -c "^tmpfs /v0 " /proc/mounts' '' 'emptyDir: {medium: Memory}'

## ConfigMap volume: five pods start together with fifty volumes each
for n in $(seq 50); do printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: m%d}\ndata: {key: one}\n' "$n"; done | apply
volumes=$(for n in $(seq 50); do echo "{name: m$n, configMap: {name: m$n}},"; done)
mounts=$(for n in $(seq 50); do echo "{name: m$n, mountPath: /m$n},"; done)
apply <<EOF
apiVersion: v1
kind: ReplicationController
metadata: {name: many}
spec: {replicas: 5, selector: {app: many}, template: {metadata: {labels: {app: many}}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: c, image: "skiff.local/demo-web:1", volumeMounts: [$mounts]}], volumes: [$volumes]}}}
EOF
has rc/many '{.status.readyReplicas}' 5

## Secret volume: a ConfigMap of the same name mounts beside it
keep && reads "one one" 'cat /v0/key; echo; cat /v1/key' '' "$(of secret)" "$(of configMap)"

## PersistentVolume: clients can patch the status of a bound volume and its claim
pair
has pvc/data '{.status.phase}' Bound
has "pv/$NS" '{.status.phase}' Bound
k patch pvc data --subresource status --type merge -p '{"status":{"conditions":[{"type":"StatusPatched","status":"True"}]}}' >/dev/null
has pvc/data '{.status.conditions[0].type}' StatusPatched
k patch pv "$NS" --subresource status --type merge -p '{"status":{"message":"patched","reason":"E2E"}}' -o json | contains '"patched"'

## PersistentVolume: a volume and its claim can be deleted and created again
for round in 1 2; do
    pair
    k label pv "$NS" "patched=$round" >/dev/null
    k label pvc data "patched=$round" >/dev/null
    [ "$(count pv "app=$NS,patched=$round") $(count pvc "app=$NS,patched=$round")" = "1 1" ]
    collection pvc "app=$NS"
    collection pv "app=$NS"
done

## Projected volume: a Secret, a ConfigMap and pod fields share one directory
keep
reads "one one reader 2" 'cat /v0/s; echo; cat /v0/m; echo; cat /v0/name; echo; cat /v0/cpu' '' "projected: {sources: [
  {secret: {name: data, items: [{key: key, path: s}]}}, {configMap: {name: data, items: [{key: key, path: m}]}},
  {downwardAPI: {items: [{path: name, $(field_of_pod metadata.name)}, {path: cpu, $(amount limits.cpu)}]}}]}"

## Projected ConfigMap: a running pod sees optional sources appear, change and disappear
optional projected-configMap configmap

## Projected ConfigMap: a key is a file with mode 0644
keep && reads "644 one" "$mode" '' "$(of projected-configMap)"

## Projected ConfigMap: a non-root user can read it
keep && reads "644 one" "$mode" 'runAsUser: 1000' "$(of projected-configMap)"

## Projected ConfigMap: defaultMode sets the file mode
keep && reads "400 one" "$mode" '' "$(of projected-configMap data 0400)"

## Projected ConfigMap: items put a key at a nested path
keep && reads "644 one" "$mapped" '' "$(of projected-configMap data 0644 "$item")"

## Projected ConfigMap: an item's mode overrides defaultMode
keep && reads "400 one" "$mapped" '' "$(of projected-configMap data 0644 "$item, mode: 0400")"

## Projected ConfigMap: a non-root user can read a nested path
keep && reads "644 one" "$mapped" 'runAsUser: 1000' "$(of projected-configMap data 0644 "$item")"

## Projected ConfigMap: one pod mounts it twice
keep && reads "one one" 'cat /v0/key; echo; cat /v1/key' '' "$(of projected-configMap)" "$(of projected-configMap)"

## Projected ConfigMap: a running pod sees a changed value
updates projected-configMap

## Projected downward API: limits.cpu is rounded up to whole cores
reads 2 'cat /v0/file' '' "$(downward projected "$(amount limits.cpu)")"

## Projected downward API: requests.cpu is rounded up to whole cores
reads 1 'cat /v0/file' '' "$(downward projected "$(amount requests.cpu)")"

## Projected downward API: limits.memory is in bytes
reads 83886080 'cat /v0/file' '' "$(downward projected "$(amount limits.memory)")"

## Projected downward API: requests.memory is in bytes
reads 25165824 'cat /v0/file' '' "$(downward projected "$(amount requests.memory)")"

## Projected downward API: without a limit, limits.cpu is the node's
of_node projected limits.cpu cpu

## Projected downward API: without a limit, limits.memory is the node's
of_node projected limits.memory memory

## Projected downward API: metadata.name is a file
reads reader 'cat /v0/file' '' "$(downward projected "$(field_of_pod metadata.name)")"

## Projected downward API: defaultMode sets the file mode
reads 400 'stat -Lc %a /v0/file' '' "$(downward projected "$(field_of_pod metadata.name)" 0400)"

## Projected downward API: an item's mode overrides defaultMode
reads 400 'stat -Lc %a /v0/file' '' "$(downward projected "$(field_of_pod metadata.name), mode: 0400")"

## Projected downward API: a running pod sees a changed annotation
follows projected annotations annotate

## Projected downward API: a running pod sees a changed label
follows projected labels label

## Projected Secret: a running pod sees optional sources appear, change and disappear
optional projected-secret secret

## Projected Secret: a key is a file with mode 0644
keep && reads "644 one" "$mode" '' "$(of projected-secret)"

## Projected Secret: fsGroup lets a non-root user read mode 0440
keep && reads "440 one" "$mode" 'runAsUser: 1000, fsGroup: 1001' "$(of projected-secret data 0440)"

## Projected Secret: defaultMode sets the file mode
keep && reads "400 one" "$mode" '' "$(of projected-secret data 0400)"

## Projected Secret: items put a key at a nested path
keep && reads "644 one" "$mapped" '' "$(of projected-secret data 0644 "$item")"

## Projected Secret: an item's mode overrides defaultMode
keep && reads "400 one" "$mapped" '' "$(of projected-secret data 0644 "$item, mode: 0400")"

## Projected Secret: one pod mounts it twice
keep && reads "one one" 'cat /v0/key; echo; cat /v1/key' '' "$(of projected-secret)" "$(of projected-secret)"

## Secret volume: a running pod sees optional sources appear, change and disappear
optional secret secret

## Secret volume: a key is a file with mode 0644, taken from the pod's own namespace
k create namespace "$NS-other" >/dev/null
(NS=$NS-other keep data two)
keep && reads "644 one" "$mode" '' "$(of secret)"
k delete namespace "$NS-other" --wait=false >/dev/null

## Secret volume: fsGroup lets a non-root user read mode 0440
keep && reads "440 one" "$mode" 'runAsUser: 1000, fsGroup: 1001' "$(of secret data 0440)"

## Secret volume: defaultMode sets the file mode
keep && reads "400 one" "$mode" '' "$(of secret data 0400)"

## Secret volume: items put a key at a nested path
keep && reads "644 one" "$mapped" '' "$(of secret data 0644 "$item")"

## Secret volume: an item's mode overrides defaultMode
keep && reads "400 one" "$mapped" '' "$(of secret data 0644 "$item, mode: 0400")"

## Secret volume: one pod mounts it twice
keep && reads "one one" 'cat /v0/key; echo; cat /v1/key' '' "$(of secret)" "$(of secret)"

## Secret: immutable freezes the data but not the labels
immutable secret

## StorageClass: create, patch, replace and delete
lifecycle storageclass storage.k8s.io/v1 StorageClass 'provisioner: nobody.example.com'

## subPath: one key of a ConfigMap
keep && subpath "$(of configMap)"

## subPath: a mount covers a file of the image
keep && subpath "$(of configMap)" /etc/passwd

## subPath: one file of a downward API volume
subpath "downwardAPI: {items: [{path: key, $(field_of_pod metadata.name)}]}" /file reader

## subPath: one file of a projected volume
keep && subpath "$(of projected-configMap)"

## subPath: one key of a Secret
keep && subpath "$(of secret)"

## VolumeAttachment: status.attached can be set and cleared
apply <<EOF
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: $NS, labels: {app: $NS}}
spec: {attacher: nobody.example.com, nodeName: nowhere, source: {persistentVolumeName: none}}
EOF
k label volumeattachment "$NS" patched=yes >/dev/null
has "volumeattachment/$NS" '{.status.attached}' false
for attached in true false; do
    k patch volumeattachment "$NS" --subresource status --type merge -p "{\"status\":{\"attached\":$attached}}" >/dev/null
    has "volumeattachment/$NS" '{.status.attached}' "$attached"
done
collection volumeattachments "app=$NS,patched=yes"

## VolumeAttachment: create, patch, replace and delete
lifecycle volumeattachment storage.k8s.io/v1 VolumeAttachment \
    'spec: {attacher: nobody.example.com, nodeName: nowhere, source: {persistentVolumeName: none}}'

## VolumeAttributesClass: create, patch, replace and delete
lifecycle volumeattributesclass storage.k8s.io/v1 VolumeAttributesClass $'driverName: nobody.example.com\nparameters: {a: b}'
