apiVersion: v1
kind: Service
metadata:
  name: test-db
  namespace: shop
spec:
  ports:
  - port: 5432
    targetPort: 5432
---
apiVersion: v1
kind: Pod
metadata:
  annotations:
    port: "5432"
  name: test-client
  namespace: shop
spec:
  containers:
  - args:
    - test-db.shop:5432
    - $(HOST) $test-db
    - $(OTHER) $x $(HOST $
    name: client
  hostname: $(HOST)
  subdomain: test-db
