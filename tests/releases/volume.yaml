# The volume in a recorded backup. volume.sh creates its files.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: released
  labels: {skiff.dev/node: server-1}
  annotations: {skiff.dev/folder-made: "yes"}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: skiff-local
  claimRef: {namespace: released, name: data}
  csi: {driver: skiff.dev/local, volumeHandle: released}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: released}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: skiff-local
  resources: {requests: {storage: 1Gi}}
