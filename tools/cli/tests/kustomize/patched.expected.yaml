apiVersion: v1
kind: Pod
metadata:
  name: p
spec:
  containers:
  - env:
    - name: n1
      value: "2"
    - name: x
      value: "3"
    - name: n2
      value: "2"
    - name: y1
      value: "1"
    image: c
    name: c
  - image: o
    name: o
  - image: m
    name: m
  - image: b
    name: b
  tolerations:
  - key: t2
  volumes:
  - emptyDir: {}
    name: v2
  - emptyDir: {}
    name: v3
  - emptyDir: {}
    name: v1
