# Input of record_policies.py. A case's name is that of its policy, its binding and the object that the
# policy matches, which is a ConfigMap unless `resource` is set. A case without `requests` only submits its
# policy or binding. A request is a verb, where TRY is a dry-run POST, and fields to merge into the object.

# Validation of the four kinds
empty-policy: {policy: {matchConstraints: null}}
no-rules: {policy: {matchConstraints: {resourceRules: []}, failurePolicy: Maybe, validations: [{expression: "true"}]}}
bad-match:
  rule: {resourceNames: [a/b, x, x], operations: [READ], scope: Both}
  policy:
    matchConstraints:
      matchPolicy: Loose
      objectSelector: {matchExpressions: [{key: a, operator: In}]}
      excludeResourceRules: [{}]
    validations: [{expression: "true"}]
empty-param-kind: {policy: {paramKind: {}, validations: [{expression: "true"}]}}
bad-param-kind: {policy: {paramKind: {apiVersion: a/b/c, kind: A_b}, validations: [{expression: "true"}]}}
bad-param-group: {policy: {paramKind: {apiVersion: A/, kind: A}, validations: [{expression: "true"}]}}
bad-param-version: {policy: {paramKind: {apiVersion: "1", kind: A}, validations: [{expression: "true"}]}}
bad-validations:
  policy:
    validations:
    - {expression: " ", message: " ", messageExpression: " "}
    - {expression: "true", message: "a\nb", reason: Unauthorized}
bad-types:
  policy:
    validations: [{expression: "1 + 1", messageExpression: "2"}, {expression: object.immutable}]
    auditAnnotations: [{key: a, valueExpression: "true"}]
undeclared:
  policy:
    validations:
    - {expression: params.a == 1}
    - {expression: variables.a == 1}
    - {expression: "true", messageExpression: "authorizer.path('/').check('get').reason()"}
    - {expression: request.nothing == 1}
    - {expression: namespaceObject.nothing == 1}
bad-variables:
  policy:
    variables:
    - {name: "", expression: ""}
    - {name: a-b, expression: "1"}
    - {name: for, expression: "1"}
    - {name: early, expression: variables.late}
    - {name: late, expression: "'text'"}
    validations: [{expression: variables.late}, {expression: variables.late > 1}]
variable-in-condition:
  policy:
    variables: [{name: a, expression: "true"}]
    matchConditions: [{name: a, expression: variables.a}, {name: a, expression: "true"}]
    validations: [{expression: "true"}]
bad-annotations:
  policy: {auditAnnotations: [{key: a/b, valueExpression: "'a'"}, {key: c, valueExpression: ""}, {key: c, valueExpression: "null"}]}
empty-binding: {binding: {policyName: null, validationActions: null, paramRef: {}}}
bad-binding:
  binding:
    policyName: A
    validationActions: [Deny, Warn, Warn, Log]
    paramRef: {name: a/b, selector: {}, parameterNotFoundAction: Skip}
    matchResources: {matchPolicy: Loose}
no-mutations: {rule: {operations: [DELETE]}, policy: {mutations: [], reinvocationPolicy: null}}
bad-mutations:
  policy:
    reinvocationPolicy: Always
    mutations:
    - {}
    - {patchType: Merge}
    - {patchType: JSONPatch, applyConfiguration: {expression: "Object{}"}}
    - {patchType: ApplyConfiguration, jsonPatch: {expression: "[]"}}
    - {apply: " "}
    - {apply: "1"}
    - {apply: "Object.spec{}"}
    - {patch: "Object{}"}
bad-mutating-binding:
  policy: {mutations: []}
  binding: {matchResources: {resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}]}}

# Validating policies
messages:
  policy:
    validations:
    - {expression: " object.data.size != '1' "}
    - {expression: "object.data.size != '2'", message: " two ", reason: Forbidden}
    - {expression: "object.data.size != '4'", messageExpression: "' got ' + object.data.size", reason: RequestEntityTooLarge}
    - {expression: "object.data.size != '5'", message: fallback, messageExpression: "'' + object.data.missing"}
    - {expression: "object.data.size != '6'", messageExpression: "'a\\nb'"}
  requests: [[TRY], [TRY, {data: {size: "1"}}], [TRY, {data: {size: "2"}}], [TRY, {data: {size: "4"}}],
             [TRY, {data: {size: "5"}}], [TRY, {data: {size: "6"}}]]
warnings:
  policy: {validations: [{expression: "false", message: one}, {expression: "object.data.missing == ''"}]}
  binding: {validationActions: [Warn, Audit]}
  requests: [[TRY]]
error-fails: {policy: {validations: [{expression: "object.data.missing == ''", reason: Forbidden}]}, requests: [[TRY]]}
error-ignored:
  policy: {failurePolicy: Ignore, validations: [{expression: "object.data.missing == ''"}, {expression: "object.data.size == '3'"}]}
  requests: [[TRY], [TRY, {data: {size: "1"}}]]
annotation-error:
  policy: {auditAnnotations: [{key: a, valueExpression: "string(object.data.missing)"}]}
  binding: {validationActions: [Audit]}
  requests: [[TRY]]
verbs:
  policy:
    validations:
    - expression: "false"
      messageExpression: >-
        [request.operation, request.name, request.namespace, request.kind.kind, request.resource.resource,
        request.userInfo.username, string(request.dryRun), string(object == null), string(oldObject == null),
        namespaceObject.metadata.name].join(' ')
  binding: {validationActions: [Warn]}
  requests: [[POST], [MERGE, {data: {size: "4"}}], [DELETE]]
variables:
  policy:
    variables:
    - {name: size, expression: int(object.data.size)}
    - {name: odd, expression: variables.size % 2 == 1}
    - {name: unused, expression: object.data.missing}
    validations: [{expression: variables.odd, messageExpression: "string(variables.size) + ' is even'"}]
  requests: [[TRY], [TRY, {data: {size: "4"}}]]
variable-error:
  policy: {variables: [{name: a, expression: object.data.missing}], validations: [{expression: variables.a == 1}]}
  requests: [[TRY]]
conditions:
  policy:
    matchConditions: [{name: a, expression: "object.data.a == 'y'"}, {name: b, expression: "object.data.size == '3'"}]
    validations: [{expression: "false"}]
  requests: [[TRY, {data: {a: "y"}}], [TRY, {data: {a: "n"}}], [TRY], [TRY, {data: {size: "1"}}]]
authorizer:
  policy:
    validations:
    - expression: authorizer.requestResource.check('delete').allowed()
    - expression: authorizer.serviceAccount('default', 'nobody').group('').resource('secrets').check('get').allowed()
  requests: [[TRY]]
selectors:
  policy: {matchConstraints: {objectSelector: {matchLabels: {a: b}}}, validations: [{expression: "false"}]}
  binding: {matchResources: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}}}
  requests: [[POST], [MERGE, {metadata: {labels: {a: b}}}]]
excluded:
  policy: {validations: [{expression: "false"}]}
  binding: {matchResources: {excludeResourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE]}]}}
  requests: [[POST], [DELETE]]
cluster-scoped:
  resource: namespaces
  policy: {validations: [{expression: "dyn(namespaceObject) != null"}]}
  requests: [[TRY]]
subresources:
  resource: deployments
  rule: {resources: [deployments/scale, deployments/status]}
  policy: {validations: [{expression: "false", messageExpression: "request.subResource + ' ' + object.kind + ' ' + request.kind.kind"}]}
  requests: [[POST], [MERGE/status, {status: {replicas: 1}}], [MERGE/scale, {apiVersion: autoscaling/v1, kind: Scale, spec: {replicas: 2}}]]
equivalent:
  resource: horizontalpodautoscalers
  rule: {apiVersions: [v2]}
  policy:
    validations:
    - expression: "false"
      messageExpression: >-
        request.kind.version + request.requestKind.version + string(object.spec.metrics[0].resource.target.averageUtilization)
  requests: [[TRY]]
exact:
  resource: horizontalpodautoscalers
  rule: {apiVersions: [v2]}
  policy: {matchConstraints: {matchPolicy: Exact}, validations: [{expression: "false"}]}
  requests: [[TRY]]
expensive:
  policy:
    variables: [{name: l, expression: "object.data.size.split('')"}]
    validations: [{expression: "variables.l.all(a, variables.l.all(b, variables.l.all(c, variables.l.all(d, a == d))))"}]
  requests: [[TRY, {data: {size: "1111111111111111111111111111111111111111111111111111111111111111"}}]]

# Params
param-by-name:
  params: [{metadata: {name: limit}, data: {max: "3"}}]
  policy: &limit
    paramKind: {apiVersion: v1, kind: ConfigMap}
    validations: [{expression: int(object.data.size) <= int(params.data.max), messageExpression: "'see ' + params.metadata.name"}]
  binding: {paramRef: {name: limit, parameterNotFoundAction: Deny}}
  requests: [[TRY], [TRY, {data: {size: "4"}}]]
param-by-selector:
  params: [{metadata: {name: low, labels: {limit: "y"}}, data: {max: "3"}}, {metadata: {name: high, labels: {limit: "y"}}, data: {max: "5"}}]
  policy: *limit
  binding: {validationActions: [Warn], paramRef: {namespace: default, selector: {matchLabels: {limit: "y"}}, parameterNotFoundAction: Deny}}
  requests: [[TRY, {data: {size: "4"}}], [TRY, {data: {size: "6"}}]]
param-missing:
  policy: *limit
  binding: {validationActions: [Warn], paramRef: {name: missing, parameterNotFoundAction: Deny}}
  requests: [[TRY]]
param-optional: {policy: *limit, binding: {paramRef: {name: missing, parameterNotFoundAction: Allow}}, requests: [[TRY]]}
param-unset:
  policy: {paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: params != null}]}
  requests: [[TRY]]
param-without-namespace:
  resource: clusterroles
  policy: *limit
  binding: {paramRef: {name: limit, parameterNotFoundAction: Deny}}
  requests: [[TRY]]
param-cluster-scoped:
  policy: {paramKind: {apiVersion: v1, kind: Namespace}, validations: [{expression: "true"}]}
  binding: {paramRef: {name: default, namespace: default, parameterNotFoundAction: Allow}}
  requests: [[TRY]]
param-custom:
  params: [{apiVersion: upstream.test/v1, kind: Sample, metadata: {name: limit}, spec: {replicas: 2}}]
  policy: {paramKind: {apiVersion: upstream.test/v1, kind: Sample}, validations: [{expression: int(object.data.size) <= params.spec.replicas}]}
  binding: {paramRef: {name: limit, parameterNotFoundAction: Deny}}
  requests: [[TRY], [TRY, {data: {size: "2"}}]]
param-unknown:
  policy: {paramKind: {apiVersion: missing.test/v1, kind: Limit}, validations: [{expression: "true"}]}
  requests: [[TRY]]

# Mutating policies
sidecar:
  resource: deployments
  policy:
    variables: [{name: image, expression: "object.spec.template.spec.containers[0].image + '-proxy'"}]
    mutations:
    - apply: >-
        Object{spec: Object.spec{replicas: 4, template: Object.spec.template{spec: Object.spec.template.spec{
        containers: [Object.spec.template.spec.containers{name: 'proxy', image: variables.image}]}}}}
    - apply: "Object{metadata: Object.metadata{labels: {'pull': object.spec.template.spec.containers[1].imagePullPolicy}}}"
  requests: [[TRY]]
atomic:
  resource: deployments
  policy:
    mutations:
    - apply: "Object{spec: Object.spec{selector: Object.spec.selector{}}}"
    - apply: >-
        Object{spec: Object.spec{template: Object.spec.template{spec: Object.spec.template.spec{
        containers: [Object.spec.template.spec.containers{name: 'app', args: ['a']}]}}}}
  requests: [[TRY]]
bad-apply:
  policy:
    mutations:
    - {apply: "Object{unknown: 1}"}
    - {apply: "Object{metadata: Object.spec{}}"}
    - {apply: "Object{data: {'a': object.data.missing}}"}
  requests: [[TRY]]
custom-apply:
  resource: samples
  policy: {mutations: [{apply: "Object{spec: Object.spec{set: ['b'], map: [Object.spec.map{name: 'b', v: '1'}]}}"}]}
  requests: [[TRY]]
custom-atomic:
  resource: samples
  policy: {mutations: [{apply: "Object{spec: Object.spec{plain: ['b']}}"}]}
  requests: [[TRY]]
json-patch:
  policy:
    mutations:
    - patch: >-
        [JSONPatch{op: 'add', path: '/metadata/labels', value: {}},
        JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('example.com/a'), value: 'b'},
        JSONPatch{op: 'move', from: '/data/size', path: '/data/moved'}]
    - patch: "[JSONPatch{op: 'remove', path: '/data'}, JSONPatch{op: 'test', path: '/kind', value: 'Secret'}]"
    - patch: "[JSONPatch{op: 'test', path: '/data/missing', value: 'a'}, JSONPatch{op: 'remove', path: '/data'}]"
  requests: [[POST], [DELETE]]
json-patch-object:
  resource: deployments
  policy:
    mutations:
    - patch: >-
        [JSONPatch{op: 'add', path: '/spec/template/spec/tolerations', value: []},
        JSONPatch{op: 'add', path: '/spec/template/spec/tolerations/-', value: Object.spec.template.spec.tolerations{key: 'a', operator: 'Exists'}},
        JSONPatch{op: 'replace', path: '/spec/replicas', value: 2}]
  requests: [[TRY]]
patch-ignored:
  policy:
    failurePolicy: Ignore
    mutations:
    - patch: "[JSONPatch{op: 'remove', path: '/data/size'}, JSONPatch{op: 'remove', path: '/data/missing'}]"
    - apply: "Object{data: {'after': 'y'}}"
  requests: [[TRY]]
patch-unknown-field:
  policy: {failurePolicy: Ignore, mutations: [{patch: "[JSONPatch{op: 'add', path: '/unknown', value: 1}]"}]}
  requests: [[TRY]]
invalid-result:
  policy: {mutations: [{apply: "Object{data: {'a/b': ''}}"}]}
  requests: [[TRY]]
mutating-params:
  policy:
    paramKind: {apiVersion: v1, kind: ConfigMap}
    matchConditions: [{name: a, expression: "params.data.max != object.data.size"}]
    mutations: [{apply: "Object{data: {string(params.metadata.name): namespaceObject.metadata.name}}"}]
  binding: {paramRef: {selector: {matchLabels: {limit: "y"}}, parameterNotFoundAction: Deny}}
  requests: [[TRY]]
mutating-param-missing:
  policy: {paramKind: {apiVersion: v1, kind: ConfigMap}, mutations: [{apply: "Object{}"}]}
  binding: {paramRef: {name: missing, parameterNotFoundAction: Deny}}
  requests: [[TRY]]
mutating-condition-error:
  policy: {matchConditions: [{name: a, expression: "object.data.missing == ''"}], mutations: [{apply: "Object{}"}]}
  requests: [[TRY]]
invoked-once:
  policy: {mutations: [&append {apply: "Object{data: {'size': object.data.size + 'a'}}"}]}
  requests: [[POST], [MERGE, {data: {size: "4"}}]]
reinvoked:
  policies:
  - {reinvocationPolicy: IfNeeded, mutations: [*append]}
  - {validations: [{expression: "false", messageExpression: "'got ' + object.data.size"}]}
  requests: [[TRY]]
