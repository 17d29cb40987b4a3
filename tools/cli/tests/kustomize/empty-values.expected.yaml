apiVersion: v1
kind: ServiceAccount
metadata:
  annotations:
    blank: ""
    note: ""
    port: "9090"
    scrape: "true"
  labels:
    common: ""
    pair: ""
  name: robot
---
apiVersion: v1
data:
  a: b
kind: ConfigMap
metadata:
  annotations:
    note: ""
    own: ""
  labels:
    common: ""
    pair: ""
    shared: ""
  name: settings-4h2mbtbbt6
