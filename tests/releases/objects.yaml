# The objects that record.sh stores with each release.
apiVersion: v1
kind: Namespace
metadata: {name: released}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: released, labels: {tier: web}}
data: {greeting: "grüße, 世界", lines: "one\ntwo\n"}
binaryData: {blob: AAEC/w==}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: deleted, namespace: released}
---
apiVersion: v1
kind: Secret
metadata: {name: note, namespace: released}
stringData: {text: not a secret}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: released}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: skiff.local/demo-web:1
          ports: [{name: http, containerPort: 8080}]
          resources: {requests: {cpu: 10m, memory: 8Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: released}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: http, nodePort: 30123}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: released}
spec:
  defaultBackend: {service: {name: web, port: {number: 80}}}
