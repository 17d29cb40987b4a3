//! Evaluates ValidatingAdmissionPolicies, and takes their bindings' actions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use serde_json::{Value, json};
use skiff_cel::{Bindings, Budget, RUNTIME_BUDGET};
use skiff_kinds::builtin::admissionregistration::policy::compiler::Compiler;
use skiff_kinds::builtin::admissionregistration::policy::{
    VALIDATING_BINDINGS, VALIDATING_POLICIES,
};
use skiff_kinds::validation::{list, text};
use skiff_proto::Status;
use skiff_proto::status::{Cause, reason};

use super::inputs::{Expression, ExpressionError, Inputs, evaluate, namespace_object};
use super::source::{Binding, Invocation, Policy, Rules, Source};
use crate::admission::matcher::EvaluationError;
use crate::admission::metrics::ErrorType;
use crate::admission::{AdmissionRequest, Cluster, Phase, Plugin, metrics};

const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// A longer result of a `messageExpression` is not used.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;
const MAX_ANNOTATION_BYTES: usize = 10 * 1024;
/// Each binding and param can add a value to an annotation.
const MAX_ANNOTATION_VALUES: usize = 64;

/// The reason and the HTTP code of a rejection.
type Reason = (&'static str, u16);

struct Validation {
    expression: Expression,
    message_expression: Option<Expression>,
    message: String,
    reason: Reason,
}

struct Validations {
    validations: Vec<Validation>,
    /// By key.
    annotations: Vec<(String, Expression)>,
}

impl Rules for Validations {
    fn compile(spec: &Value, compiler: &Compiler) -> Self {
        let validation = |rule: &Value| {
            let (source, message) = (text(rule, "expression"), text(rule, "messageExpression"));
            Validation {
                expression: compiler.validation(source),
                message_expression: (!message.is_empty()).then(|| compiler.message(message)),
                message: match text(rule, "message").trim() {
                    "" => format!("failed expression: {}", source.trim()),
                    message => message.to_owned(),
                },
                reason: match text(rule, "reason") {
                    "Forbidden" => reason::FORBIDDEN,
                    "RequestEntityTooLarge" => reason::REQUEST_ENTITY_TOO_LARGE,
                    _ => reason::INVALID,
                },
            }
        };
        let annotation = |item: &Value| {
            (text(item, "key").to_owned(), compiler.audit_annotation(text(item, "valueExpression")))
        };
        Self {
            validations: list(spec, "validations").iter().map(validation).collect(),
            annotations: list(spec, "auditAnnotations").iter().map(annotation).collect(),
        }
    }
}

/// What one evaluation of a policy found.
#[derive(Debug, PartialEq)]
enum Finding<'p> {
    /// The validation with this index is false.
    Violation(usize, String, Reason),
    /// It counts as a violation, unless the `failurePolicy` is `Ignore`.
    Error(usize, EvaluationError),
    /// The key and the value of an audit annotation.
    Annotation(&'p str, String),
    AnnotationError(EvaluationError),
}

impl Validations {
    fn evaluate(&self, bindings: &mut Bindings<'_>) -> Vec<Finding<'_>> {
        let out_of_budget = || vec![Finding::Error(0, ExpressionError::OutOfBudget.into())];
        let mut findings = Vec::new();
        let mut budget = Budget::new(RUNTIME_BUDGET);
        for (index, rule) in self.validations.iter().enumerate() {
            findings.push(match evaluate(&rule.expression, bindings, &mut budget) {
                Ok(Value::Bool(true)) => continue,
                Ok(_) => {
                    Finding::Violation(index, rule.message(bindings, &mut budget), rule.reason)
                }
                Err(ExpressionError::OutOfBudget) => return out_of_budget(),
                Err(error) => Finding::Error(index, error.into()),
            });
        }
        let mut budget = Budget::new(RUNTIME_BUDGET);
        for (key, expression) in &self.annotations {
            findings.push(match evaluate(expression, bindings, &mut budget) {
                Ok(Value::String(value)) if !value.trim().is_empty() => {
                    Finding::Annotation(key, truncated(value.trim()).to_owned())
                }
                Ok(_) => continue,
                Err(ExpressionError::OutOfBudget) => return out_of_budget(),
                Err(error) => Finding::AnnotationError(error.into()),
            });
        }
        findings
    }
}

impl Validation {
    /// The result of `messageExpression` if that is one short line, or else the fixed message.
    fn message(&self, bindings: &mut Bindings<'_>, budget: &mut Budget) -> String {
        let computed = self.message_expression.as_ref().map(|e| evaluate(e, bindings, budget));
        let computed = computed.and_then(Result::ok).unwrap_or_default();
        match computed.as_str().unwrap_or("").trim() {
            line if (1..=MAX_MESSAGE_BYTES).contains(&line.len()) && !line.contains('\n') => {
                line.to_owned()
            }
            _ => self.message.clone(),
        }
    }
}

fn truncated(value: &str) -> &str {
    let end = (0..=value.len().min(MAX_ANNOTATION_BYTES)).rfind(|at| value.is_char_boundary(*at));
    &value[..end.unwrap_or(0)]
}

/// The combined result of all policies for one request.
struct Report<'a> {
    request: &'a AdmissionRequest<'a>,
    /// Only the first rejection is reported.
    denial: Option<Status>,
    annotations: BTreeMap<String, Vec<String>>,
}

impl Finding<'_> {
    fn observe(&self, policy: &Policy<Validations>, binding: &Binding, took: Duration) {
        let count =
            |action: &str, why| metrics::check(action, why, &policy.name, &binding.name, took);
        let for_actions = |why| binding.actions.iter().for_each(|a| count(&a.to_lowercase(), why));
        match self {
            Self::Violation(..) => for_actions(ErrorType::Invalid),
            Self::Error(_, why) if policy.ignores_failures => count("allow", why.kind),
            Self::Error(_, why) => for_actions(why.kind),
            Self::AnnotationError(why) if !policy.ignores_failures => count("deny", why.kind),
            Self::Annotation(..) | Self::AnnotationError(_) => {}
        }
    }
}

impl Report<'_> {
    fn add(&mut self, policy: &Policy<Validations>, binding: &Binding, finding: Finding<'_>) {
        match finding {
            Finding::Violation(index, message, reason) => {
                self.act(&policy.name, binding, index, &message, reason);
            }
            Finding::Error(..) if policy.ignores_failures => {}
            Finding::Error(index, error) => {
                self.act(&policy.name, binding, index, &error.message, reason::INVALID);
            }
            Finding::AnnotationError(error) => self.fail(policy, Some(binding), &error.message),
            Finding::Annotation(key, value) => {
                let values = self.annotations.entry(format!("{}/{key}", policy.name)).or_default();
                if values.len() < MAX_ANNOTATION_VALUES && !values.contains(&value) {
                    values.push(value);
                }
            }
        }
    }

    /// Takes the binding's actions for a failed validation.
    fn act(&mut self, policy: &str, binding: &Binding, index: usize, message: &str, why: Reason) {
        let (context, name) = (self.request.context, &binding.name);
        for action in &binding.actions {
            match action.as_str() {
                "Warn" => context.warn(format!(
                    "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{name}': {message}"
                )),
                "Audit" => context.annotate(FAILURE_ANNOTATION, || {
                    let failure = json!({"message": message, "policy": policy, "binding": name,
                        "expressionIndex": index, "validationActions": binding.actions});
                    json!([failure]).to_string()
                }),
                _ => self.deny(policy, Some(binding), message, why),
            }
        }
    }

    /// Applies the `failurePolicy` to an error that the binding's actions do not cover.
    fn fail(&mut self, policy: &Policy<Validations>, binding: Option<&Binding>, message: &str) {
        if !policy.ignores_failures {
            self.deny(&policy.name, binding, message, reason::INVALID);
        }
    }

    fn deny(&mut self, policy: &str, binding: Option<&Binding>, message: &str, why: Reason) {
        self.denial.get_or_insert_with(|| {
            let binding = binding.map(|binding| format!(" with binding '{}'", binding.name));
            let binding = binding.unwrap_or_default();
            let message =
                format!("ValidatingAdmissionPolicy '{policy}'{binding} denied request: {message}");
            let mut status = self.request.forbidden(&message);
            (status.reason, status.code) = (why.0.to_owned(), why.1);
            let causes = &mut status.details.get_or_insert_default().causes;
            causes.push(Cause { message, ..Cause::default() });
            status
        });
    }

    fn finish(self) -> Result<(), Status> {
        for (key, values) in &self.annotations {
            self.request.context.annotate(key, || values.join(", "));
        }
        self.denial.map_or(Ok(()), Err)
    }
}

pub struct ValidatingPolicies(Source<Validations>);

impl ValidatingPolicies {
    pub fn new(cluster: &Cluster) -> Self {
        Self(Source::new(cluster, &VALIDATING_POLICIES, &VALIDATING_BINDINGS))
    }
}

#[async_trait]
impl Plugin for ValidatingPolicies {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Validate && self.0.may_apply(request)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let invocations = self.0.invocations(request, object).await?;
        if invocations.is_empty() {
            return Ok(());
        }
        let cluster = &self.0.cluster;
        let namespace = namespace_object(cluster, request).await?;
        let mut report = Report { request, denial: None, annotations: BTreeMap::new() };
        for Invocation { policy, binding, found, params } in invocations {
            let params = match params {
                Ok(params) => params,
                Err(error) => {
                    let binding = error.is_of_binding().then_some(&*binding);
                    report.fail(&policy, binding, &error.to_string());
                    continue;
                }
            };
            let mut inputs = match Inputs::new(cluster, request, &found, object, &namespace).await {
                Ok(inputs) => inputs,
                Err(message) => {
                    report.fail(&policy, Some(&binding), &message);
                    continue;
                }
            };
            for param in params {
                inputs.set_params(param.as_deref())?;
                let started = Instant::now();
                let findings = match inputs.meet(&policy.name, &policy.conditions) {
                    Ok(true) => policy.rules.evaluate(&mut inputs.bindings()),
                    Ok(false) => Vec::new(),
                    Err(error) => vec![Finding::Error(0, error)],
                };
                findings
                    .iter()
                    .for_each(|found| found.observe(&policy, &binding, started.elapsed()));
                findings.into_iter().for_each(|finding| report.add(&policy, &binding, finding));
                // Each evaluation has a budget, but their number has no limit.
                tokio::task::yield_now().await;
            }
        }
        report.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_annotations_are_trimmed_truncated_or_left_out() {
        let annotation = |key: &str, source: &str| json!({"key": key, "valueExpression": source});
        let spec = json!({"auditAnnotations": [annotation("short", "' a '"),
            annotation("blank", "' '"), annotation("null", "null"),
            annotation("long", "'a' + string(object)")]});
        let rules = Validations::compile(&spec, &Compiler::new(&spec));
        let object = json!("é".repeat(MAX_ANNOTATION_BYTES));
        let long = format!("a{}", "é".repeat(MAX_ANNOTATION_BYTES / 2 - 1));
        assert_eq!(
            rules.evaluate(&mut Bindings::new().bind("object", &object)),
            [Finding::Annotation("short", "a".into()), Finding::Annotation("long", long)]
        );
    }

    #[test]
    fn a_stored_expression_that_does_not_compile_is_an_error() {
        let spec = json!({"validations": [{"expression": "true"}, {"expression": "unknown()"}]});
        let rules = Validations::compile(&spec, &Compiler::new(&spec));
        let findings = rules.evaluate(&mut Bindings::new());
        let [Finding::Error(1, EvaluationError { kind: ErrorType::Compile, message })] =
            &findings[..]
        else {
            panic!("{findings:?}")
        };
        assert!(message.starts_with("compilation error: compilation failed"), "{message}");
    }
}
