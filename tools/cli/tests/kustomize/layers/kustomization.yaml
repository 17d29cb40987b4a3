# The same base twice, once with a prefix.
resources: [blue, base]
nameSuffix: -test
commonLabels: {app: db}
configMapGenerator:
- {name: settings, namespace: other, literals: [a=b]}
- {name: settings, namespace: default, literals: [AB=1, A_B=2, a10=3, a2=4]}
patches:
- target: {name: db}
  patch: |
    apiVersion: other.test/v9
    kind: Any
    metadata: {name: any, namespace: other, labels: {first: patch}}
- target: {kind: Service}
  patch: |
    kind: Service
    metadata: {name: any, labels: {second: patch}}
- target: {kind: StatefulSet, name: blue-db}
  patch: '- {op: replace, path: /kind, value: Database}'
replacements:
- source: {kind: Service, name: blue-db, fieldPath: .metadata.name}
  targets:
  - select: {kind: Database, name: blue-db}
    fieldPaths: [.metadata.labels.first, .spec.host]
    options: {create: true, delimiter: ., index: 1}
