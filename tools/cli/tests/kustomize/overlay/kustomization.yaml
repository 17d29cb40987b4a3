apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base]
components: [comp]
namePrefix: dev-
nameSuffix: -v1
namespace: dev
labels:
- pairs: {team: a}
- pairs: {env: dev}
  includeSelectors: true
- pairs: {tpl: x}
  includeTemplates: true
commonAnnotations: {note: "yes"}
images:
- {name: nginx, newName: registry.test:5000/nginx, newTag: "2"}
- {name: busybox, digest: "sha256:abc"}
replicas: [{name: web, count: 3}]
configMapGenerator:
- name: conf
  behavior: merge
  literals: [a=changed]
- name: plain
  options: {disableNameSuffixHash: true, labels: {x: z}, immutable: true}
  literals: [z=1]
generatorOptions: {annotations: {gen: "1"}}
patches:
- path: patch.yaml
- target: {kind: Service}
  patch: |-
    - op: replace
      path: /spec/ports/0/port
      value: 8080
- target: {kind: Deployment, name: w.*}
  patch: |
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: any}
    spec: {minReadySeconds: 5}
- patch: |
    apiVersion: example.com/v1
    kind: Widget
    metadata: {name: w}
    spec: {list: [{name: b}], size: null}
- patch: |
    $patch: delete
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: reader}
replacements:
- source: {kind: ConfigMap, name: local, fieldPath: data.host}
  targets:
  - select: {kind: Ingress}
    fieldPaths: [spec.rules.0.host]
  - select: {kind: Deployment}
    fieldPaths: ["spec.template.spec.containers.[name=web].env.[name=A].value"]
