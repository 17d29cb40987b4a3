{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {key: value}}
---
{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {key: value}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/disk}
  claimRef: {namespace: default, name: data}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: "", volumeName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: observer}
roleRef: {kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, namespace: default, name: default}]
---
# Guaranteed, with an init container and a probe.
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}, annotations: {example.com/team: shop}}
spec:
  automountServiceAccountToken: false
  initContainers:
  - {name: init, image: "skiff.local/demo-web:1", command: [echo, done], resources: {limits: {cpu: 500m, memory: 64Mi}}}
  containers:
  - name: main
    image: skiff.local/demo-web:1
    env: [{name: GREETING, value: hello}]
    ports: [{name: http, containerPort: 8080}]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 60}
    resources: {limits: {cpu: 500m, memory: 64Mi}}
---
# Burstable, with each common kind of volume.
apiVersion: v1
kind: Pod
metadata: {name: volumes}
spec:
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sleep, "100000"]
    resources: {requests: {cpu: 100m, memory: 16Mi}}
    volumeMounts:
    - {name: scratch, mountPath: /mnt/scratch}
    - {name: memory, mountPath: /mnt/memory}
    - {name: config, mountPath: /mnt/config}
    - {name: config, mountPath: /mnt/key, subPath: key}
    - {name: secret, mountPath: /mnt/secret}
    - {name: fields, mountPath: /mnt/fields}
    - {name: claim, mountPath: /mnt/claim}
    - {name: host, mountPath: /mnt/host, readOnly: true, mountPropagation: HostToContainer}
  volumes:
  - {name: scratch, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory, sizeLimit: 8Mi}}
  - {name: config, configMap: {name: settings}}
  - {name: secret, secret: {secretName: password}}
  - {name: fields, downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
  - {name: claim, persistentVolumeClaim: {claimName: data}}
  - {name: host, hostPath: {path: /var/log}}
---
# BestEffort. It fails once.
apiVersion: v1
kind: Pod
metadata: {name: restarted}
spec:
  automountServiceAccountToken: false
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sh, -c, "test -e /dev/shm/ran && exec sleep 100000; touch /dev/shm/ran; echo failed >&2; exit 3"]
---
apiVersion: v1
kind: Pod
metadata: {name: agent}
spec:
  automountServiceAccountToken: false
  hostNetwork: true
  hostPID: true
  hostIPC: true
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sleep, "100000"]
    securityContext: {privileged: true, runAsUser: 1000, runAsGroup: 2000}
---
apiVersion: v1
kind: Pod
metadata: {name: deleted}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: "skiff.local/demo-web:1"}
