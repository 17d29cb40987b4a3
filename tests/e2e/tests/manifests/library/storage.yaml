apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: library-archive}
provisioner: archive.library.test
parameters: {copies: "2"}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: library-scans}
spec:
  storageClassName: library-archive
  capacity: {storage: 40Gi}
  accessModes: [ReadOnlyMany]
  nfs: {server: files.library.test, path: /scans, readOnly: true}
---
# No class, so it gets the cluster's default.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: covers}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1536Mi}
