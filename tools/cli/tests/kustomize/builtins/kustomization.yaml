resources: [app.yaml]
generatorOptions:
  labels: {only: for-fields}
generators:
- |
  apiVersion: builtin
  kind: ConfigMapGenerator
  metadata: {name: settings}
  literals: [mode=fast]
- |
  apiVersion: builtin
  kind: SecretGenerator
  metadata: {name: unused}
  name: key
  literals: [key=value]
  options: {disableNameSuffixHash: true}
transformers:
- transformers.yaml
- shared
# Inline entries run before files.
- |
  apiVersion: builtin
  kind: PrefixTransformer
  metadata: {name: inner}
  prefix: in-
  fieldSpecs: [{path: metadata/name}]
