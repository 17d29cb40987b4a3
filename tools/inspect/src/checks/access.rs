//! Service accounts, roles and bindings, and the webhooks and servers that extend the API.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_proto::Resource;
use skiff_proto::model::DeniedRequest;
use skiff_proto::phrases::apiserver::names_webhook;
use skiff_proto::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, SECRETS, SERVICE_ACCOUNTS,
};

use super::references::{is_similar, missing, stub};
use super::{Cause, Facts, Finding, conditions, service};
use crate::fields::{is_ready, items, name, namespace, text, uid};

/// After this time, a denial counts only for a pod that is not ready.
const DENIAL_SECONDS: u64 = 600;
const POD_SUBRESOURCES: [&str; 5] =
    ["pods/attach", "pods/eviction", "pods/exec", "pods/log", "pods/portforward"];
const ADMISSION: &str = "admissionregistration.k8s.io";

/// `pods` have the same service account.
pub fn denied_to(facts: Facts<'_>, pods: &[&Value]) -> Option<Finding> {
    let (here, account) =
        (namespace(pods.first()?), pods[0]["spec"]["serviceAccountName"].as_str()?);
    denied(facts, here, account, |request| {
        let is_recent = request.age_seconds < DENIAL_SECONDS;
        // Unrelated pods share the default account.
        (request.pod.is_empty() && account != "default" && is_recent)
            || pods.iter().any(|pod| uid(pod) == request.pod && (is_recent || !is_ready(pod)))
    })
}

fn denied(
    facts: Facts<'_>,
    here: &str,
    account: &str,
    counts: impl Fn(&DeniedRequest) -> bool,
) -> Option<Finding> {
    let describe = |request: &DeniedRequest| {
        let DeniedRequest { verb, group, resource, subresource, namespace, name, .. } = request;
        let what = format!("{} {name}", format!("{resource}/{subresource}").trim_end_matches('/'));
        let scope = if namespace.is_empty() {
            "at the cluster scope".to_owned()
        } else {
            format!("in the namespace {namespace}")
        };
        format!("It may not {verb} {} (API group {group:?}) {scope}.", what.trim_end())
    };
    let requests: Vec<&DeniedRequest> =
        facts.denials(here, account)?.iter().filter(|request| counts(request)).collect();
    let lines: BTreeSet<_> = requests.iter().copied().map(describe).collect();
    lines.first()?;
    let facts = facts.quiet();
    let bindings = facts.each(&ROLE_BINDINGS, here).chain(facts.each(&CLUSTER_ROLE_BINDINGS, ""));
    let hints = bindings.filter(|binding| !is_default(binding)).filter_map(|binding| {
        let is_meant = |subject: &&Value| {
            subject["name"] == account || is_similar(text(subject, &["name"]), account)
        };
        let subject = items(&binding["subjects"]).iter().find(is_meant)?;
        let [kind, there, who] = ["kind", "namespace", "name"].map(|field| text(subject, &[field]));
        let there = if there.is_empty() { namespace(binding) } else { there };
        let problem = role_problem(facts, binding)
            .map_or_else(String::new, |of| format!(" That role {}.", of.summary));
        let role = text(binding, &["roleRef", "name"]);
        Some(format!(
            "{} {} grants {role} to {kind} {there}/{who}.{problem}",
            text(binding, &["kind"]),
            name(binding)
        ))
    });
    let finding = Cause::Forbidden
        .at(&stub(&SERVICE_ACCOUNTS, "ServiceAccount", here, account), "is denied API requests");
    let scope = requests.iter().any(|request| request.namespace.is_empty()).then_some(
        " The cluster scope needs a ClusterRoleBinding. A RoleBinding covers one namespace, also for a ClusterRole.",
    );
    Some(finding.evidence(lines).evidence(hints).fix(format!(
        "Bind a role that allows them to this account, or correct the pod's serviceAccountName.{}",
        scope.unwrap_or_default()
    )))
}

pub fn explain_account(facts: Facts<'_>, account: &Value) -> Option<Finding> {
    let here = namespace(account);
    denied(facts, here, name(account), |request| request.age_seconds < DENIAL_SECONDS)
        .or_else(|| {
            let secrets = items(&account["imagePullSecrets"]).iter();
            let absent = secrets.filter_map(|secret| {
                missing(facts, &SECRETS, "Secret", here, text(secret, &["name"]))
            });
            Cause::Dependency.at(account, "lacks an image pull Secret").caused_by(absent)
        })
        .or_else(|| {
            let bindings =
                facts.each(&ROLE_BINDINGS, here).chain(facts.each(&CLUSTER_ROLE_BINDINGS, ""));
            let own = bindings.filter(|binding| {
                !is_default(binding)
                    && items(&binding["subjects"]).iter().any(|subject| {
                        subject["kind"] == "ServiceAccount"
                            && subject["name"] == name(account)
                            && subject["namespace"].as_str().unwrap_or(namespace(binding)) == here
                    })
            });
            facts.checked("its roles");
            let causes = own.filter_map(|binding| role_problem(facts, binding));
            Cause::Dependency.at(account, "is bound to a role that does not work").caused_by(causes)
        })
}

/// The default roles and bindings also name what is not installed.
fn is_default(object: &Value) -> bool {
    object["metadata"]["labels"]["kubernetes.io/bootstrapping"].is_string()
        || name(object).starts_with("system:")
}

fn role_problem(facts: Facts<'_>, binding: &Value) -> Option<Finding> {
    let [kind, wanted] = ["kind", "name"].map(|field| text(binding, &["roleRef", field]));
    let (resource, here) =
        if kind == "Role" { (ROLES, namespace(binding)) } else { (CLUSTER_ROLES, "") };
    missing(facts, &resource, kind, here, wanted)
        .or_else(|| explain_role(facts, facts.find(&resource, here, wanted)?))
}

pub fn explain_binding(facts: Facts<'_>, binding: &Value) -> Option<Finding> {
    if is_default(binding) {
        return None;
    }
    facts.checked("the role and the service accounts");
    let accounts =
        items(&binding["subjects"]).iter().filter(|subject| subject["kind"] == "ServiceAccount");
    let absent = accounts.filter_map(|subject| {
        let there = subject["namespace"].as_str().unwrap_or(namespace(binding));
        missing(facts, &SERVICE_ACCOUNTS, "ServiceAccount", there, text(subject, &["name"]))
    });
    Cause::Dependency
        .at(binding, "does not grant what it names")
        .caused_by(absent.chain(role_problem(facts, binding)))
}

/// Finds a built-in resource that is only named in the singular, or in the wrong API group.
pub fn explain_role(facts: Facts<'_>, role: &Value) -> Option<Finding> {
    let rules = if is_default(role) {
        return None;
    } else {
        items(&role["rules"])
    };
    facts.checked("resource names");
    let has = |list: &Value, word: &str| items(list).iter().any(|item| item == word || item == "*");
    // A group with a dot may belong to a CRD, with any resources.
    let plain = rules.iter().filter(|rule| {
        items(&rule["apiGroups"]).iter().all(|group| !text(group, &[]).contains(['.', '*']))
    });
    plain.flat_map(|rule| items(&rule["resources"])).filter_map(Value::as_str).find_map(|word| {
        if let Some(meant) =
            POD_SUBRESOURCES.into_iter().find(|meant| word.contains('/') && is_similar(meant, word))
            && !POD_SUBRESOURCES.contains(&word)
            && !rules.iter().any(|rule| has(&rule["resources"], meant))
        {
            let finding = Cause::InvalidSetting
                .at(role, format!("has a rule for {word} that matches no resource"));
            return Some(finding.fix(format!("Name the resource {meant}.")));
        }
        let is_meant = |kind: &&&skiff_kinds::Kind| {
            [&*kind.resource.plural, kind.singular]
                .iter()
                .any(|name| name.eq_ignore_ascii_case(word))
        };
        let mut meant = skiff_kinds::kinds().iter().filter(is_meant).map(|kind| &kind.resource);
        let Resource { group, plural, .. } = meant.clone().next()?;
        let is_granted = meant.any(|of| {
            rules.iter().any(|rule| {
                has(&rule["apiGroups"], &of.group) && has(&rule["resources"], &of.plural)
            })
        });
        (!is_granted).then(|| {
            let finding = Cause::InvalidSetting
                .at(role, format!("has a rule for {word} that matches no resource"));
            finding.fix(format!("Name the resource {plural} in the API group {group:?}."))
        })
    })
}

/// A webhook configuration, an admission policy or its binding, an APIService or a CRD.
pub fn explain_extension(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    let spec = &object["spec"];
    facts.checked("references");
    if let Some(policy) = spec["policyName"].as_str() {
        let kind = text(object, &["kind"]).trim_end_matches("Binding");
        let info = facts
            .kinds()?
            .iter()
            .find(|info| info.resource.group == ADMISSION && info.kind == kind)?;
        return Cause::Dependency.at(object, "has no effect").caused_by(missing(
            facts,
            &info.resource,
            kind,
            "",
            policy,
        ));
    }
    if let warnings @ [_, ..] = items(&object["status"]["typeChecking"]["expressionWarnings"]) {
        let finding = Cause::InvalidSetting.at(object, "has an expression with a type error");
        return Some(
            finding
                .evidence(warnings.iter().map(|one| text(one, &["warning"])))
                .fix("Correct the expression."),
        );
    }
    let hooks = items(&object["webhooks"]).iter().chain([&spec["conversion"]["webhook"]]);
    let causes = hooks.map(|hook| &hook["clientConfig"]).chain([spec]).filter_map(|client| {
        if client["url"].is_string() {
            return facts
                .unchecked(format!("{}: its webhook is outside the cluster", name(object)));
        }
        let to = client.get("service").filter(|to| to.is_object())?;
        service::backend(facts.deeper(), text(to, &["namespace"]), text(to, &["name"]), &to["port"])
    });
    let kind = text(object, &["kind"]).to_lowercase();
    // Deleting a CRD would delete its objects.
    let causes = causes.map(|cause| match cause.cause {
        Cause::Missing if kind != "customresourcedefinition" => {
            let delete = skiff_command::client("", "delete").arg(&kind).arg(name(object));
            let fix = format!("{} If its server was uninstalled, run `{delete}`.", cause.fix);
            cause.fix(fix)
        }
        _ => cause,
    });
    Cause::Dependency
        .at(object, "calls a Service that cannot respond")
        .caused_by(causes)
        .or_else(|| conditions::explain(facts, object))
}

/// The problem of the webhook that an API error names.
pub fn failed_webhook(facts: Facts<'_>, message: &str) -> Option<Finding> {
    let lists = ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"]
        .into_iter()
        .filter(|_| facts.depth == 0);
    let mut all =
        lists.flat_map(|plural| facts.quiet().each(&Resource::new(ADMISSION, "v1", plural), ""));
    let named = all.find(|one| {
        items(&one["webhooks"]).iter().any(|hook| names_webhook(message, text(hook, &["name"])))
    })?;
    explain_extension(facts, named)
}
