resources: [r.yaml]
patches:
- patch: |
    apiVersion: v1
    kind: Pod
    metadata: {name: p}
    spec:
      containers:
      - {name: c, env: [{name: n1, value: "2"}, {name: x, value: "3"}, {name: n2, value: "2"}]}
      - {name: o, image: o}
      - {name: a, $patch: delete}
      - {name: m, image: m}
      volumes: [{name: v2, emptyDir: {}},{name: v3, emptyDir: {}}]
      tolerations: [{key: t2}]
