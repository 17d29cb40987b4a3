shared:
- &selector
  description: Selects namespaces by their labels, if `from` is Selector.
  type: object
  x-kubernetes-map-type: atomic
  properties:
    matchLabels: {type: object, additionalProperties: {type: string}, description: Labels that must all be present.}
    matchExpressions:
      <<: *list
      description: Requirements that must all be met.
      items:
        type: object
        required: [key, operator]
        properties:
          key: {type: string, description: The label's key.}
          operator: {type: string, description: 'In, NotIn, Exists or DoesNotExist.'}
          values: {<<: *list, items: {type: string}, description: The values for In and NotIn.}
- &routeKinds
  <<: *list
  maxItems: 8
  items:
    type: object
    required: [kind]
    properties: {group: {<<: *group, default: gateway.networking.k8s.io}, kind: *kind}
- &secretRef
  type: object
  required: [name]
  properties: {group: {<<: *group, default: ''}, kind: {<<: *kind, default: Secret}, name: *objectName, namespace: *namespace}
- &address
  type: object
  properties:
    type:
      description: IPAddress, Hostname, NamedAddress, or a name with a domain prefix.
      type: string
      default: IPAddress
      maxLength: 253
      pattern: '^(IPAddress|Hostname|NamedAddress|[a-z0-9][a-z0-9.-]*/[A-Za-z0-9/._~%!$&''()*+,;=:-]+)$'
    value: {type: string, maxLength: 253, description: The address.}
  x-kubernetes-validations:
  - rule: self.type != 'IPAddress' || !has(self.value) || isIP(self.value)
    message: value must be an IPv4 or IPv6 address
  - rule: self.type != 'Hostname' || !has(self.value) || self.value.matches('^([*][.])?[a-z0-9]([a-z0-9-]*[a-z0-9])?([.][a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
    message: value must be a lowercase host name
- &labelKeys
  - rule: self.all(key, key.matches('^([a-z0-9]([a-z0-9.-]{0,250}[a-z0-9])?/)?[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$'))
    message: each key must be a name of up to 63 characters, with an optional DNS subdomain and '/' before it
- &clientValidation
  type: object
  properties:
    validation:
      description: Requests a certificate from each client, and verifies it.
      type: object
      required: [caCertificateRefs]
      properties:
        caCertificateRefs: {<<: *list, minItems: 1, maxItems: 16, items: *objectRef, description: Objects with trusted CAs in the key ca.crt.}
        mode:
          description: AllowInsecureFallback also accepts clients without a valid certificate.
          type: string
          default: AllowValidOnly
          enum: [AllowValidOnly, AllowInsecureFallback]
- &listener
  type: object
  required: [name, port, protocol]
  properties:
    name: {<<: *dnsName, description: The name by which routes select this listener.}
    hostname: {<<: *hostname, description: 'The host to accept, which may start with "*.". Defaults to all hosts.'}
    port: {<<: *port, description: The port to listen on.}
    protocol:
      description: HTTP, HTTPS, TLS, TCP, UDP, or a name with a domain prefix.
      type: string
      maxLength: 255
      pattern: '^([A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?|[a-z0-9][a-z0-9.-]*/[A-Za-z0-9]+)$'
    tls:
      description: TLS settings, for the protocols HTTPS and TLS.
      type: object
      properties:
        mode: {type: string, default: Terminate, enum: [Terminate, Passthrough], description: Whether the Gateway or the backend ends TLS.}
        certificateRefs: {<<: *list, maxItems: 64, items: *secretRef, description: Secrets with a certificate and its key.}
        options: {<<: *options, description: TLS settings that are specific to the controller.}
      x-kubernetes-validations:
      - rule: self.mode != 'Terminate' || has(self.certificateRefs) && size(self.certificateRefs) > 0 || has(self.options) && size(self.options) > 0
        message: mode Terminate requires certificateRefs or options
    allowedRoutes:
      description: The routes that may attach to this listener.
      type: object
      default: {namespaces: {from: Same}}
      properties:
        kinds: {<<: *routeKinds, description: The kinds of routes. Defaults to those of the protocol.}
        namespaces:
          description: The namespaces of the routes.
          type: object
          default: {from: Same}
          properties:
            from: {type: string, default: Same, enum: [All, Selector, Same], description: Which namespaces are allowed.}
            selector: *selector
  x-kubernetes-validations:
  - rule: "!has(self.tls) || !(self.protocol in ['HTTP', 'TCP', 'UDP'])"
    message: tls cannot be set for the protocols HTTP, TCP and UDP
  - rule: self.protocol != 'HTTPS' || !has(self.tls) || self.tls.mode == 'Terminate'
    message: protocol HTTPS requires tls.mode Terminate
  - rule: self.protocol != 'TLS' || has(self.tls)
    message: protocol TLS requires tls
  - rule: "!has(self.hostname) || !(self.protocol in ['TCP', 'UDP'])"
    message: hostname cannot be set for the protocols TCP and UDP

Gateway:
  description: A set of listeners that accept traffic and pass it to the routes that are attached to them.
  type: object
  required: [spec]
  properties:
    spec:
      description: The class, listeners and addresses of the Gateway.
      type: object
      required: [gatewayClassName, listeners]
      properties:
        gatewayClassName: {<<: *objectName, description: Name of the GatewayClass.}
        listeners: &listeners
          <<: *listByName
          description: The ports, protocols and hosts to accept traffic for.
          minItems: 1
          maxItems: 64
          items: *listener
          x-kubernetes-validations:
          - rule: self.all(a, self.exists_one(b, a.port == b.port && a.protocol == b.protocol && a.?hostname.orValue('') == b.?hostname.orValue('')))
            message: listeners must differ in port, protocol or hostname
        addresses:
          <<: *list
          description: The addresses to request. By default the controller assigns them.
          maxItems: 16
          items: *address
          x-kubernetes-validations:
          - rule: self.all(a, !has(a.value) || !(a.type in ['IPAddress', 'Hostname']) || self.exists_one(b, has(b.value) && a.type == b.type && a.value == b.value))
            message: addresses must be unique
        infrastructure:
          description: Settings for the objects that the controller creates for this Gateway.
          type: object
          properties:
            labels:
              description: Labels for those objects.
              type: object
              maxProperties: 8
              additionalProperties: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?)?$'}
              x-kubernetes-validations: *labelKeys
            annotations: {<<: *options, x-kubernetes-validations: *labelKeys, description: Annotations for those objects.}
            parametersRef: {<<: *localRef, description: An object with settings for the controller.}
        allowedListeners:
          description: The ListenerSets that may add listeners to this Gateway.
          type: object
          properties:
            namespaces:
              description: The namespaces of the ListenerSets.
              type: object
              default: {from: None}
              properties:
                from: {type: string, default: None, enum: [All, Selector, Same, None], description: Which namespaces are allowed.}
                selector: *selector
        tls:
          description: Client certificates.
          type: object
          properties:
            backend:
              description: TLS to backends.
              type: object
              properties:
                clientCertificateRef: {<<: *secretRef, description: The certificate that the Gateway presents to backends.}
            frontend:
              description: TLS from clients.
              type: object
              required: [default]
              properties:
                default: {<<: *clientValidation, description: Settings for HTTPS listeners whose port is not in perPort.}
                perPort:
                  description: Settings for the HTTPS listeners of single ports.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [port]
                  items:
                    type: object
                    required: [port, tls]
                    properties:
                      port: {<<: *port, description: The listeners' port.}
                      tls: {<<: *clientValidation, description: Replaces the default settings.}
    status:
      description: The addresses and the state of the Gateway.
      type: object
      default: {conditions: &gatewayPending [*pending, {<<: *pending, type: Programmed}]}
      properties:
        addresses: {<<: *list, maxItems: 16, items: {<<: *address, required: [value]}, description: The addresses that the Gateway has.}
        attachedListenerSets: {type: integer, format: int32, description: Number of attached ListenerSets.}
        conditions: {<<: *conditions, default: *gatewayPending}
        listeners: &listenerStatuses
          <<: *listByName
          description: The state of each listener.
          maxItems: 64
          items:
            type: object
            required: [attachedRoutes, conditions, name]
            properties:
              name: {<<: *dnsName, description: Name of the listener.}
              attachedRoutes: {type: integer, format: int32, description: Number of attached routes.}
              supportedKinds: {<<: *routeKinds, description: The kinds of routes that can attach.}
              conditions: *conditions

ListenerSet:
  description: Adds listeners to a Gateway whose allowedListeners permit it.
  type: object
  required: [spec]
  properties:
    spec:
      description: The Gateway, and the listeners to add to it.
      type: object
      required: [listeners, parentRef]
      properties:
        parentRef:
          description: The Gateway that serves these listeners.
          type: object
          required: [name]
          properties:
            group: {<<: *group, default: gateway.networking.k8s.io}
            kind: {<<: *kind, default: Gateway}
            name: *objectName
            namespace: *namespace
        listeners: *listeners
    status:
      description: The state of the ListenerSet.
      type: object
      default: {conditions: *gatewayPending}
      properties:
        conditions: {<<: *conditions, default: *gatewayPending}
        listeners: *listenerStatuses
