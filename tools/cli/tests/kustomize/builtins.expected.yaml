apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: in-view
  namespace: kept
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: view
subjects:
- kind: ServiceAccount
  name: robot
  namespace: sea
- kind: ServiceAccount
  name: guest
  namespace: other
- kind: User
  name: jo
---
apiVersion: v1
data:
  mode: fast
kind: ConfigMap
metadata:
  name: in-settings-y-t82mkhg8fd
  namespace: sea
---
apiVersion: v1
data:
  key: dmFsdWU=
kind: Secret
metadata:
  name: in-key
  namespace: sea
type: Opaque
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: out-in-web-x
  namespace: sea
spec:
  minReadySeconds: 5
  paused: true
  replicas: 3
  template:
    metadata:
      labels:
        empty: ""
        version: "2"
    spec:
      containers:
      - envFrom:
        - configMapRef:
            name: in-settings-y-t82mkhg8fd
        image: web:2
        name: web
---
apiVersion: fleet.test/v1
kind: Boat
metadata:
  annotations:
    checked: "true"
  name: in-ark
  namespace: sea
spec:
  engine: web:2
  logs: /var/builtins/log
  masts: 2
  minReadySeconds: 5
  stage: builtins
  tows: out-in-web-x
