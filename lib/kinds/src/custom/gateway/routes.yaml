shared:
- &parentRefs
  <<: *list
  description: The Gateways to attach to.
  maxItems: 32
  items: *parentRef
  x-kubernetes-validations:
  - rule: >-
      self.all(a, self.exists_one(b, a.name == b.name && a.kind == b.kind && a.group == b.group
      && has(a.__namespace__) == has(b.__namespace__) && (!has(a.__namespace__) || a.__namespace__ == b.__namespace__)
      && (!has(a.sectionName) || !has(b.sectionName) || a.sectionName == b.sectionName)))
    message: references to the same parent must each have a different sectionName
- &hostnames {<<: *list, maxItems: 16, items: *hostname, description: 'The hosts to match, which may start with "*.". Defaults to the hosts of the listener.'}
- &ruleName {<<: *dnsName, description: A name that is unique in this route.}
- &rulesChecks
  - rule: self.all(a, !has(a.name) || self.exists_one(b, has(b.name) && a.name == b.name))
    message: rule names must be unique
  - rule: 'self.map(r, has(r.matches) ? size(r.matches) : 0).sum() <= 128'
    message: a route can have at most 128 matches in all its rules
- &status
  description: The state of the route on each of its parents.
  type: object
  required: [parents]
  properties:
    parents:
      <<: *list
      description: One entry for each parent and controller.
      maxItems: 32
      items:
        type: object
        required: [conditions, controllerName, parentRef]
        properties:
          parentRef: {<<: *parentRef, description: The entry of spec.parentRefs that this describes.}
          controllerName: *controllerName
          conditions: {<<: *conditions, minItems: 1}

# Backends
- &backend
  type: object
  required: [name]
  properties: &backendFields
    group: {<<: *group, default: ''}
    kind: {<<: *kind, default: Service}
    name: *objectName
    namespace: {<<: *namespace, description: Namespace of the backend. Another namespace needs a ReferenceGrant.}
    port: {<<: *port, description: The Service's port.}
  x-kubernetes-validations:
  - rule: has(self.port) || self.group != '' || self.kind != 'Service'
    message: port is required for a Service
- &weight {type: integer, format: int32, default: 1, minimum: 0, maximum: 1000000, description: This backend's share of the traffic relative to the others.}
- &backendRefs {<<: *list, maxItems: 16, description: The backends that receive the traffic.}

# Matches
- &headerName {type: string, maxLength: 256, pattern: '^[A-Za-z0-9!#$%&''*+.^_`|~-]+$', description: Name of the header. Case does not matter.}
- &headerValue {type: string, minLength: 1, maxLength: 4096, description: Value of the header.}
- &matchType {type: string, default: Exact, enum: [Exact, RegularExpression], description: How to compare.}
- &headerMatches
  <<: *listByName
  description: Headers that must all match.
  maxItems: 16
  items:
    type: object
    required: [name, value]
    properties: {type: *matchType, name: *headerName, value: *headerValue}
- &matches {<<: *list, maxItems: 64, description: The rule applies to a request that satisfies any of these.}
- &httpMatch
  type: object
  properties:
    path:
      description: The path to match.
      type: object
      default: &anyPath {type: PathPrefix, value: /}
      properties:
        type: {type: string, default: PathPrefix, enum: [Exact, PathPrefix, RegularExpression], description: How to compare. PathPrefix compares whole segments.}
        value: {type: string, default: /, maxLength: 1024, description: The path.}
      x-kubernetes-validations:
      - rule: self.type == 'RegularExpression' || self.value.matches("^/([A-Za-z0-9/._~!$&'()*+,;=:@-]|%[0-9A-Fa-f]{2})*$")
        message: value must start with '/' and contain only the characters of a URL path
      - rule: self.type == 'RegularExpression' || !self.value.matches('//|%2[Ff]|/[.][.]?(/|$)')
        message: value must not contain '//', '%2F', or the segments '.' and '..'
    method: {type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH], description: The method to match.}
    headers: *headerMatches
    queryParams:
      <<: *listByName
      description: Query parameters that must all match.
      maxItems: 16
      items:
        type: object
        required: [name, value]
        properties:
          type: *matchType
          name: {<<: *headerName, description: Name of the parameter. Case matters.}
          value: {type: string, minLength: 1, maxLength: 1024, description: Value of the parameter.}
- &grpcMatch
  type: object
  properties:
    headers: *headerMatches
    method:
      description: The service and method to match.
      type: object
      properties:
        type: *matchType
        service: {type: string, maxLength: 1024, description: The service with its package. Defaults to all services.}
        method: {type: string, maxLength: 1024, description: The method. Defaults to all methods.}
      x-kubernetes-validations:
      - rule: has(self.service) || has(self.method)
        message: service or method is required
      - rule: self.type != 'Exact' || !has(self.service) || self.service.matches('^[.]?[A-Za-z_][A-Za-z0-9_]*([.][A-Za-z_][A-Za-z0-9_]*)*$')
        message: service must be identifiers separated by dots
      - rule: self.type != 'Exact' || !has(self.method) || self.method.matches('^[A-Za-z_][A-Za-z0-9_]*$')
        message: method must be an identifier

# Filters
- &headers
  <<: *listByName
  maxItems: 16
  items:
    type: object
    required: [name, value]
    properties: {name: *headerName, value: *headerValue}
- &headerModifier
  type: object
  properties:
    set: {<<: *headers, description: Headers that replace those of the same name.}
    add: {<<: *headers, description: Headers that are added to those of the same name.}
    remove: {<<: *set, maxItems: 16, items: {type: string}, description: Names of headers to remove.}
- &pathModifier
  description: Changes the path.
  type: object
  required: [type]
  properties:
    type: {type: string, enum: [ReplaceFullPath, ReplacePrefixMatch], description: Which of the other fields is set.}
    replaceFullPath: {type: string, maxLength: 1024, description: The new path.}
    replacePrefixMatch: {type: string, maxLength: 1024, description: Replaces the prefix that the rule matched.}
  x-kubernetes-validations:
  - rule: has(self.replaceFullPath) == (self.type == 'ReplaceFullPath') && has(self.replacePrefixMatch) == (self.type == 'ReplacePrefixMatch')
    message: exactly the field that type names must be set
- &corsList
  <<: *set
  maxItems: 64
  x-kubernetes-validations:
  - rule: size(self) == 1 || !('*' in self)
    message: "'*' cannot be combined with other values"
- &commonFilterFields
  requestHeaderModifier: {<<: *headerModifier, description: Changes the headers of the request.}
  responseHeaderModifier: {<<: *headerModifier, description: Changes the headers of the response.}
  extensionRef: {<<: *localRef, description: A filter that is specific to the controller.}
  requestMirror:
    description: Sends a copy of the request to another backend, and discards its response.
    type: object
    required: [backendRef]
    properties:
      backendRef: {<<: *backend, description: The backend that receives the copies.}
      percent: {type: integer, format: int32, minimum: 0, maximum: 100, description: The percentage of requests to copy. Defaults to all.}
      fraction:
        description: The fraction of requests to copy.
        type: object
        required: [numerator]
        properties:
          numerator: {type: integer, format: int32, minimum: 0, description: Requests that are copied.}
          denominator: {type: integer, format: int32, minimum: 1, default: 100, description: Requests in total.}
        x-kubernetes-validations:
        - {rule: self.numerator <= self.denominator, message: numerator must not exceed denominator}
    x-kubernetes-validations:
    - {rule: '!has(self.percent) || !has(self.fraction)', message: percent and fraction cannot both be set}
- &commonFilterFieldsMatchType
  rule: >-
    has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier')
    && has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier')
    && has(self.requestMirror) == (self.type == 'RequestMirror')
    && has(self.extensionRef) == (self.type == 'ExtensionRef')
  message: exactly the field that type names must be set
- &filtersAreUnique
  rule: self.all(a, a.type == 'RequestMirror' || a.type == 'ExtensionRef' || self.exists_one(b, a.type == b.type))
  message: only RequestMirror and ExtensionRef filters can be repeated
- &filters {<<: *list, maxItems: 16, description: 'Changes to requests and responses, in order.'}
- &grpcFilters
  <<: *filters
  x-kubernetes-validations: [*filtersAreUnique]
  items:
    type: object
    required: [type]
    properties:
      <<: *commonFilterFields
      type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef], description: Which of the other fields is set.}
    x-kubernetes-validations: [*commonFilterFieldsMatchType]
- &httpFilters
  <<: *filters
  x-kubernetes-validations:
  - *filtersAreUnique
  - rule: self.all(f, !has(f.requestRedirect)) || self.all(f, !has(f.urlRewrite))
    message: RequestRedirect and URLRewrite cannot be combined
  items:
    type: object
    required: [type]
    properties:
      <<: *commonFilterFields
      type:
        description: Which of the other fields is set.
        type: string
        enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, RequestRedirect, URLRewrite, ExtensionRef, CORS]
      requestRedirect:
        description: Responds with a redirect. What is not set is taken from the request.
        type: object
        properties:
          scheme: {type: string, enum: [http, https], description: The scheme to redirect to.}
          hostname: {<<: *dnsName, description: The host to redirect to.}
          port: {<<: *port, description: 'The port to redirect to. Defaults to that of the scheme if it is set, and else to that of the listener.'}
          path: *pathModifier
          statusCode: {type: integer, default: 302, enum: [301, 302, 303, 307, 308], description: The status code of the response.}
      urlRewrite:
        description: Changes the URL that the backend receives.
        type: object
        properties:
          hostname: {<<: *dnsName, description: The new Host header.}
          path: *pathModifier
      cors:
        description: Answers preflight requests, and adds CORS headers to responses.
        type: object
        properties:
          allowOrigins:
            <<: *corsList
            description: 'The allowed origins, such as https://*.example.com, or "*" for all.'
            items: {type: string, maxLength: 253, pattern: '^(\*|https?://(\*|(\*\.)?[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)*)(:[0-9]{1,5})?)$'}
          allowMethods:
            <<: *corsList
            description: 'The allowed methods, or "*" for all.'
            maxItems: 9
            items: {type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH, '*']}
          allowHeaders: {<<: *corsList, items: *headerName, description: 'The allowed request headers, or "*" for all.'}
          exposeHeaders: {<<: *set, maxItems: 64, items: *headerName, description: The response headers that scripts may read.}
          allowCredentials: {type: boolean, description: Whether requests may carry credentials.}
          maxAge: {type: integer, format: int32, default: 5, minimum: 1, description: Seconds for which a browser may cache a preflight response.}
    x-kubernetes-validations:
    - *commonFilterFieldsMatchType
    - rule: >-
        has(self.requestRedirect) == (self.type == 'RequestRedirect')
        && has(self.urlRewrite) == (self.type == 'URLRewrite')
        && has(self.cors) == (self.type == 'CORS')
      message: exactly the field that type names must be set

# Rules
- &duration {type: string, pattern: '^([0-9]{1,5}(ms|s|m|h)){1,4}$'}
- &httpRule
  type: object
  properties:
    name: *ruleName
    matches: {<<: *matches, items: *httpMatch, default: [{path: *anyPath}]}
    filters: *httpFilters
    backendRefs:
      <<: *backendRefs
      items: {<<: *backend, properties: {<<: *backendFields, weight: *weight, filters: *httpFilters}}
    timeouts:
      description: Time limits, such as 1m30s. 0s disables a limit.
      type: object
      properties:
        request: {<<: *duration, description: The limit for the whole request including its retries.}
        backendRequest: {<<: *duration, description: The limit for one request to a backend.}
      x-kubernetes-validations:
      - rule: >-
          !has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s')
          || duration(self.backendRequest) <= duration(self.request)
        message: backendRequest must not be longer than request
    retry:
      description: Repeats a request to a backend that failed.
      type: object
      properties:
        attempts: {type: integer, minimum: 1, description: The maximum number of retries.}
        backoff: {<<: *duration, description: The minimum time between two attempts.}
        codes: {<<: *set, items: {type: integer, minimum: 400, maximum: 599}, description: The status codes that cause a retry.}
  x-kubernetes-validations:
  - rule: "!has(self.filters) || !has(self.backendRefs) || size(self.backendRefs) == 0 || self.filters.all(f, !has(f.requestRedirect))"
    message: a rule with a RequestRedirect filter cannot have backendRefs
  - rule: >-
      size(self.matches) == 1 && self.matches[0].path.type == 'PathPrefix'
      || (!has(self.filters) || self.filters.all(f,
      !f.?requestRedirect.?path.?replacePrefixMatch.hasValue() && !f.?urlRewrite.?path.?replacePrefixMatch.hasValue()))
      && (!has(self.backendRefs) || self.backendRefs.all(b, !has(b.filters) || b.filters.all(f,
      !f.?requestRedirect.?path.?replacePrefixMatch.hasValue() && !f.?urlRewrite.?path.?replacePrefixMatch.hasValue())))
    message: replacePrefixMatch requires exactly one match, with a path of type PathPrefix
- &streamRules
  <<: *list
  description: Exactly one rule.
  minItems: 1
  maxItems: 1
  items:
    type: object
    required: [backendRefs]
    properties:
      name: *ruleName
      backendRefs: {<<: *backendRefs, minItems: 1, items: {<<: *backend, properties: {<<: *backendFields, weight: *weight}}}

HTTPRoute:
  description: Routes HTTP requests from the listeners of Gateways to backends.
  type: object
  required: [spec]
  properties:
    spec:
      description: The parents, hosts and rules of the route.
      type: object
      properties:
        parentRefs: *parentRefs
        hostnames: *hostnames
        rules:
          <<: *list
          description: The matches, filters and backends.
          default: [{matches: [{path: *anyPath}]}]
          minItems: 1
          maxItems: 16
          items: *httpRule
          x-kubernetes-validations: *rulesChecks
    status: *status

GRPCRoute:
  description: Routes gRPC calls from the listeners of Gateways to backends.
  type: object
  required: [spec]
  properties:
    spec:
      description: The parents, hosts and rules of the route.
      type: object
      properties:
        parentRefs: *parentRefs
        hostnames: *hostnames
        rules:
          <<: *list
          description: The matches, filters and backends.
          maxItems: 16
          x-kubernetes-validations: *rulesChecks
          items:
            type: object
            properties:
              name: *ruleName
              matches: {<<: *matches, items: *grpcMatch}
              filters: *grpcFilters
              backendRefs:
                <<: *backendRefs
                items: {<<: *backend, properties: {<<: *backendFields, weight: *weight, filters: *grpcFilters}}
    status: *status

TLSRoute:
  description: Routes TLS connections to backends by their server name (SNI).
  type: object
  required: [spec]
  properties:
    spec:
      description: The parents, hosts and backends of the route.
      type: object
      required: [hostnames, rules]
      properties:
        parentRefs: *parentRefs
        hostnames:
          <<: *hostnames
          description: 'The server names to match, which may start with "*.".'
          minItems: 1
          maxItems: 1024
          x-kubernetes-validations:
          - {rule: '!self.exists(name, isIP(name))', message: hostnames cannot be IP addresses}
        rules: *streamRules
    status: *status

TCPRoute: &streamRoute
  description: Routes the TCP connections of a listener to backends.
  type: object
  required: [spec]
  properties:
    spec:
      description: The parents and backends of the route.
      type: object
      required: [rules]
      properties: {parentRefs: *parentRefs, rules: *streamRules}
    status: *status

UDPRoute: {<<: *streamRoute, description: Routes the UDP datagrams of a listener to backends.}
