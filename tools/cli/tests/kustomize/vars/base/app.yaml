apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  ports: [{port: 5432, targetPort: $(PORT)}]
---
apiVersion: v1
kind: Pod
metadata:
  name: client
  annotations: {port: $(PORT)}
spec:
  hostname: $(HOST)
  subdomain: $(HOST)
  containers:
  - name: client
    args: ["$(HOST).$(SPACE):$(PORT)", "$$(HOST) $$$(HOST)", "$(OTHER) $x $(HOST $"]
