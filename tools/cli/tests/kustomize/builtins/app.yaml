apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    spec:
      containers:
      - name: web
        image: web:1
        envFrom: [{configMapRef: {name: settings}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: view, namespace: kept}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects:
- {kind: ServiceAccount, name: robot}
- {kind: ServiceAccount, name: guest, namespace: other}
- {kind: User, name: jo}
---
apiVersion: fleet.test/v1
kind: Boat
metadata: {name: ark}
spec: {engine: "web:1", logs: /var/log}
