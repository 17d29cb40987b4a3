apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  selector: {{- include "labels" "db" | nindent 4 }}
  ports: [{name: sql, port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector:
    matchLabels: {{- include "labels" "db" | nindent 6 }}
  template:
    metadata:
      labels: {{- include "labels" "db" | nindent 8 }}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
        - name: db
          image: {{ .Values.image }}
          readinessProbe: {exec: {command: [test, -d, /data]}, periodSeconds: 2, timeoutSeconds: 10}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: db}
  ingress:
    - from: [{podSelector: {matchLabels: {app.kubernetes.io/part-of: shop}}}]
      ports: [{port: 8080}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-delete-policy: hook-succeeded}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "{{ .Values.image }}", command: [echo, migrated]}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      completions: 4
      parallelism: 2
      template:
        spec:
          restartPolicy: OnFailure
          containers: [{name: report, image: "{{ .Values.image }}", command: [seq, "2000"]}]
