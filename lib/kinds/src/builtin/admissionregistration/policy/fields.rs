//! Field tables of admission policies and their bindings.

use super::super::{FAILURE_POLICY, MATCH_CONDITION, MATCH_POLICY, OPERATION, REINVOCATION_POLICY};
use crate::builtin::shared::meta::{CONDITION, OBJECT_META};
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::field_table::tables;

pub(super) const PATCH_TYPE: &[&str] = &["ApplyConfiguration", "JSONPatch"];
pub(super) const VALIDATION_ACTION: &[&str] = &["Audit", "Deny", "Warn"];

tables! {
    /// Validates requests with CEL expressions. It takes effect through a binding.
    pub(super) static VALIDATING_POLICY = "ValidatingAdmissionPolicy" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &VALIDATING_SPEC).or_empty(),
        3: object("status", &STATUS).or_empty(),
    }

    /// The requests that a policy applies to, and the expressions that validate them.
    static VALIDATING_SPEC = "ValidatingAdmissionPolicySpec" {
        /// Kind of the objects that bindings pass to the expressions as params.
        1: object("paramKind", &PARAM_KIND),
        /// The requests that the policy applies to. Required, with at least one resource rule.
        2: object("matchConstraints", &MATCH_RESOURCES),
        /// Expressions that must all be true. Required unless auditAnnotations is set.
        3: objects("validations", &VALIDATION),
        /// Whether an error in the policy counts as a failure (Fail, the default) or not (Ignore).
        4: text("failurePolicy", "FailurePolicyType").one_of(&FAILURE_POLICY).pointer().or("Fail"),
        /// Annotations to add to the request's audit event. At most 20.
        5: objects("auditAnnotations", &AUDIT_ANNOTATION),
        /// Conditions that must all be true for the policy to apply. At most 64.
        6: objects("matchConditions", &MATCH_CONDITION).keyed(&["name"]).merge("name"),
        /// Named expressions, available as variables.NAME except in matchConditions.
        7: objects("variables", &VARIABLE).keyed(&["name"]).merge("name"),
    }

    /// A rule that a request must satisfy.
    static VALIDATION = "Validation" {
        /// CEL expression that returns a bool. It can read object, oldObject, request, params,
        /// namespaceObject, variables and authorizer.
        1: string("expression").required(),
        /// One line to report when the expression is false.
        2: string("message"),
        /// Reason of the error response: Forbidden, RequestEntityTooLarge or Invalid, the default.
        3: text("reason", "StatusReason").pointer(),
        /// CEL expression that computes the message. If it fails, message is used.
        4: string("messageExpression"),
    }

    /// An annotation of the audit event.
    static AUDIT_ANNOTATION = "AuditAnnotation" {
        /// Key of the annotation. It gets the policy's name and a slash as a prefix.
        1: string("key").required(),
        /// CEL expression that returns the value. Null or an empty string adds no annotation.
        2: string("valueExpression").required(),
    }

    /// The result of checking a policy.
    static STATUS = "ValidatingAdmissionPolicyStatus" {
        /// The metadata.generation that was type-checked.
        1: int64("observedGeneration"),
        /// Result of checking the expressions against the schemas of the matched kinds.
        2: object("typeChecking", &TYPE_CHECKING),
        /// Observations about the policy.
        3: objects("conditions", &CONDITION).keyed(&["type"]),
    }

    /// Type errors of a policy. They do not change how it is evaluated.
    static TYPE_CHECKING = "TypeChecking" {
        /// One entry for each expression that has type errors.
        1: objects("expressionWarnings", &EXPRESSION_WARNING),
    }

    /// The type errors of one expression.
    static EXPRESSION_WARNING = "ExpressionWarning" {
        /// Path of the expression, such as spec.validations[0].expression.
        2: string("fieldRef").required(),
        /// The errors, for each kind that was checked.
        3: string("warning").required(),
    }

    /// Puts a ValidatingAdmissionPolicy into effect.
    pub(super) static VALIDATING_BINDING = "ValidatingAdmissionPolicyBinding" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &VALIDATING_BINDING_SPEC).or_empty(),
    }

    /// A policy, its params, its scope and how it is enforced.
    static VALIDATING_BINDING_SPEC = "ValidatingAdmissionPolicyBindingSpec" {
        /// Name of the policy. The binding has no effect while that policy does not exist.
        1: string("policyName"),
        /// The objects to evaluate the policy with, if it has a paramKind.
        2: object("paramRef", &PARAM_REF),
        /// Narrows the policy's matchConstraints.
        3: object("matchResources", &MATCH_RESOURCES),
        /// What a failed validation does: Deny or Warn, and Audit.
        4: texts("validationActions", "ValidationAction").one_of(&VALIDATION_ACTION).set(),
    }

    /// Changes objects with CEL expressions. It takes effect through a binding.
    pub(super) static MUTATING_POLICY = "MutatingAdmissionPolicy" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &MUTATING_SPEC).or_empty(),
    }

    /// The requests that a policy applies to, and the expressions that change their objects.
    static MUTATING_SPEC = "MutatingAdmissionPolicySpec" {
        /// Kind of the objects that bindings pass to the expressions as params.
        1: object("paramKind", &PARAM_KIND),
        /// The requests that the policy applies to. Required. DELETE is not allowed.
        2: object("matchConstraints", &MATCH_RESOURCES),
        /// Named expressions, available as variables.NAME except in matchConditions.
        3: objects("variables", &VARIABLE),
        /// The changes, which are applied in this order. Required.
        4: objects("mutations", &MUTATION),
        /// Whether an error in the policy rejects the request (Fail, the default) or not (Ignore).
        5: text("failurePolicy", "FailurePolicyType").one_of(&FAILURE_POLICY).pointer().or("Fail"),
        /// Conditions that must all be true for the policy to apply. At most 64.
        6: objects("matchConditions", &MATCH_CONDITION).keyed(&["name"]).merge("name"),
        /// IfNeeded applies the mutations a second time if the object has changed. Never does not.
        /// Required.
        7: text("reinvocationPolicy", "ReinvocationPolicyType").one_of(&REINVOCATION_POLICY),
    }

    /// One change to an object.
    static MUTATION = "Mutation" {
        /// Which of the other two fields is set: ApplyConfiguration or JSONPatch.
        2: text("patchType", "PatchType").one_of(&PATCH_TYPE).required(),
        /// Fields to merge into the object, as in server-side apply.
        3: object("applyConfiguration", &APPLY_CONFIGURATION),
        /// A JSON patch to apply to the object.
        4: object("jsonPatch", &JSON_PATCH),
    }

    /// Fields to merge into an object. Atomic lists, maps and structs cannot be set.
    static APPLY_CONFIGURATION = "ApplyConfiguration" {
        /// CEL expression such as Object{spec: Object.spec{replicas: 3}}.
        1: string("expression"),
    }

    /// A JSON patch, as in RFC 6902.
    static JSON_PATCH = "JSONPatch" {
        /// CEL expression such as [JSONPatch{op: "add", path: "/spec/replicas", value: 3}].
        1: string("expression"),
    }

    /// Puts a MutatingAdmissionPolicy into effect.
    pub(super) static MUTATING_BINDING = "MutatingAdmissionPolicyBinding" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &MUTATING_BINDING_SPEC).or_empty(),
    }

    /// A policy, its params and its scope.
    static MUTATING_BINDING_SPEC = "MutatingAdmissionPolicyBindingSpec" {
        /// Name of the policy. The binding has no effect while that policy does not exist.
        1: string("policyName"),
        /// The objects to evaluate the policy with, if it has a paramKind.
        2: object("paramRef", &PARAM_REF),
        /// Narrows the policy's matchConstraints.
        3: object("matchResources", &MATCH_RESOURCES),
    }

    /// The kind of a policy's params.
    static PARAM_KIND = "ParamKind".atomic() {
        /// Group and version, such as v1 or example.com/v1.
        1: string("apiVersion"),
        /// Name of the kind, such as ConfigMap.
        2: string("kind"),
    }

    /// Selects a policy's params. Set either name or selector.
    static PARAM_REF = "ParamRef".atomic() {
        /// Name of the object.
        1: string("name"),
        /// Namespace of the objects. For a namespaced kind it defaults to that of the request.
        2: string("namespace"),
        /// Selects objects by label. The policy is evaluated once for each.
        3: object("selector", &LABEL_SELECTOR),
        /// If there is no such object, Allow skips the policy and Deny applies its failurePolicy.
        /// Required.
        4: text("parameterNotFoundAction", "ParameterNotFoundActionType").pointer(),
    }

    /// Selects requests.
    static MATCH_RESOURCES = "MatchResources".atomic() {
        /// Selects requests by the labels of their namespace.
        1: object("namespaceSelector", &LABEL_SELECTOR).or_empty(),
        /// Selects requests by the labels of the new or the old object.
        2: object("objectSelector", &LABEL_SELECTOR).or_empty(),
        /// Operations and resources to select. A request must match one rule, if there are any.
        3: objects("resourceRules", &NAMED_RULE),
        /// Operations and resources to skip, even if resourceRules selects them.
        4: objects("excludeResourceRules", &NAMED_RULE),
        /// Equivalent, the default, also selects requests for other versions of a resource. Exact
        /// does not.
        7: text("matchPolicy", "MatchPolicyType").one_of(&MATCH_POLICY).pointer().or("Equivalent"),
    }

    /// Selects requests by operation, resource and name.
    static NAMED_RULE = "NamedRuleWithOperations".atomic() {
        /// Names of the objects. Empty matches all.
        1: strings("resourceNames"),
        /// CREATE, UPDATE, DELETE, CONNECT, or * for all.
        1: texts("operations", "OperationType").one_of(&OPERATION).inside(2),
        /// API groups, or * for all. The core group is the empty string.
        1: strings("apiGroups").inside(2).inside(2),
        /// API versions, or * for all.
        2: strings("apiVersions").inside(2).inside(2),
        /// Resources such as pods or pods/exec. * matches all resources, and */* also matches
        /// their subresources.
        3: strings("resources").inside(2).inside(2),
        /// Cluster, Namespaced, or * for both. Defaults to *.
        4: text("scope", "ScopeType").inside(2).inside(2).pointer().or("*"),
    }

    /// A named expression. It is evaluated on first use.
    static VARIABLE = "Variable".atomic() {
        /// Name of the variable. Must be a CEL identifier.
        1: string("name").required(),
        /// CEL expression. It can use the variables that are listed before it.
        2: string("expression").required(),
    }
}
