apiVersion: v1
kind: Pod
metadata: {name: p}
spec:
  containers:
  - {name: a, image: a}
  - {name: b, image: b}
  - {name: c, image: c, env: [{name: x, value: "1"}, {name: y1, value: "1"}]}
  volumes: [{name: v1, emptyDir: {}}]
  tolerations: [{key: t1}]
