resources: [accounts.yaml]
patches:
commonAnnotations:
  note:
commonLabels:
  common:
labels:
- pairs:
    pair:
generatorOptions:
  labels:
    shared:
configMapGenerator:
- name: settings
  literals: [a=b]
  options:
    annotations:
      own:
