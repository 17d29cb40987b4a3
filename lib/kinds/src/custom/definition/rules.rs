//! The rules of a definition, in upstream's words. Paths are those of the version that the
//! fault stands in, also where upstream says `spec.validation` because all versions are alike.

use serde_json::{Value, json};

use super::{default_rules, schema_rules, structural};
use crate::FieldError;
use crate::builtin::shared::names::{dns_1035_label, subdomain};
use crate::custom::build;
use crate::custom::errors::Errors;
use crate::path::Path;
use crate::validation::{flag, list, text};

mod conversion;
mod version;

/// Names of versions in one definition.
const MAX_VERSIONS: usize = 100;

/// The rules of a new definition, beside those of its metadata.
pub fn validate_new(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &object["spec"];
    let name = text(&object["metadata"], "name");
    let expected = format!("{}.{}", text(&spec["names"], "plural"), text(spec, "group"));
    if name != expected {
        let why = "must be spec.names.plural+\".\"+spec.group";
        errors.invalid_text("metadata.name", name, why);
    }
    errors.extend(validate_spec(object, None));
    status(&mut errors, object);
    approval(&mut errors, object, None);
    errors.into_vec()
}

pub fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    errors.extend(validate_spec(new, Some(old)));
    let (spec, before) = (&new["spec"], &old["spec"]);
    let mut immutable = |path: &str, new: &Value, old: &Value| {
        if new != old {
            errors.invalid(path, new, "field is immutable");
        }
    };
    if is_established(old) {
        immutable("spec.scope", &spec["scope"], &before["scope"]);
        immutable("spec.names.kind", &spec["names"]["kind"], &before["names"]["kind"]);
    }
    // Both are part of the name.
    immutable("spec.group", &spec["group"], &before["group"]);
    immutable("spec.names.plural", &spec["names"]["plural"], &before["names"]["plural"]);
    status(&mut errors, new);
    approval(&mut errors, new, Some(old));
    errors.into_vec()
}

pub fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::ROOT.field("status");
    names(&mut errors, &new["status"]["acceptedNames"], &path.field("acceptedNames"));
    errors.into_vec()
}

pub(super) fn is_established(object: &Value) -> bool {
    let conditions = list(&object["status"], "conditions");
    conditions.iter().any(|c| text(c, "type") == "Established" && text(c, "status") == "True")
}

/// The rules of the spec alone; `old` is what it was, if this is an update.
pub(super) fn validate_spec(object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &object["spec"];
    let path = Path::ROOT.field("spec");
    group(&mut errors, text(spec, "group"), &path);
    match text(spec, "scope") {
        "" => errors.required(path.field("scope"), ""),
        "Cluster" | "Namespaced" => {}
        other => {
            let scopes = ["Cluster", "Namespaced"];
            errors.not_supported(path.field("scope"), &other.into(), &scopes);
        }
    }
    versions(&mut errors, spec, old.map(|old| &old["spec"]), &path);
    let names_path = path.field("names");
    for key in ["plural", "singular", "kind", "listKind"] {
        if text(&spec["names"], key).is_empty() {
            errors.required(names_path.field(key), "");
        }
    }
    names(&mut errors, &spec["names"], &names_path);
    if let Some(conversion) = spec.get("conversion") {
        conversion::validate(&mut errors, conversion, &path.field("conversion"));
    }
    if flag(spec, "preserveUnknownFields") {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(path.field("preserveUnknownFields"), &true.into(), why);
    }
    errors.into_vec()
}

fn group(errors: &mut Errors, group: &str, path: &Path<'_>) {
    let path = path.field("group");
    let faults = subdomain(group);
    if group.is_empty() {
        errors.required(path, "");
    } else if !faults.is_empty() {
        errors.invalid_text(path, group, &faults.join(","));
    } else if !group.contains('.') {
        errors.invalid_text(path, group, "should be a domain with at least one dot");
    }
}

fn versions(errors: &mut Errors, spec: &Value, old: Option<&Value>, path: &Path<'_>) {
    let versions = list(spec, "versions");
    let (first_path, path) = (path.field("version"), path.field("versions"));
    if versions.len() > MAX_VERSIONS {
        return errors.too_many(path, versions.len(), MAX_VERSIONS as i64);
    }
    let old = old.map_or(&[][..], |old| list(old, "versions"));
    for (at, version) in versions.iter().enumerate() {
        let path = path.index(at);
        let name = text(version, "name");
        let faults = dns_1035_label(name);
        if !faults.is_empty() {
            errors.invalid_text(path.field("name"), name, &faults.join(","));
        }
        let before = old.iter().find(|old| text(old, "name") == name);
        version::validate(errors, version, before, &path);
    }
    // Without their schemas, which would fill the message.
    let brief = |v: &Value| json!({"name": v["name"], "storage": flag(v, "storage")});
    let shown: Value = versions.iter().map(brief).collect();
    let names: Vec<&str> = versions.iter().map(|version| text(version, "name")).collect();
    let repeated = |(at, name): (usize, &&str)| names[..at].contains(name);
    if names.iter().enumerate().any(repeated) {
        errors.invalid(path, &shown, "must contain unique version names");
    }
    if versions.iter().filter(|version| flag(version, "storage")).count() != 1 {
        let why = "must have exactly one version marked as storage version";
        errors.invalid(path, &shown, why);
    }
    // Upstream still has the first name in the field `version` of `v1beta1`, and checks it there too.
    if let Some(name) = names.first().filter(|name| !name.is_empty()) {
        let faults = dns_1035_label(name);
        if !faults.is_empty() {
            errors.invalid_text(first_path, name, &faults.join(","));
        }
    }
}

/// Of a name that must be there, its absence is told elsewhere.
fn names(errors: &mut Errors, names: &Value, path: &Path<'_>) {
    let mixed = "may have mixed case, but should otherwise match: ";
    for (key, lead) in [("plural", ""), ("singular", ""), ("kind", mixed), ("listKind", mixed)] {
        let name = text(names, key);
        let checked = if lead.is_empty() { name.to_owned() } else { name.to_lowercase() };
        let faults = dns_1035_label(&checked);
        if !name.is_empty() && !faults.is_empty() {
            errors.invalid_text(path.field(key), name, &format!("{lead}{}", faults.join(",")));
        }
    }
    let kind = text(names, "kind");
    if !kind.is_empty() && kind == text(names, "listKind") {
        errors.invalid_text(path.field("listKind"), kind, "kind and listKind may not be the same");
    }
    for key in ["shortNames", "categories"] {
        let path = path.field(key);
        for (at, name) in list(names, key).iter().enumerate() {
            let name = name.as_str().unwrap_or("");
            let faults = dns_1035_label(name);
            if !faults.is_empty() {
                errors.invalid_text(path.index(at), name, &faults.join(","));
            }
        }
    }
}

fn status(errors: &mut Errors, object: &Value) {
    let path = Path::ROOT.field("status");
    let status = &object["status"];
    names(errors, &status["acceptedNames"], &path.field("acceptedNames"));
    let stored_path = path.field("storedVersions");
    let stored = list(status, "storedVersions");
    let shown = Value::Array(stored.to_vec());
    if stored.is_empty() {
        return errors.invalid(stored_path, &shown, "must have at least one stored version");
    }
    let versions = list(&object["spec"], "versions");
    // A stored version counts for one version of its name, and not for a second.
    let mut unclaimed: Vec<&Value> = stored.iter().collect();
    for version in versions {
        let before = unclaimed.len();
        unclaimed.retain(|name| **name != version["name"]);
        if flag(version, "storage") && unclaimed.len() == before {
            let why = format!("must have the storage version {}", text(version, "name"));
            errors.invalid(stored_path, &shown, &why);
        }
    }
    for (at, name) in stored.iter().enumerate() {
        if !versions.iter().any(|version| version["name"] == *name) {
            let name = name.as_str().unwrap_or("");
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            errors.invalid_text(stored_path.index(at), name, &why);
        }
    }
}

const APPROVED: &str = "api-approved.kubernetes.io";
const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

#[derive(PartialEq, Eq, Clone, Copy)]
enum Approval {
    Missing,
    Invalid,
    Given,
}

fn approval_of(object: &Value) -> Approval {
    match text(&object["metadata"]["annotations"], APPROVED) {
        "" => Approval::Missing,
        annotation if annotation.starts_with("unapproved") => Approval::Given,
        url => match url.split_once("://") {
            Some((scheme, rest))
                if !scheme.is_empty() && !rest.is_empty() && !rest.starts_with('/') =>
            {
                Approval::Given
            }
            _ => Approval::Invalid,
        },
    }
}

/// Groups of the Kubernetes community need its approval. An unchanged lack is let pass.
fn approval(errors: &mut Errors, object: &Value, old: Option<&Value>) {
    let group = text(&object["spec"], "group");
    let protected = ["k8s.io", "kubernetes.io"].iter().any(|domain| {
        group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    });
    let found = approval_of(object);
    if !protected || old.is_some_and(|old| approval_of(old) == found) {
        return;
    }
    let path = format!("metadata.annotations[{APPROVED}]");
    let lead = format!("protected groups must have approval annotation {APPROVED:?}");
    match found {
        Approval::Given => {}
        Approval::Missing => errors.required(path, &format!("{lead}, {SEE}")),
        Approval::Invalid => {
            let annotation = text(&object["metadata"]["annotations"], APPROVED);
            let why =
                format!("{lead} with either a URL or a reason starting with \"unapproved\", {SEE}");
            errors.invalid_text(path, annotation, &why);
        }
    }
}
