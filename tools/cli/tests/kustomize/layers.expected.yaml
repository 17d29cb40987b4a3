apiVersion: v1
data:
  A_B: "2"
  AB: "1"
  a2: "4"
  a10: "3"
kind: ConfigMap
metadata:
  labels:
    app: db
  name: settings-test-56hkb594hk
  namespace: default
---
apiVersion: v1
data:
  a: b
kind: ConfigMap
metadata:
  labels:
    app: db
  name: settings-test-4h2mbtbbt6
  namespace: other
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app: db
    first: patch
    second: patch
  name: blue-db-test
spec:
  selector:
    app: db
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app: db
    first: patch
    second: patch
  name: db-test
spec:
  selector:
    app: db
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app: db
    first: patch
  name: db-test
spec:
  selector:
    matchLabels:
      app: db
  serviceName: db-test
  template:
    metadata:
      labels:
        app: db
---
apiVersion: apps/v1
kind: Database
metadata:
  labels:
    app: db
    first: patch.blue-db-test
  name: blue-db-test
spec:
  host: .blue-db-test
  serviceName: blue-db-test
