# Anchors for the other files in this directory. Each of them is parsed after this one.
common:
- &objectName {type: string, minLength: 1, maxLength: 253, description: Name of the object.}
- &namespace
  description: Namespace of the object. Defaults to the namespace of the referring object.
  type: string
  maxLength: 63
  pattern: '^[a-z0-9]([a-z0-9-]*[a-z0-9])?$'
- &group
  description: API group of the object. The core group is the empty string.
  type: string
  maxLength: 253
  pattern: '^([a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*)?$'
- &kind {type: string, maxLength: 63, pattern: '^[A-Za-z]([A-Za-z0-9-]*[A-Za-z0-9])?$', description: Kind of the object.}
- &dnsName {type: string, maxLength: 253, pattern: '^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$'}
- &hostname {type: string, maxLength: 253, pattern: '^(\*\.)?[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$'}
- &port {type: integer, format: int32, minimum: 1, maximum: 65535}
- &list {type: array, x-kubernetes-list-type: atomic}
- &set {type: array, x-kubernetes-list-type: set}
- &listByName {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [name]}
- &options {type: object, maxProperties: 16, additionalProperties: {type: string, maxLength: 4096}}
- &localRef
  type: object
  required: [group, kind, name]
  properties: {group: *group, kind: *kind, name: *objectName}
- &objectRef
  type: object
  required: [group, kind, name]
  properties: {group: *group, kind: *kind, name: *objectName, namespace: *namespace}
- &parentRef
  type: object
  required: [name]
  properties:
    group: {<<: *group, default: gateway.networking.k8s.io}
    kind: {<<: *kind, default: Gateway}
    name: *objectName
    namespace: *namespace
    sectionName: {<<: *dnsName, description: Selects the listener with this name.}
    port: {<<: *port, description: Selects the listeners on this port.}
- &controllerName
  description: Name of the controller, as a domain followed by a path.
  type: string
  maxLength: 253
  pattern: '^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*/[A-Za-z0-9/._~%!$&''()*+,;=:-]+$'
- &conditions
  description: The state that the controller observed.
  type: array
  maxItems: 8
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [type]
  items:
    type: object
    required: [lastTransitionTime, message, reason, status, type]
    properties:
      type:
        description: What the condition is about, such as Accepted.
        type: string
        maxLength: 316
        pattern: '^([a-z0-9][a-z0-9.-]*/)?[A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?$'
      status: {type: string, enum: ['True', 'False', Unknown], description: Whether the condition holds.}
      reason: {type: string, maxLength: 1024, pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$', description: The cause in CamelCase.}
      message: {type: string, maxLength: 32768, description: The cause in words.}
      lastTransitionTime: {type: string, format: date-time, description: When the status last changed.}
      observedGeneration: {type: integer, format: int64, minimum: 0, description: The generation that the condition describes.}
- &pending {type: Accepted, status: Unknown, reason: Pending, message: Waiting for controller, lastTransitionTime: '1970-01-01T00:00:00Z'}
