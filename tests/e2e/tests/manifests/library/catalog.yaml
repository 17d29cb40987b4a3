apiVersion: apps/v1
kind: Deployment
metadata:
  name: catalog
  labels: {app: catalog}
spec:
  selector:
    matchLabels: {app: catalog}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  template:
    metadata:
      labels: {app: catalog}
    spec:
      serviceAccountName: catalog
      securityContext:
        runAsNonRoot: true
        fsGroup: 2400
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app: catalog}
      initContainers:
      # No tag, so the pull policy defaults to Always.
      - {name: migrate, image: registry.test/library/migrate, args: []}
      containers:
      - name: catalog
        image: registry.test/library/catalog:3.2
        ports:
        - {name: http, containerPort: 8400}
        envFrom:
        - configMapRef: {name: catalog}
        env:
        - name: POD_IP
          valueFrom:
            fieldRef: {fieldPath: status.podIP}
        - name: HEAP_BYTES
          valueFrom:
            resourceFieldRef: {resource: limits.memory}
        - name: DB_PASSWORD
          valueFrom:
            secretKeyRef: {name: loans-db, key: password}
        # Quantities that are not in canonical form.
        resources:
          requests: {cpu: 0.25, memory: 0.5Gi}
          limits: {cpu: 2000m, memory: 1024Mi}
        startupProbe:
          tcpSocket: {port: http}
          failureThreshold: 20
        readinessProbe:
          httpGet: {port: http}
        livenessProbe:
          grpc: {port: 8401}
        lifecycle:
          preStop:
            httpGet: {path: /drain, port: 8400}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: settings, mountPath: /etc/catalog, readOnly: true}
        - {name: identity, mountPath: /run/identity}
        - {name: covers, mountPath: /var/covers}
        - {name: cache, mountPath: /tmp}
      volumes:
      - name: settings
        configMap: {name: catalog}
      - name: identity
        projected:
          sources:
          - serviceAccountToken: {path: token, audience: loans}
          - secret: {name: loans-db}
      - name: covers
        persistentVolumeClaim: {claimName: covers}
      - name: cache
        emptyDir: {medium: Memory, sizeLimit: 48Mi}
---
apiVersion: v1
kind: Service
metadata: {name: catalog}
spec:
  selector: {app: catalog}
  sessionAffinity: ClientIP
  ports:
  - {name: http, port: 80, targetPort: http}
  - {name: health, port: 8401}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: catalog}
spec:
  maxUnavailable: 34%
  selector:
    matchLabels: {app: catalog}
