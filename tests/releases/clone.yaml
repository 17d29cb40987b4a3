# The objects of the recorded local cluster that has a clone. The pod and the claim `deleted` are deleted before it stops.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {mode: fast}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: deleted}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: deleted}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: usr, hostPath: {path: /usr}}, {name: data, persistentVolumeClaim: {claimName: deleted}}]
  containers:
    - name: main
      image: released.test/rows:1
      command: [/bin/sleep, infinity]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: data, mountPath: /data}]
---
apiVersion: v1
kind: Pod
metadata: {name: rows}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: usr, hostPath: {path: /usr}}]
  containers:
    - name: main
      image: released.test/rows:1
      imagePullPolicy: Never
      command: [/bin/sleep, infinity]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
