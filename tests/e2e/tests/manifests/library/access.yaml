apiVersion: v1
kind: ServiceAccount
metadata: {name: catalog}
automountServiceAccountToken: false
imagePullSecrets: [{name: registry-login}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: catalog}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [catalog], verbs: [get, watch]}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
# The subjects omit apiGroup, which has a different default for each kind.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: catalog}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: catalog}
subjects:
- {kind: ServiceAccount, name: catalog}
- {kind: Group, name: librarians}
