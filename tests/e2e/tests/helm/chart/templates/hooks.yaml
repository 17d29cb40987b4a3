apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-hook
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: hook
        image: {{ .Values.image }}
        command: [sh, -c, "echo before {{ .Values.greeting }}; exit {{ .Values.hookExitCode }}"]
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  containers:
  - name: test
    image: {{ .Values.image }}
    # The Service's rules follow a moment after its pods are ready.
    command: [sh, -c, "until timeout 2 wget -qO- http://{{ .Release.Name }}/; do sleep 0.1; done"]
