apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: seed}
spec:
  priorityLevelConfiguration: {name: seed}
  distinguisherMethod: {type: ByUser}
  matchingPrecedence: 500
  rules:
  - subjects:
    - {kind: ServiceAccount, serviceAccount: {namespace: a, name: b}}
    - {kind: User, user: {name: a}}
    - {kind: Group, group: {name: a}}
    resourceRules:
    - {verbs: [get], apiGroups: [apps], resources: [deployments], namespaces: [a]}
    - {verbs: ["*"], apiGroups: ["*"], resources: ["*"], namespaces: ["*"], clusterScope: true}
    nonResourceRules:
    - {verbs: [get], nonResourceURLs: [/a/*]}
    - {verbs: ["*"], nonResourceURLs: ["*"]}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: seed}
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 3
    lendablePercent: 10
    borrowingLimitPercent: 200
    limitResponse: {type: Queue, queuing: {queues: 16, handSize: 4, queueLengthLimit: 9}}
---
{apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 192.0.2.7}, spec: {parentRef: {group: a.b, resource: cs, namespace: d, name: e}}}
---
{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: seed}, spec: {cidrs: [10.50.0.0/24, "fd50::/112"]}}
