//! `matchConditions`, and the `authorizer` variable of admission expressions.

use serde_json::Value;
use skiff_cel::{
    AccessRequest, Bindings, Budget, CompileError, EvalError, MATCH_CONDITIONS_BUDGET, Program,
    ResourceAttributes, ServiceAccount,
};
use skiff_proto::{FieldSelector, Selector};

use crate::admission::metrics::ErrorType;
use crate::admission::{AdmissionRequest, Cluster};
use crate::authn::User;
use crate::authn::impersonation::{account_groups, account_user};
use crate::authz::{self, Decision};

/// A stored expression may not compile, for example after a downgrade. It then fails when evaluated.
pub type Condition = Result<Program, CompileError>;

/// An expression that has no result.
#[derive(Debug, PartialEq)]
pub struct EvaluationError {
    pub kind: ErrorType,
    /// For the client.
    pub message: String,
}

/// True if all conditions hold. A false condition takes precedence over errors in the others. The
/// caller applies the `failurePolicy` to an error.
pub fn conditions_match(
    conditions: &[Condition],
    bindings: &mut Bindings<'_>,
) -> Result<bool, EvaluationError> {
    let mut budget = Budget::new(MATCH_CONDITIONS_BUDGET);
    let mut errors = Vec::new();
    for condition in conditions {
        let (kind, message) = match condition {
            Err(error) => (ErrorType::Compile, format!("compilation error: {error}")),
            Ok(program) => match program.eval(bindings, &mut budget) {
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(_) => continue,
                Err(error @ EvalError::OutOfBudget) => {
                    let message = error.to_string();
                    return Err(EvaluationError { kind: ErrorType::OutOfBudget, message });
                }
                Err(error) => (
                    ErrorType::Invalid,
                    format!("expression '{}' resulted in error: {error}", program.source()),
                ),
            },
        };
        let error = EvaluationError { kind, message };
        if !errors.contains(&error) {
            errors.push(error);
        }
    }
    if errors.len() <= 1 {
        return errors.pop().map_or(Ok(true), Err);
    }
    let messages: Vec<String> = errors.into_iter().map(|error| error.message).collect();
    Err(EvaluationError { kind: ErrorType::Invalid, message: format!("[{}]", messages.join(", ")) })
}

/// Answers the `authorizer` checks of expressions about one request.
pub struct RequestAuthorizer<'a> {
    pub cluster: &'a Cluster,
    pub request: &'a AdmissionRequest<'a>,
}

impl skiff_cel::Authorizer for RequestAuthorizer<'_> {
    fn authorize(
        &self,
        service_account: Option<&ServiceAccount>,
        request: &AccessRequest,
    ) -> skiff_cel::Decision {
        let account = service_account.map(|account| User {
            name: account_user(&account.namespace, &account.name),
            groups: account_groups(&account.namespace),
            ..User::default()
        });
        let user = account.as_ref().unwrap_or(self.request.user());
        match decide(self.cluster, user, request) {
            Ok(decision) => {
                let allowed = decision.allows();
                let (Decision::Allow(why) | Decision::Deny(why) | Decision::NoOpinion(why)) =
                    decision;
                skiff_cel::Decision { allowed, reason: why.to_string(), error: None }
            }
            Err(error) => skiff_cel::Decision { error: Some(error), ..Default::default() },
        }
    }

    fn request_resource(&self) -> ResourceAttributes {
        let resource = self.request.resource;
        ResourceAttributes {
            group: resource.group.to_string(),
            resource: resource.plural.to_string(),
            subresource: self.request.subresource.to_owned(),
            namespace: self.request.review_namespace().to_owned(),
            name: self.request.name.to_owned(),
            ..ResourceAttributes::default()
        }
    }
}

fn decide(cluster: &Cluster, user: &User, request: &AccessRequest) -> Result<Decision, String> {
    let (verb, of) = match request {
        AccessRequest::Path { verb, path } => {
            return Ok(cluster.authorize(user, &authz::Request::Path { verb, path }));
        }
        AccessRequest::Resource { verb, attributes } => (verb, attributes),
    };
    // No authorizer looks at labels, but a malformed selector is still an error.
    Selector::parse(&of.label_selector).map_err(|error| error.to_string())?;
    let fields = FieldSelector::parse(&of.field_selector).map_err(|error| error.to_string())?;
    let attributes = authz::Attributes {
        verb,
        group: &of.group,
        resource: &of.resource,
        subresource: &of.subresource,
        namespace: &of.namespace,
        name: &of.name,
        fields: &fields.terms,
    };
    Ok(cluster.authorize(user, &authz::Request::Resource(attributes)))
}
