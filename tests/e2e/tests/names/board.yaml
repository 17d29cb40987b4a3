# A notice board. The web pods write to the Service `store` and read from the Service `cache`,
# whose pods replicate `store`.
apiVersion: apps/v1
kind: Deployment
metadata: {name: store}
spec:
  selector: {matchLabels: {board: store}}
  template:
    metadata: {labels: {board: store}}
    spec: {containers: [{name: store, image: "skiff.local/board-store:1"}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cache}
spec:
  replicas: 2
  selector: {matchLabels: {board: cache}}
  template:
    metadata: {labels: {board: cache}}
    spec: {containers: [{name: cache, image: "skiff.local/board-cache:1"}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {board: web}}
  template:
    metadata: {labels: {board: web}}
    spec: {containers: [{name: web, image: "skiff.local/board-web:1"}]}
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec: {selector: {board: store}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: cache}
spec: {selector: {board: cache}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {board: web}, ports: [{port: 80}]}
