//! `auth reconcile`: roles get the rules, and bindings the subjects, that manifests say and they
//! lack. Others that they have stay, unless they are to go.

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};
use skiff_client::{DeleteOptions, Target};
use skiff_proto::model::{PolicyRule, Role, RoleBinding};
use skiff_proto::policy_rules::missing;
use skiff_proto::resource::NAMESPACES;
use skiff_proto::value::items;
use skiff_proto::{Model, Status};

use crate::connect::{Session, explain, told};
use crate::manifest::{Parsed, text};
use crate::out::errln;
use crate::verbs::apply::{body, locate_named};
use crate::verbs::files::Files;
use crate::verbs::objects::outcome;
use crate::verbs::writing::{Writer, Writing};

const MANAGER: &str = "kubectl-auth";
/// An object on which this annotation is `false` is never changed.
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// How often an object is read and planned again when another client changes it meanwhile.
const MAX_ATTEMPTS: usize = 4;

#[derive(Debug, Args)]
pub struct Reconcile {
    #[command(flatten)]
    files: Files,
    /// Remove rules that are not in the manifests from roles
    #[arg(long)]
    remove_extra_permissions: bool,
    /// Remove subjects that are not in the manifests from bindings
    #[arg(long)]
    remove_extra_subjects: bool,
    #[command(flatten)]
    writing: Writing,
}

#[derive(Debug, PartialEq)]
enum Step {
    None,
    Create,
    Update,
    /// A binding's role is immutable.
    Recreate,
}

/// What to do to one object, and the lines that kubectl prints about it.
#[derive(Debug, PartialEq)]
struct Plan {
    step: Step,
    object: Value,
    messages: Vec<String>,
}

impl Reconcile {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let writer = self.writing.writer(MANAGER)?;
        let mut errors = Vec::new();
        for document in self.files.read("reconcile").await? {
            errors.extend(self.reconcile(session, &writer, document).await.err());
        }
        Ok(outcome(&errors))
    }

    async fn reconcile(
        &self,
        session: &Session,
        writer: &Writer,
        document: Parsed,
    ) -> anyhow::Result<()> {
        let document = document?;
        // A file may also hold the rest of an application.
        if !text(&document.object, &["apiVersion"]).starts_with("rbac.authorization.k8s.io/") {
            return Ok(());
        }
        let (info, target) = locate_named(session, &document, session.enforced())?;
        let mut attempt = 0;
        loop {
            attempt += 1;
            let existing: Option<Value> = match session.api.get(&target).await {
                Ok(found) => Some(found.parse()?),
                Err(status) if status.is_not_found() => None,
                Err(status) => return Err(explain(status)),
            };
            let Plan { step, object, messages } = self.plan(existing.as_ref(), &document.object)?;
            let uid = existing.as_ref().map_or("", |object| text(object, &["metadata", "uid"]));
            match execute(session, writer, &target, step, object, uid).await {
                Ok(object) => {
                    writer.report(info, &object, "reconciled")?;
                    messages.iter().for_each(|line| errln!("{line}"));
                    return Ok(());
                }
                Err(status) if matches!(status.code, 404 | 409) && attempt < MAX_ATTEMPTS => {}
                Err(status) => return Err(explain(status)),
            }
        }
    }

    fn plan(&self, existing: Option<&Value>, wanted: &Value) -> anyhow::Result<Plan> {
        let is_binding = text(wanted, &["kind"]).ends_with("Binding");
        // A field of the wrong type must not be taken for an empty one.
        let name = text(wanted, &["metadata", "name"]);
        let invalid = || format!("invalid {} {name:?}", text(wanted, &["kind"]));
        if is_binding {
            let binding = RoleBinding::from_value(wanted).with_context(invalid)?;
            anyhow::ensure!(!binding.role_ref.name.is_empty(), "{}: no roleRef", invalid());
        } else {
            Role::from_value(wanted).with_context(invalid)?;
        }
        let role =
            |binding| ["apiGroup", "kind", "name"].map(|key| text(binding, &["roleRef", key]));
        let (mut step, object, details) = match existing {
            None if is_binding => {
                let added = tell("missing subjects added", items(&wanted["subjects"]), subject);
                (Step::Create, wanted.clone(), added)
            }
            None => {
                (Step::Create, wanted.clone(), tell("missing rules added", &rules(wanted)?, rule))
            }
            // The subjects of the old role must not get the new one.
            Some(existing) if role(existing) != role(wanted) => {
                (Step::Recreate, wanted.clone(), Vec::new())
            }
            Some(existing) => {
                let mut object = existing.clone();
                add_metadata(&mut object, wanted);
                let details = if is_binding {
                    self.merge_subjects(&mut object, wanted)
                } else {
                    let details = self.merge_rules(&mut object, wanted)?;
                    self.merge_aggregation_rule(&mut object, wanted)?;
                    details
                };
                (if object == *existing { Step::None } else { Step::Update }, object, details)
            }
        };
        let operation = match step {
            Step::None => return Ok(Plan { step, object, messages: Vec::new() }),
            Step::Create => "create",
            Step::Update => "update",
            Step::Recreate => "recreate",
        };
        let mut headline = format!("\treconciliation required {operation}");
        if existing.is_some_and(|object| object["metadata"]["annotations"][AUTOUPDATE] == "false") {
            step = Step::None;
            headline.push_str(&format!(", but object opted out ({AUTOUPDATE}: false)"));
        }
        Ok(Plan { step, object, messages: [vec![headline], details].concat() })
    }

    /// Returns the lines that describe the change.
    fn merge_subjects(&self, binding: &mut Value, wanted: &Value) -> Vec<String> {
        let (present, required) = (items(&binding["subjects"]), items(&wanted["subjects"]));
        let added = subjects_not_in(present, required);
        let mut removed = subjects_not_in(required, present);
        removed.retain(|_| self.remove_extra_subjects);
        if !added.is_empty() || !removed.is_empty() {
            binding["subjects"] = match self.remove_extra_subjects {
                true => required.into(),
                false => [present, &added].concat().into(),
            };
        }
        let added = tell("missing subjects added", &added, subject);
        [added, tell("extra subjects removed", &removed, subject)].concat()
    }

    /// Returns the lines that describe the change.
    fn merge_rules(&self, role: &mut Value, wanted: &Value) -> anyhow::Result<Vec<String>> {
        let (present, required) = (rules(role)?, rules(wanted)?);
        let added = missing(&present, &required);
        // The rules of an aggregated role come from a controller, so none of them is extra.
        let is_aggregated =
            role["aggregationRule"].is_object() && wanted["aggregationRule"].is_object();
        let mut removed = missing(&required, &present);
        removed.retain(|_| self.remove_extra_permissions && !is_aggregated);
        if !added.is_empty() || !removed.is_empty() {
            role["rules"] = match self.remove_extra_permissions {
                true => json!(required),
                false => json!([present, added.clone()].concat()),
            };
        }
        let added = tell("missing rules added", &added, rule);
        Ok([added, tell("extra rules removed", &removed, rule)].concat())
    }

    fn merge_aggregation_rule(&self, role: &mut Value, wanted: &Value) -> anyhow::Result<()> {
        const KEY: &str = "aggregationRule";
        if wanted[KEY].is_null() {
            if let Some(fields) = role.as_object_mut() {
                fields.remove(KEY);
            }
            return Ok(());
        }
        let selectors = |role: &Value| {
            let rule = Role::from_value(role)?.aggregation_rule;
            anyhow::Ok(rule.map(|rule| rule.cluster_role_selectors).unwrap_or_default())
        };
        let (present, required) = (selectors(role)?, selectors(wanted)?);
        let added: Vec<_> = required.iter().filter(|one| !present.contains(one)).cloned().collect();
        let has_extra = present.iter().any(|one| !required.contains(one));
        if self.remove_extra_permissions && (has_extra || !added.is_empty()) {
            role[KEY] = wanted[KEY].clone();
        } else if !added.is_empty() {
            role[KEY] = json!({"clusterRoleSelectors": ([present, added].concat())});
        }
        Ok(())
    }
}

/// Adds missing labels and annotations. Existing values win: a label can decide whether a role is
/// aggregated into another.
fn add_metadata(object: &mut Value, wanted: &Value) {
    for field in ["labels", "annotations"] {
        for (key, value) in wanted["metadata"][field].as_object().into_iter().flatten() {
            if object["metadata"][field][key].is_null() {
                object["metadata"][field][key] = value.clone();
            }
        }
    }
}

/// Carries out a step. `uid` identifies the object that the plan is based on.
async fn execute(
    session: &Session,
    writer: &Writer,
    target: &Target,
    step: Step,
    object: Value,
    uid: &str,
) -> Result<Value, Status> {
    match step {
        Step::None => Ok(object),
        _ if writer.dry_run.is_client() => Ok(object),
        Step::Recreate if writer.dry_run.is_server() => Ok(object),
        Step::Create => {
            ensure_namespace(session, writer, target).await?;
            writer.create(session, target, object).await
        }
        Step::Update => {
            let updated = session.api.update(target, body(&object), &writer.options).await?;
            told(updated).parse().map_err(Status::internal)
        }
        Step::Recreate => {
            let options = DeleteOptions { uid: uid.to_owned(), ..DeleteOptions::default() };
            session.api.delete(target, &options).await?;
            writer.create(session, target, object).await
        }
    }
}

/// The administrator of a namespace may be allowed neither to get nor to create it.
async fn ensure_namespace(
    session: &Session,
    writer: &Writer,
    target: &Target,
) -> Result<(), Status> {
    let namespace = Target::one(&NAMESPACES, "", &target.namespace);
    if target.namespace.is_empty() || session.api.get(&namespace).await.is_ok() {
        return Ok(());
    }
    let object =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": target.namespace}});
    match writer.create(session, &namespace, object).await {
        Err(status) if !matches!(status.code, 403 | 409) => Err(status),
        _ => Ok(()),
    }
}

fn rules(role: &Value) -> anyhow::Result<Vec<PolicyRule>> {
    Ok(Role::from_value(role)?.rules)
}

/// The distinct `candidates` that are not among `known`. An empty field equals a missing one.
fn subjects_not_in(known: &[Value], candidates: &[Value]) -> Vec<Value> {
    let mut found: Vec<Value> = Vec::new();
    for candidate in candidates {
        let is_same = |other: &Value| {
            let keys = ["kind", "apiGroup", "name", "namespace"];
            keys.iter().all(|key| text(other, &[key]) == text(candidate, &[key]))
        };
        if !known.iter().chain(&found).any(is_same) {
            found.push(candidate.clone());
        }
    }
    found
}

fn tell<T>(what: &str, all: &[T], shown: fn(&T) -> String) -> Vec<String> {
    if all.is_empty() {
        return Vec::new();
    }
    let lines = all.iter().map(|one| format!("\t\t{}", shown(one)));
    std::iter::once(format!("\t{what}:")).chain(lines).collect()
}

/// As Go shows a struct.
fn rule(rule: &PolicyRule) -> String {
    let shown = [
        ("Verbs", &rule.verbs),
        ("APIGroups", &rule.api_groups),
        ("Resources", &rule.resources),
        ("ResourceNames", &rule.resource_names),
        ("NonResourceURLs", &rule.non_resource_urls),
    ]
    .map(|(name, list)| format!("{name}:[{}]", list.join(" ")));
    format!("{{{}}}", shown.join(" "))
}

fn subject(subject: &Value) -> String {
    let shown =
        [("Kind", "kind"), ("APIGroup", "apiGroup"), ("Name", "name"), ("Namespace", "namespace")]
            .map(|(name, key)| format!("{name}:{}", text(subject, &[key])));
    format!("{{{}}}", shown.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verb(removes: bool) -> Reconcile {
        Reconcile {
            files: Files::default(),
            remove_extra_permissions: removes,
            remove_extra_subjects: removes,
            writing: Writing::default(),
        }
    }

    fn role(verbs: &[&str]) -> Value {
        json!({"metadata": {"name": "r"}, "rules": [{"verbs": verbs, "apiGroups": [""], "resources": ["pods"]}]})
    }

    fn plan(removes: bool, existing: Option<&Value>, wanted: &Value) -> Plan {
        verb(removes).plan(existing, wanted).expect("a plan")
    }

    fn binding(role: &str, names: &[&str]) -> Value {
        let subjects: Vec<Value> =
            names.iter().map(|name| json!({"kind": "User", "name": name})).collect();
        json!({"kind": "RoleBinding", "metadata": {"name": "b"}, "roleRef": {"name": role},
               "subjects": subjects})
    }

    #[test]
    fn a_role_gets_what_it_lacks() {
        let before = role(&["get", "watch"]);
        let merged = plan(false, Some(&before), &role(&["get", "list"]));
        assert_eq!(merged.step, Step::Update);
        assert_eq!(merged.object["rules"][1]["verbs"], json!(["list"]));
        assert_eq!(
            merged.messages,
            [
                "\treconciliation required update",
                "\tmissing rules added:",
                "\t\t{Verbs:[list] APIGroups:[] Resources:[pods] ResourceNames:[] NonResourceURLs:[]}",
            ]
        );
        let replaced = plan(true, Some(&before), &role(&["get"]));
        assert_eq!((replaced.step, replaced.object), (Step::Update, role(&["get"])));
        assert_eq!(plan(false, Some(&before), &role(&["get"])).step, Step::None);
    }

    #[test]
    fn a_binding_gets_whom_it_lacks_and_keeps_its_role() {
        let before = binding("a", &["x"]);
        let merged = plan(false, Some(&before), &binding("a", &["y"]));
        assert_eq!((merged.step, merged.object), (Step::Update, binding("a", &["x", "y"])));
        assert_eq!(merged.messages[2], "\t\t{Kind:User APIGroup: Name:y Namespace:}");
        for removes in [false, true] {
            let replaced = plan(removes, Some(&before), &binding("b", &["y"]));
            assert_eq!((replaced.step, replaced.object), (Step::Recreate, binding("b", &["y"])));
        }
        assert_eq!(plan(false, None, &before).step, Step::Create);
    }
}
