apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
rules:
  - level: None
    users: [system:apiserver]
  - level: None
    nonResourceURLs: [/livez*]
  - level: Metadata
    resources: [{resources: [secrets, "pods/*"]}]
  - level: Request
    omitStages: [RequestReceived]
    verbs: [get, update]
    resources: [{resources: [configmaps], resourceNames: [b]}]
  - level: RequestResponse
    omitStages: [RequestReceived]
    omitManagedFields: false
    namespaces: [kube-public]
  - level: RequestResponse
    omitStages: [RequestReceived]
    userGroups: [system:authenticated]
    resources: [{group: ""}, {group: rbac.authorization.k8s.io}, {group: authentication.k8s.io}]
  - level: Metadata
