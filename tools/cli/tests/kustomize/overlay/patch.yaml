apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    spec:
      containers:
      - name: side
        image: nginx
      - name: web
        env: [{name: C, value: "3"}]
        ports: null
