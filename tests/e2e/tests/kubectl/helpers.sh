# shellcheck shell=bash
# Helpers for the commands that same.rs compares. $NS is the client's own namespace.

cd || exit
RBAC=rbac.authorization.k8s.io

# Prints a manifest: API-VERSION KIND METADATA [FIELDS]
doc() { printf -- '---\napiVersion: %s\nkind: %s\nmetadata: {%s}\n%b\n' "$1" "$2" "$3" "${4:-}"; }
cm() { doc v1 ConfigMap "$@"; }
gadget() { doc example.org/v1 Gadget "$@"; }
role() { doc $RBAC/v1 Role "namespace: $NS, $1" "rules: [$2]"; }
cluster_role() { doc $RBAC/v1 ClusterRole "$@"; }

# METADATA ROLE USER...
binding() {
    local subjects=
    for user in "${@:3}"; do subjects+="{apiGroup: $RBAC, kind: User, name: $user},"; done
    doc $RBAC/v1 RoleBinding "namespace: $NS, $1" "roleRef: {apiGroup: $RBAC, kind: Role, name: $2}\nsubjects: [$subjects]"
}

# KIND NAME POD-SPEC [SPEC]
workload() {
    doc apps/v1 "$1" "name: $2, labels: {app: $2}" \
        "spec: {selector: {matchLabels: {app: $2}}, template: {metadata: {labels: {app: $2}}, spec: {$3}}, ${4-replicas: 0}}"
}

# A pod on the node $NS: METADATA [SPEC]
pod() { doc v1 Pod "$1" "spec: {nodeName: $NS, terminationGracePeriodSeconds: 0, containers: [{name: c, image: i}], ${2:-}}"; }

# Prints fields of objects: JSONPATH OBJECT...
show() { kubectl get "${@:2}" -o jsonpath="$1"; echo; }

# Runs kubectl and prints only its exit code, for commands whose messages may differ.
code() { kubectl "$@" >/dev/null 2>&1; echo "exit code $?"; }

# Waits until the controller has observed the latest generation of a workload.
observed() { kubectl wait "$1" --for=jsonpath='{.status.observedGeneration}'="$(show '{.metadata.generation}' "$1")" >/dev/null; }

# Defines the kind Gadget, whose status clients can write. Both clients call this.
define_gadgets() {
    doc apiextensions.k8s.io/v1 CustomResourceDefinition 'name: gadgets.example.org' 'spec:
  group: example.org
  scope: Namespaced
  names: {kind: Gadget, plural: gadgets}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: &any {type: object, x-kubernetes-preserve-unknown-fields: true}}}
  - {name: v2, served: true, storage: false, schema: {openAPIV3Schema: *any}}' | kubectl apply -f - >/dev/null
    kubectl wait crd/gadgets.example.org --for=jsonpath='{.status.acceptedNames.kind}'=Gadget >/dev/null
    kubectl wait crd/gadgets.example.org --for=condition=Established
}

# Runs `config` on a scratch kubeconfig and prints the result.
config() {
    code --kubeconfig scratch config "$@"
    kubectl --kubeconfig scratch config view --raw -o jsonpath='{.current-context} {.clusters} {.contexts} {.users}'
}
