apiVersion: v1
kind: Namespace
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev
---
apiVersion: v1
kind: ServiceAccount
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-web-v1
  namespace: dev
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-web-v1
  namespace: dev
rules:
- apiGroups:
  - ""
  resourceNames:
  - dev-conf-v1-f2972gk792
  resources:
  - configmaps
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-web-v1
  namespace: dev
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: dev-web-v1
subjects:
- kind: ServiceAccount
  name: dev-web-v1
  namespace: dev
- kind: ServiceAccount
  name: default
  namespace: dev
- kind: ServiceAccount
  name: other
  namespace: x
---
apiVersion: v1
data:
  X: "1"
  "Y": a b
  Z: ""
  a: changed
  app.properties: |
    one=1
    two: 2 <&>
  k: |
    one=1
    two: 2 <&>
  q: x y
kind: ConfigMap
metadata:
  annotations:
    gen: "1"
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-conf-v1-f2972gk792
  namespace: dev
---
apiVersion: v1
data:
  z: "1"
immutable: true
kind: ConfigMap
metadata:
  annotations:
    gen: "1"
    note: "yes"
  labels:
    env: dev
    team: a
    tpl: x
    x: z
  name: dev-plain-v1
  namespace: dev
---
apiVersion: v1
data:
  long: |
    YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYW
    FhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWE=
  user: YWRtaW4=
kind: Secret
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-pass-v1-ckg7bfhf9g
  namespace: dev
type: Opaque
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-web-v1
  namespace: dev
spec:
  ports:
  - port: 8080
  selector:
    app: shop
    env: dev
    tier: web
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    note: "yes"
  labels:
    env: dev
    team: a
    tpl: x
  name: dev-data-v1
  namespace: dev
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
  storageClassName: fast
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    comp: "on"
    env: dev
    team: a
    tpl: x
  name: dev-web-v1
  namespace: dev
spec:
  minReadySeconds: 5
  replicas: 3
  selector:
    matchLabels:
      app: shop
      env: dev
      tier: web
  template:
    metadata:
      annotations:
        note: "yes"
      labels:
        app: shop
        env: dev
        tier: web
        tpl: x
    spec:
      containers:
      - image: registry.test:5000/nginx:2
        name: side
      - env:
        - name: C
          value: "3"
        - name: A
          value: h.test
        - name: B
          valueFrom:
            configMapKeyRef:
              key: a
              name: dev-conf-v1-f2972gk792
        envFrom:
        - configMapRef:
            name: dev-conf-v1-f2972gk792
        - secretRef:
            name: dev-pass-v1-ckg7bfhf9g
        image: registry.test:5000/nginx:2
        name: web
      initContainers:
      - image: busybox@sha256:abc
        name: i
      serviceAccountName: dev-web-v1
      volumes:
      - configMap:
          name: dev-conf-v1-f2972gk792
        name: c
      - name: s
        secret:
          secretName: dev-pass-v1-ckg7bfhf9g
---
apiVersion: example.com/v1
kind: Widget
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-w-v1
  namespace: dev
spec:
  containers:
  - image: registry.test:5000/nginx:2
  list:
  - name: b
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  annotations:
    note: "yes"
  labels:
    app: shop
    env: dev
    team: a
    tpl: x
  name: dev-web-v1
  namespace: dev
spec:
  rules:
  - host: h.test
    http:
      paths:
      - backend:
          service:
            name: dev-web-v1
            port:
              number: 80
        path: /
        pathType: Prefix
