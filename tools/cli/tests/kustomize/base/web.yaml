apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector: {matchLabels: {tier: web}}
  template:
    metadata: {labels: {tier: web}}
    spec:
      serviceAccountName: web
      initContainers: [{name: i, image: busybox}]
      containers:
      - name: web
        image: nginx:1.25
        envFrom: [{configMapRef: {name: conf}}, {secretRef: {name: pass}}]
        env: [{name: A, value: "1"}, {name: B, valueFrom: {configMapKeyRef: {name: conf, key: a}}}]
        ports: [{containerPort: 80}]
      volumes: [{name: c, configMap: {name: conf}}, {name: s, secret: {secretName: pass}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {tier: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: w}
spec: {size: 1, list: [{name: a}], containers: [{image: "nginx:1"}]}
