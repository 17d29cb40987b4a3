//! Finds the FlowSchema and the priority level of a request. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use skiff_proto::resource::NAMESPACES;

use super::seats::LevelSpec;
use crate::authn::User;
use crate::authz::{Attributes, Request};

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// A FlowSchema or a PriorityLevelConfiguration.
#[derive(Debug)]
pub struct Object<Spec> {
    pub name: Arc<str>,
    /// `None` for a default object that is not stored yet.
    pub uid: Option<HeaderValue>,
    pub spec: Spec,
}

pub type Objects<Spec> = BTreeMap<Arc<str>, Arc<Object<Spec>>>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SchemaSpec {
    priority_level_configuration: Named,
    matching_precedence: i32,
    distinguisher_method: Option<Distinguisher>,
    rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type")]
enum Distinguisher {
    ByUser,
    ByNamespace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<NonResourceRule>,
}

/// Validation ensures that exactly one field is set.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Subject {
    user: Option<Named>,
    group: Option<Named>,
    service_account: Option<ServiceAccount>,
}

#[derive(Debug, Deserialize)]
struct ServiceAccount {
    namespace: String,
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    cluster_scope: bool,
    namespaces: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NonResourceRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

/// A FlowSchema with its priority level.
#[derive(Debug)]
pub struct Class {
    pub(super) schema: Arc<Object<SchemaSpec>>,
    pub(super) level: Arc<Object<LevelSpec>>,
}

/// The FlowSchemas whose priority level exists, in the order in which they are tried.
#[derive(Debug, Default)]
pub struct Classifier(Vec<Arc<Class>>);

impl Classifier {
    pub fn new(schemas: &Objects<SchemaSpec>, levels: &Objects<LevelSpec>) -> Self {
        let classes = schemas.values().filter_map(|schema| {
            let level = levels.get(schema.spec.priority_level_configuration.name.as_str())?;
            Some(Arc::new(Class { schema: schema.clone(), level: level.clone() }))
        });
        let mut classes: Vec<_> = classes.collect();
        // The sort is stable, so the name breaks a tie.
        classes.sort_by_key(|class| class.schema.spec.matching_precedence);
        Self(classes)
    }

    /// The first match, or else `catch-all`.
    pub fn classify(&self, user: &User, request: &Request<'_>) -> Option<&Arc<Class>> {
        let matches = |rule: &Rule| rule.matches(user, request);
        let matching = self.0.iter().find(|class| class.schema.spec.rules.iter().any(matches));
        matching.or_else(|| self.0.iter().find(|class| &*class.schema.name == "catch-all"))
    }
}

impl Class {
    /// Tells the client how its request was classified. The names could reveal too much.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        for (name, uid) in [(SCHEMA_UID, &self.schema.uid), (LEVEL_UID, &self.level.uid)] {
            if let Some(uid) = uid {
                headers.insert(name, uid.clone());
            }
        }
    }

    /// What identifies the request's flow within this FlowSchema.
    pub(super) fn flow<'a, U>(&self, user: U, request: &Request<'a>) -> (Option<U>, &'a str) {
        match (&self.schema.spec.distinguisher_method, request) {
            (Some(Distinguisher::ByUser), _) => (Some(user), ""),
            (Some(Distinguisher::ByNamespace), Request::Resource(of)) => (None, namespace(of)),
            _ => (None, ""),
        }
    }
}

impl Rule {
    fn matches(&self, user: &User, request: &Request<'_>) -> bool {
        self.subjects.iter().any(|subject| subject.matches(user))
            && match request {
                Request::Resource(of) => self.resource_rules.iter().any(|rule| rule.matches(of)),
                Request::Path { verb, path } => {
                    self.non_resource_rules.iter().any(|rule| rule.matches(verb, path))
                }
            }
    }
}

impl Subject {
    fn matches(&self, user: &User) -> bool {
        let is_account = |account: &ServiceAccount| {
            let parts = user.name.strip_prefix("system:serviceaccount:");
            parts.and_then(|parts| parts.split_once(':')).is_some_and(|(namespace, name)| {
                account.namespace == namespace && covers(&account.name, name)
            })
        };
        self.user.as_ref().is_some_and(|named| covers(&named.name, &user.name))
            || self.group.as_ref().is_some_and(|of| of.name == "*" || user.in_group(&of.name))
            || self.service_account.as_ref().is_some_and(is_account)
    }
}

impl ResourceRule {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let is_resource = |pattern: &String| {
            let parts = pattern.split_once('/').unwrap_or((pattern, ""));
            pattern == "*" || parts == (request.resource, request.subresource)
        };
        let in_scope = match namespace(request) {
            "" => self.cluster_scope,
            namespace => any_covers(&self.namespaces, namespace),
        };
        in_scope
            && any_covers(&self.verbs, request.verb)
            && any_covers(&self.api_groups, request.group)
            && self.resources.iter().any(is_resource)
    }
}

impl NonResourceRule {
    fn matches(&self, verb: &str, path: &str) -> bool {
        let is_at_or_below = |url: &String| {
            let directory = url.trim_end_matches('*').trim_end_matches('/');
            url == path || path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
        };
        any_covers(&self.verbs, verb) && self.urls.iter().any(is_at_or_below)
    }
}

/// A request for a Namespace counts as one in that namespace.
fn namespace<'a>(request: &Attributes<'a>) -> &'a str {
    if request.is_about(&NAMESPACES) { request.name } else { request.namespace }
}

fn covers(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

fn any_covers(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|pattern| covers(pattern, value))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_kinds::builtin::flowcontrol::default_objects;

    use super::super::with_defaults;
    use super::*;

    /// The default objects and these FlowSchemas.
    fn classifier(more: &[(&'static str, Value)]) -> Classifier {
        let specs = [default_objects::flow_schemas(), more.to_vec()].concat();
        let levels = with_defaults(&Objects::new(), default_objects::priority_levels());
        Classifier::new(&with_defaults(&Objects::new(), specs), &levels)
    }

    /// `VERB /PATH`, or `VERB GROUP|RESOURCE|SUBRESOURCE|NAMESPACE`.
    fn request(text: &str) -> Request<'_> {
        let (verb, path) = text.split_once(' ').expect("a verb");
        match path.split('|').collect::<Vec<_>>()[..] {
            [group, resource, subresource, namespace] => {
                let rest = Attributes::default();
                Request::Resource(Attributes {
                    verb,
                    group,
                    resource,
                    subresource,
                    namespace,
                    ..rest
                })
            }
            _ => Request::Path { verb, path },
        }
    }

    fn check(classifier: &Classifier, user: &User, text: &str, expected: &str) {
        let class = classifier.classify(user, &request(text)).expect("a class");
        assert_eq!(&*class.schema.name, expected, "{} {text}", user.name);
    }

    #[test]
    fn the_defaults_separate_heartbeats_elections_and_workloads() {
        let node = User::new("system:node:n1", &["system:nodes"]);
        let account = |name: &str| {
            User::new(&format!("system:serviceaccount:{name}"), &["system:serviceaccounts"])
        };
        let (system, lease) = (account("kube-system:a"), "update coordination.k8s.io|leases||x");
        let classifier = classifier(&[]);
        for (user, text, expected) in [
            (&User::new("root", &["system:masters"]), "list |pods||", "exempt"),
            (&User::anonymous(), "get /readyz/etcd", "probes"),
            (&User::anonymous(), "get /readyzz", "global-default"),
            (&node, lease, "system-node-high"),
            (&node, "patch |nodes|status|", "system-node-high"),
            (&node, "get |nodes|proxy|", "system-nodes"),
            (&system, lease, "system-leader-election"),
            (&system, "list coordination.k8s.io|leases||x", "kube-system-service-accounts"),
            (&account("kube-system-2:a"), lease, "service-accounts"),
            (&User::default(), "get /version", "catch-all"),
        ] {
            check(&classifier, user, text, expected);
        }
    }

    #[test]
    fn precedence_then_name_decides_and_dangling_schemas_are_skipped() {
        let schema = |precedence: i32, level: &str, namespace: &str| {
            json!({"matchingPrecedence": precedence, "priorityLevelConfiguration": {"name": level},
                "rules": [{"subjects": [{"user": {"name": "*"}}],
                    "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/apis/*"]}],
                    "resourceRules": [{"verbs": ["*"], "apiGroups": [""], "resources": ["pods"],
                        "namespaces": [namespace]}]}]})
        };
        let classifier = classifier(&[
            ("dangling", schema(5, "missing", "*")),
            ("c", schema(6, "system", "shop")),
            ("b", schema(7, "system", "*")),
            ("a", schema(7, "system", "*")),
        ]);
        for (text, expected) in [
            ("get |pods||shop", "c"),
            ("get |pods||other", "a"),
            ("list |pods||", "global-default"),
            ("get |pods|log|shop", "global-default"),
            ("get apps|pods||shop", "global-default"),
            ("get /apis/apps", "c"),
            ("get /apis", "global-default"),
            ("post /apis/apps", "global-default"),
        ] {
            check(&classifier, &User::new("ann", &[]), text, expected);
        }
    }

    #[test]
    fn the_distinguisher_names_the_flow() {
        let (classifier, request) = (classifier(&[]), request("list |pods||shop"));
        for (user, expected) in [
            (User::new("ann", &[]), (Some("user"), "")),
            (User::new("system:kube-scheduler", &[]), (None, "shop")),
            (User::new("root", &["system:masters"]), (None, "")),
        ] {
            let class = classifier.classify(&user, &request).expect("a class");
            assert_eq!(class.flow("user", &request), expected);
        }
    }
}
