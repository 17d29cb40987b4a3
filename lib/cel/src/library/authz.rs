//! Authorization checks: `authorizer.group('apps').resource('deployments').check('get')`.

use skiff_proto::names::{dns_label, subdomain};

use super::{Cost, Function, UNIT};
use crate::authorizer::{AccessRequest, Authorizer, Decision, ResourceAttributes, ServiceAccount};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::types::Type;
use crate::value::{Opaque, Value};

pub(crate) const VARIABLE: &str = "authorizer";
pub(crate) const REQUEST_RESOURCE: &str = "authorizer.requestResource";
pub(crate) const AUTHORIZER: Type = Type::Opaque(TYPES[Stage::Authorizer as usize]);
pub(crate) const RESOURCE_CHECK: Type = Type::Opaque(TYPES[Stage::ResourceCheck as usize]);

/// In the order of [`Stage`].
pub(super) const TYPES: [&str; 5] = [
    "kubernetes.authorization.Authorizer",
    "kubernetes.authorization.PathCheck",
    "kubernetes.authorization.GroupCheck",
    "kubernetes.authorization.ResourceCheck",
    "kubernetes.authorization.Decision",
];

/// This allows an expression two checks.
const CHECK: Cost = Cost::Fixed(350_000);

pub(super) const FUNCTIONS: &[Function] = &[
    ("Authorizer.serviceAccount(string, string) -> Authorizer", UNIT, service_account),
    ("Authorizer.path(string) -> PathCheck", UNIT, |cx, a| {
        require(&a[1], "path")?;
        set(cx, a, Stage::PathCheck, |step| &mut step.path)
    }),
    ("Authorizer.group(string) -> GroupCheck", UNIT, |cx, a| {
        set(cx, a, Stage::GroupCheck, |step| &mut step.resource.group)
    }),
    ("GroupCheck.resource(string) -> ResourceCheck", UNIT, |cx, a| {
        require(&a[1], "resource")?;
        set(cx, a, Stage::ResourceCheck, |step| &mut step.resource.resource)
    }),
    ("ResourceCheck.subresource(string) -> ResourceCheck", UNIT, |cx, a| {
        set(cx, a, Stage::ResourceCheck, |step| &mut step.resource.subresource)
    }),
    ("ResourceCheck.namespace(string) -> ResourceCheck", UNIT, |cx, a| {
        set(cx, a, Stage::ResourceCheck, |step| &mut step.resource.namespace)
    }),
    ("ResourceCheck.name(string) -> ResourceCheck", UNIT, |cx, a| {
        set(cx, a, Stage::ResourceCheck, |step| &mut step.resource.name)
    }),
    ("ResourceCheck.fieldSelector(string) -> ResourceCheck", UNIT, |cx, a| {
        set(cx, a, Stage::ResourceCheck, |step| &mut step.resource.field_selector)
    }),
    ("ResourceCheck.labelSelector(string) -> ResourceCheck", UNIT, |cx, a| {
        set(cx, a, Stage::ResourceCheck, |step| &mut step.resource.label_selector)
    }),
    ("T.check(string) -> Decision for PathCheck ResourceCheck", CHECK, check),
    ("Decision.allowed() -> bool", UNIT, |_, a| Ok(step(&a[0])?.decision.allowed.into())),
    ("Decision.reason() -> string", UNIT, |cx, a| cx.string(&step(&a[0])?.decision.reason)),
    ("Decision.errored() -> bool", UNIT, |_, a| Ok(step(&a[0])?.decision.error.is_some().into())),
    ("Decision.error() -> string", UNIT, |cx, a| {
        cx.string(step(&a[0])?.decision.error.as_deref().unwrap_or_default())
    }),
];

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Stage {
    #[default]
    Authorizer,
    PathCheck,
    GroupCheck,
    ResourceCheck,
    Decision,
}

/// A check, as far as the expression has built it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Step {
    stage: Stage,
    service_account: Option<ServiceAccount>,
    path: String,
    resource: ResourceAttributes,
    decision: Decision,
    /// The length of all strings that the expression has put in.
    bytes: usize,
}

impl Step {
    pub fn type_name(&self) -> &'static str {
        TYPES[self.stage as usize]
    }

    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.bytes
    }

    fn into_value(self) -> Value<'static> {
        Opaque::Authz(Box::new(self)).into()
    }
}

/// The value of `authorizer` or `authorizer.requestResource`.
pub(crate) fn variable(authorizer: &dyn Authorizer, name: &str) -> Option<Value<'static>> {
    let (stage, resource) = match name {
        VARIABLE => (Stage::Authorizer, ResourceAttributes::default()),
        REQUEST_RESOURCE => (Stage::ResourceCheck, authorizer.request_resource()),
        _ => return None,
    };
    Some(Step { stage, resource, ..Step::default() }.into_value())
}

fn step<'v>(value: &'v Value<'_>) -> Result<&'v Step> {
    if let Opaque::Authz(step) = value.as_opaque()? {
        Ok(step)
    } else {
        Err(EvalError::no_overload())
    }
}

fn require(text: &Value<'_>, name: &str) -> Result<()> {
    match text.as_str()?.trim() {
        "" => Err(EvalError::new(format!("{name} must not be empty"))),
        _ => Ok(()),
    }
}

/// The first argument at `stage`, with one field set to the second.
fn set(
    cx: &mut Context,
    args: &[Value<'_>],
    stage: Stage,
    field: fn(&mut Step) -> &mut String,
) -> Result<Value<'static>> {
    let previous = step(&args[0])?;
    let mut next = Step { stage, bytes: previous.bytes + args[1].size(), ..previous.clone() };
    cx.allocate(next.bytes())?;
    args[1].as_str()?.clone_into(field(&mut next));
    Ok(next.into_value())
}

fn service_account<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (namespace, name) = (args[1].as_str()?, args[2].as_str()?);
    if !subdomain(name).is_empty() {
        return Err(EvalError::new("Invalid service account name"));
    }
    if !dns_label(namespace).is_empty() {
        return Err(EvalError::new("Invalid service account namespace"));
    }
    let account = ServiceAccount { namespace: namespace.to_owned(), name: name.to_owned() };
    Ok(Step { service_account: Some(account), ..Step::default() }.into_value())
}

fn check<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (step, verb) = (step(&args[0])?, args[1].as_str()?.to_owned());
    let request = match step.stage {
        Stage::PathCheck => AccessRequest::Path { verb, path: step.path.clone() },
        _ => AccessRequest::Resource { verb, attributes: step.resource.clone() },
    };
    let authorizer = cx.authorizer.ok_or_else(EvalError::no_overload)?;
    let decision = authorizer.authorize(step.service_account.as_ref(), &request);
    Ok(Step { stage: Stage::Decision, decision, ..Step::default() }.into_value())
}
