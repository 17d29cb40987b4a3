//! Decides whether a request is for a webhook, a policy or a policy binding. This module is pure.
//! `admission::matching` adds the lookups and conversions.

mod conditions;
mod variable;

use serde::Deserialize;
use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_kinds::builtin::admissionregistration::GROUP;
use skiff_kinds::validation::{list, map, text};
use skiff_proto::resource::NAMESPACES;
use skiff_proto::{LabelSelector, Labels, Resource, Selector};

pub use conditions::{Condition, EvaluationError, RequestAuthorizer, conditions_match};
pub use variable::request_variable;

use super::{AdmissionRequest, ObjectKind, Operation};

/// A `RuleWithOperations`, or a policy's `NamedRuleWithOperations`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    operations: Vec<String>,
    api_groups: Vec<String>,
    api_versions: Vec<String>,
    resources: Vec<String>,
    resource_names: Vec<String>,
    scope: String,
}

fn allows(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

impl Rule {
    /// Checks everything but the group and the version.
    fn matches_request(&self, request: &AdmissionRequest<'_>) -> bool {
        let is_resource = |entry: &String| {
            let (resource, subresource) = entry.split_once('/').unwrap_or((entry, ""));
            allows(resource, &request.resource.plural) && allows(subresource, request.subresource)
        };
        let is_in_scope = match self.scope.as_str() {
            "Cluster" => request.namespace.is_empty(),
            "Namespaced" => !request.namespace.is_empty(),
            _ => true,
        };
        let names = &self.resource_names;
        is_in_scope
            && self.resources.iter().any(is_resource)
            && self.operations.iter().any(|operation| allows(operation, request.operation.as_str()))
            && (names.is_empty() || names.iter().any(|name| name == request.name))
    }

    fn matches_version(&self, resource: &Resource) -> bool {
        self.api_groups.iter().any(|group| allows(group, &resource.group))
            && self.api_versions.iter().any(|version| allows(version, &resource.version))
    }
}

/// How a request matches.
#[derive(Debug, Clone, Default)]
pub struct Match {
    /// The other version of the resource that a rule names, if none names the requested version.
    pub equivalent: Option<KindRef>,
}

impl Match {
    /// The kind that the objects must be converted to. A Scale is the same in all versions.
    pub fn converts_to(&self, request: &AdmissionRequest<'_>) -> Option<&KindRef> {
        self.equivalent.as_ref().filter(|_| matches!(request.kind, ObjectKind::Resource(_)))
    }

    /// The kind of the objects after that conversion.
    pub fn kind<'a>(&'a self, request: &AdmissionRequest<'a>) -> ObjectKind<'a> {
        self.converts_to(request).map_or(request.kind, ObjectKind::Resource)
    }
}

/// The rules and selectors of a webhook, or the `MatchResources` of a policy or a binding.
#[derive(Debug)]
pub struct Matcher {
    /// `None` matches every request.
    rules: Option<Vec<Rule>>,
    excluded: Vec<Rule>,
    is_exact: bool,
    namespace_selector: Selector,
    object_selector: Selector,
}

impl Matcher {
    /// A webhook without rules matches nothing.
    pub fn of_webhook(webhook: &Value) -> Self {
        Self::new(webhook, Some(rules(webhook, "rules")))
    }

    /// `MatchResources` without `resourceRules`, or null, match everything that is not excluded.
    pub fn of_match_resources(resources: &Value) -> Self {
        Self::new(resources, Some(rules(resources, "resourceRules")).filter(|r| !r.is_empty()))
    }

    fn new(spec: &Value, included: Option<Vec<Rule>>) -> Self {
        // Stored selectors are valid. The default selects everything, so it fails closed.
        let selector = |key: &str| {
            let selector = LabelSelector::deserialize(&spec[key]).unwrap_or_default();
            selector.compile().unwrap_or_default()
        };
        Self {
            rules: included,
            excluded: rules(spec, "excludeResourceRules"),
            is_exact: text(spec, "matchPolicy") == "Exact",
            namespace_selector: selector("namespaceSelector"),
            object_selector: selector("objectSelector"),
        }
    }

    /// Checks the rules and the object selector. `equivalents` returns the other versions of the
    /// requested resource.
    pub fn matches(
        &self,
        request: &AdmissionRequest<'_>,
        object: &Value,
        equivalents: &dyn Fn() -> Vec<KindRef>,
    ) -> Option<Match> {
        let found = match &self.rules {
            Some(rules) => self.first_match(rules, request, equivalents)?,
            None => Match::default(),
        };
        let is_excluded = self.first_match(&self.excluded, request, equivalents).is_some();
        (!is_excluded && self.matches_objects(request, object)).then_some(found)
    }

    /// A check without allocation, for `Plugin::handles`. If it is false, nothing matches.
    pub fn may_match(&self, request: &AdmissionRequest<'_>) -> bool {
        let rules = self.rules.as_ref();
        rules.is_none_or(|rules| rules.iter().any(|rule| rule.matches_request(request)))
    }

    fn first_match(
        &self,
        rules: &[Rule],
        request: &AdmissionRequest<'_>,
        equivalents: &dyn Fn() -> Vec<KindRef>,
    ) -> Option<Match> {
        let candidates = || rules.iter().filter(|rule| rule.matches_request(request));
        if candidates().any(|rule| rule.matches_version(request.resource)) {
            return Some(Match::default());
        }
        if self.is_exact || candidates().next().is_none() {
            return None;
        }
        let mut kinds = equivalents();
        kinds.retain(|kind| request.subresource.is_empty() || kind.serves(request.subresource));
        let kind = candidates()
            .find_map(|rule| kinds.iter().find(|kind| rule.matches_version(kind.resource())))?;
        Some(Match { equivalent: Some(kind.clone()) })
    }

    fn matches_objects(&self, request: &AdmissionRequest<'_>, object: &Value) -> bool {
        // Null and the options of a CONNECT request cannot have labels, so no selector matches them.
        let objects = std::iter::once(object).chain(request.old);
        let mut objects = objects.filter(|object| object.get("metadata").is_some());
        self.object_selector.is_empty()
            || objects.any(|object| self.object_selector.matches(&labels(object)))
    }

    /// Checks the namespace selector. Returns `None` if that takes the stored Namespace's labels.
    pub fn matches_namespace(
        &self,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Option<bool> {
        let is_write = request.subresource.is_empty() && request.operation != Operation::Delete;
        if self.namespace_selector.is_empty() {
            Some(true)
        } else if request.is_for(&NAMESPACES) {
            // A Namespace that is being written is selected by its new labels.
            let namespace = if is_write { object } else { request.old? };
            Some(self.namespace_selector.matches(&labels(namespace)))
        } else {
            request.namespace.is_empty().then_some(true)
        }
    }

    pub fn namespace_selector(&self) -> &Selector {
        &self.namespace_selector
    }
}

/// True for webhook configurations, policies and their bindings. No webhook applies to them,
/// so a broken one can always be changed or deleted.
pub fn is_admission_configuration(request: &AdmissionRequest<'_>) -> bool {
    request.resource.group == GROUP
}

fn rules(spec: &Value, key: &str) -> Vec<Rule> {
    list(spec, key).iter().filter_map(|rule| Rule::deserialize(rule).ok()).collect()
}

fn labels(object: &Value) -> Labels {
    let labels = map(&object["metadata"], "labels").into_iter().flatten();
    labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or("").to_owned())).collect()
}

#[cfg(test)]
mod tests;
