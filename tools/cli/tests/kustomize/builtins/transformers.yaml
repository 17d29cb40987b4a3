apiVersion: builtin
kind: PatchStrategicMergeTransformer
metadata: {name: t}
patches: |
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec: {paused: true}
---
apiVersion: builtin
kind: PatchTransformer
metadata: {name: t}
target: {kind: Boat|Deployment}
patch: '- {op: add, path: /spec/minReadySeconds, value: 5}'
---
apiVersion: builtin
kind: PatchJson6902Transformer
metadata: {name: t}
target: {kind: Boat, name: ark}
jsonOp: '[{"op": "add", "path": "/spec/masts", "value": 2}]'
---
apiVersion: builtin
kind: NamespaceTransformer
metadata: {name: t, namespace: sea}
unsetOnly: true
setRoleBindingSubjects: allServiceAccounts
---
apiVersion: builtin
kind: PrefixSuffixTransformer
metadata: {name: t}
prefix: out-
suffix: -x
fieldSpecs: [{kind: Deployment, path: metadata/name}]
---
apiVersion: builtin
kind: SuffixTransformer
metadata: {name: t}
suffix: -y
fieldSpecs: [{kind: ConfigMap, path: metadata/name}]
---
apiVersion: builtin
kind: AnnotationsTransformer
metadata: {name: t}
annotations: {checked: true}
fieldSpecs: [{kind: Boat, path: metadata/annotations, create: true}]
---
apiVersion: builtin
kind: ReplicaCountTransformer
metadata: {name: t}
replica: {name: web, count: 3}
fieldSpecs: [{kind: Deployment, path: spec/replicas, create: true}]
---
apiVersion: builtin
kind: ImageTagTransformer
metadata: {name: t}
imageTag: {name: web, newTag: 2}
fieldSpecs: [{path: spec/engine}]
---
apiVersion: builtin
kind: ReplacementTransformer
metadata: {name: t}
replacements:
- source: {kind: Deployment}
  targets: [{select: {kind: Boat}, fieldPaths: [spec.tows], options: {create: true}}]
---
apiVersion: builtin
kind: ValueAddTransformer
metadata: {name: t}
targets:
- {selector: {kind: Boat}, fieldPath: spec/logs, filePathPosition: 2}
- {selector: {kind: Boat}, fieldPath: spec/stage}
