ReferenceGrant:
  description: Allows objects in other namespaces to refer to objects in this namespace.
  type: object
  required: [spec]
  properties:
    spec:
      description: Each entry of `from` may refer to each entry of `to`.
      type: object
      required: [from, to]
      properties:
        from:
          <<: *list
          description: The kinds and namespaces of the referring objects.
          minItems: 1
          maxItems: 16
          items:
            type: object
            required: [group, kind, namespace]
            properties: {group: *group, kind: *kind, namespace: {<<: *namespace, description: Namespace of the referring objects.}}
        to:
          <<: *list
          description: The objects that they may refer to.
          minItems: 1
          maxItems: 16
          items:
            type: object
            required: [group, kind]
            properties: {group: *group, kind: *kind, name: {<<: *objectName, description: Name of the object. Defaults to all objects of the kind.}}

BackendTLSPolicy:
  description: Makes Gateways connect to a Service with TLS, and verify its certificate.
  type: object
  required: [spec]
  properties:
    spec:
      description: The Services and how to verify them.
      type: object
      required: [targetRefs, validation]
      properties:
        targetRefs:
          <<: *list
          description: The Services in this namespace that the policy applies to.
          minItems: 1
          maxItems: 16
          items:
            type: object
            required: [group, kind, name]
            properties:
              group: *group
              kind: *kind
              name: *objectName
              sectionName: {<<: *dnsName, description: Name of the Service's port. Defaults to all ports.}
          x-kubernetes-validations:
          - rule: >-
              self.all(a, self.exists_one(b, a.name == b.name && a.kind == b.kind && a.group == b.group
              && (!has(a.sectionName) || !has(b.sectionName) || a.sectionName == b.sectionName)))
            message: references to the same target must each have a different sectionName
        validation:
          description: How to verify the backend's certificate.
          type: object
          required: [hostname]
          properties:
            hostname: {<<: *dnsName, description: The server name (SNI) to send. The certificate must be valid for it unless subjectAltNames is set.}
            caCertificateRefs: {<<: *list, maxItems: 8, items: *localRef, description: Objects with trusted CAs in the key ca.crt.}
            wellKnownCACertificates:
              description: System trusts the CAs of the host.
              type: string
              maxLength: 253
              pattern: '^(System|[a-z0-9][a-z0-9.-]*/[A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?)$'
            subjectAltNames:
              <<: *list
              description: The certificate must have one of these names.
              maxItems: 5
              items:
                type: object
                required: [type]
                properties:
                  type: {type: string, enum: [Hostname, URI], description: Which of the other fields is set.}
                  hostname: {<<: *hostname, description: A DNS name.}
                  uri: {type: string, maxLength: 253, pattern: '^[^:/?#]+://', description: An absolute URI such as a SPIFFE ID.}
                x-kubernetes-validations:
                - rule: has(self.hostname) == (self.type == 'Hostname') && has(self.uri) == (self.type == 'URI')
                  message: exactly the field that type names must be set
          x-kubernetes-validations:
          - rule: has(self.wellKnownCACertificates) != (has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0)
            message: exactly one of caCertificateRefs and wellKnownCACertificates must be set
        options: {<<: *options, description: TLS settings that are specific to the controller.}
    status:
      description: The state of the policy on each Gateway that uses it.
      type: object
      required: [ancestors]
      properties:
        ancestors:
          <<: *list
          description: One entry for each Gateway and controller.
          maxItems: 16
          items:
            type: object
            required: [ancestorRef, conditions, controllerName]
            properties:
              ancestorRef: {<<: *parentRef, description: The Gateway.}
              controllerName: *controllerName
              conditions: {<<: *conditions, minItems: 1}
