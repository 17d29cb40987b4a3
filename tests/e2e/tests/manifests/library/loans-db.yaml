apiVersion: v1
kind: Service
metadata: {name: loans-db}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: loans-db}
  ports: [{port: 7300}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: loans-db}
spec:
  serviceName: loans-db
  replicas: 2
  selector:
    matchLabels: {app: loans-db}
  template:
    metadata:
      labels: {app: loans-db}
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 70
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchExpressions: [{key: app, operator: In, values: [loans-db]}]
      containers:
      - name: db
        image: registry.test/library/db:11
        readinessProbe:
          exec: {command: [db, ping]}
        volumeMounts:
        - {name: data, mountPath: /var/db, subPath: current}
        - {name: login, mountPath: /run/login}
      volumes:
      - name: login
        secret: {secretName: loans-db}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 3Gi}
