//! The CEL variables that webhooks and admission policies have in common.

use skiff_cel::{CompileError, Env, Program, Type};

/// Declares `object`, `oldObject`, `request` and `namespaceObject`, but not `authorizer`.
pub fn admission_env() -> Env {
    Env::new()
        .variable("object", Type::Dyn)
        .variable("oldObject", Type::Dyn)
        .variable("request", request())
        .variable("namespaceObject", namespace())
}

/// Compiles a match condition of a webhook.
pub fn compile_webhook_condition(source: &str) -> Result<Program, CompileError> {
    admission_env().with_authorizer().compile(source, &[Type::Bool])
}

/// An object type with the string fields `strings` and the fields `others`.
fn object(name: &str, strings: &[&'static str], others: &[(&'static str, Type)]) -> Type {
    let strings = strings.iter().map(|field| (*field, Type::String));
    Type::object(&format!("kubernetes.{name}"), strings.chain(others.iter().cloned()))
}

fn request() -> Type {
    let kind = object("GroupVersionKind", &["group", "version", "kind"], &[]);
    let resource = object("GroupVersionResource", &["group", "version", "resource"], &[]);
    let strings = Type::list(Type::String);
    let user = [("extra", Type::map(strings.clone())), ("groups", strings)];
    object(
        "AdmissionRequest",
        &["name", "namespace", "operation", "subResource", "requestSubResource"],
        &[
            ("kind", kind.clone()),
            ("requestKind", kind),
            ("resource", resource.clone()),
            ("requestResource", resource),
            ("userInfo", object("UserInfo", &["username", "uid"], &user)),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

fn namespace() -> Type {
    let finalizers = ("finalizers", Type::list(Type::String));
    let metadata = object(
        "NamespaceMetadata",
        &["name", "generateName", "namespace", "UID", "resourceVersion"],
        &[
            ("labels", Type::map(Type::String)),
            ("annotations", Type::map(Type::String)),
            ("creationTimestamp", Type::Timestamp),
            ("deletionTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("generation", Type::Int),
            finalizers.clone(),
        ],
    );
    let condition = object(
        "NamespaceCondition",
        &["type", "status", "reason", "message"],
        &[("lastTransitionTime", Type::Timestamp)],
    );
    let status = object("NamespaceStatus", &["phase"], &[("conditions", Type::list(condition))]);
    let spec = object("NamespaceSpec", &[], &[finalizers]);
    object("Namespace", &[], &[("metadata", metadata), ("spec", spec), ("status", status)])
}
