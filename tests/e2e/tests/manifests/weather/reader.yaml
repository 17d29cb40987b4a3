apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: weather-reader}
rules:
- {apiGroups: [weather.test], resources: [stations, stations/status], verbs: ["*"]}
- {nonResourceURLs: [/version], verbs: [get]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: reader}
spec:
  selector:
    matchLabels: {app: reader}
  template:
    metadata:
      labels: {app: reader}
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      nodeSelector: {weather.test/mast: "true"}
      tolerations:
      - {key: weather.test/outdoors, operator: Exists}
      containers:
      - name: reader
        image: registry.test/weather/reader:0.9
        ports:
        - {containerPort: 4810, hostPort: 4810, protocol: UDP}
        volumeMounts:
        - {name: sensors, mountPath: /sensors, mountPropagation: HostToContainer}
        - {name: pod, mountPath: /etc/pod}
      volumes:
      - name: sensors
        hostPath: {path: /run/sensors}
      - name: pod
        downwardAPI:
          items:
          - path: labels
            fieldRef: {fieldPath: metadata.labels}
---
apiVersion: v1
kind: Service
metadata: {name: readings}
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector: {app: reader}
  ports: [{port: 4810, protocol: UDP}]
