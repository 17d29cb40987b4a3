resources: [fleet.yaml]
configurations: [fields.yaml]
configMapGenerator:
- name: charts
  literals: [sea=north]
