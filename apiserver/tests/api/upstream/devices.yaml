# One valid object of each resource.k8s.io kind, with every field. See record_devices.py.
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: seed}
spec:
  selectors: [{cel: {expression: 'device.driver == "gpu.example.com"'}}]
  config: [{opaque: {driver: gpu.example.com, parameters: {mode: fast}}}]
  extendedResourceName: example.com/gpu
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: seed}
spec:
  devices:
    requests:
      - name: gpu
        exactly:
          deviceClassName: gpu.example.com
          allocationMode: ExactCount
          count: 2
          adminAccess: false
          tolerations: [{key: example.com/hot, operator: Equal, value: very, effect: NoExecute, tolerationSeconds: 5}]
          capacity: {requests: {memory: 1024Mi}}
      - name: nic
        firstAvailable:
          - {name: fast, deviceClassName: fast.example.com, selectors: [{cel: {expression: "true"}}]}
          - {name: any, deviceClassName: nic.example.com, allocationMode: All, tolerations: [{operator: Exists}]}
    constraints:
      - {requests: [gpu, nic/fast], matchAttribute: example.com/numa}
      - {distinctAttribute: example.com/slot}
    config: [{requests: [gpu], opaque: {driver: gpu.example.com, parameters: {}}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: seed}
spec:
  metadata: {labels: {app: web}}
  spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu.example.com}}]}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: seed}
spec:
  driver: gpu.example.com
  pool: {name: rack/node-1, generation: 1, resourceSliceCount: 2}
  nodeName: node-1
  devices:
    - name: gpu-0
      attributes: {model: {string: a100}, example.com/numa: {int: 0}, ecc: {bool: false}, firmware: {version: 1.2.3-rc.1}}
      capacity:
        memory: {value: 40960Mi, requestPolicy: {default: 2Gi, validRange: {min: 1Gi, max: 8Gi, step: 1Gi}}}
        cores: {value: "8", requestPolicy: {default: "2", validValues: ["1", "2"]}}
      taints: [{key: example.com/hot, value: very, effect: NoSchedule, timeAdded: "2026-01-01T00:00:00Z"}]
      bindsToNode: true
      bindingConditions: [Attached]
      bindingFailureConditions: [Failed]
      allowMultipleAllocations: true
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: per-device}
spec:
  driver: nic.example.com
  pool: {name: fabric, generation: 0, resourceSliceCount: 1}
  perDeviceNodeSelection: true
  devices:
    - {name: a, nodeName: node-1}
    - {name: b, allNodes: true}
    - {name: c, nodeSelector: {nodeSelectorTerms: [{matchExpressions: [{key: rack, operator: Exists}]}]}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: counters}
spec:
  driver: gpu.example.com
  pool: {name: rack, generation: 1, resourceSliceCount: 1}
  allNodes: true
  sharedCounters: [{name: board, counters: {memory: {value: 1Gi}}}]
