//! One rule: what it allows, and how it is told. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skiff_proto::model::PolicyRule;
pub use skiff_proto::policy_rules::missing;
use skiff_proto::policy_rules::{covers_url, has, is_resource};

use crate::authz::{Attributes, Request};

pub fn allows(rule: &PolicyRule, request: &Request<'_>) -> bool {
    match request {
        Request::Resource(Attributes { verb, group, resource, subresource, name, .. }) => {
            // An access review may have `pods/log` as its resource, and no subresource.
            let is_literal = |named: &str| subresource.is_empty() && named == *resource;
            has(&rule.verbs, verb)
                && has(&rule.api_groups, group)
                && rule
                    .resources
                    .iter()
                    .any(|r| is_literal(r) || is_resource(r, resource, subresource))
                && (rule.resource_names.is_empty() || rule.resource_names.iter().any(|n| n == name))
        }
        Request::Path { verb, path } => {
            has(&rule.verbs, verb) && rule.non_resource_urls.iter().any(|url| covers_url(url, path))
        }
    }
}

/// Puts parts of the same thing together: one rule with all its verbs.
pub fn compact(parts: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let mut verbs: BTreeMap<[Vec<String>; 4], BTreeSet<String>> = BTreeMap::new();
    for part in parts {
        let PolicyRule { verbs: new, api_groups, resources, resource_names, non_resource_urls } =
            part;
        let thing = [api_groups, resources, resource_names, non_resource_urls];
        verbs.entry(thing).or_default().extend(new);
    }
    let rule = |(thing, verbs): ([Vec<String>; 4], BTreeSet<String>)| {
        let [api_groups, resources, resource_names, non_resource_urls] = thing;
        let verbs = verbs.into_iter().collect();
        PolicyRule { verbs, api_groups, resources, resource_names, non_resource_urls }
    };
    verbs.into_iter().map(rule).collect()
}

/// `{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}`, as upstream tells a rule.
pub fn text(rule: &PolicyRule) -> String {
    let shown = [
        ("APIGroups", &rule.api_groups),
        ("Resources", &rule.resources),
        ("NonResourceURLs", &rule.non_resource_urls),
        ("ResourceNames", &rule.resource_names),
        ("Verbs", &rule.verbs),
    ];
    let shown = shown.iter().filter(|(_, list)| !list.is_empty());
    let shown: Vec<String> = shown.map(|(name, list)| format!("{name}:{}", quoted(list))).collect();
    format!("{{{}}}", shown.join(", "))
}

/// A list as Go quotes it: `["a" "b"]`.
pub fn quoted(list: &[String]) -> String {
    let quoted: Vec<String> = list.iter().map(|item| format!("{item:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rule(json: Value) -> PolicyRule {
        serde_json::from_value(json).expect("a rule")
    }

    /// `verb group/resource/subresource name`, or `verb /path`.
    fn asks(rule: &PolicyRule, text: &str) -> bool {
        let mut words = text.split(' ');
        let mut next = || words.next().unwrap_or("");
        let (verb, what, name) = (next(), next(), next());
        if what.starts_with('/') {
            return allows(rule, &Request::Path { verb, path: what });
        }
        let (group, what) = what.split_once('|').unwrap_or(("", what));
        let (resource, subresource) = what.split_once('/').unwrap_or((what, ""));
        let attributes =
            Attributes { verb, group, resource, subresource, name, ..Attributes::default() };
        allows(rule, &Request::Resource(attributes))
    }

    #[test]
    fn a_review_may_name_the_subresource_as_part_of_the_resource() {
        let review = |named: &str, subresource| {
            let rule = rule(json!({"verbs": ["*"], "apiGroups": [""], "resources": [named]}));
            let attributes = Attributes { resource: "pods/log", subresource, ..Default::default() };
            allows(&rule, &Request::Resource(attributes))
        };
        assert!(review("pods/log", ""));
        assert!(!review("pods", "") && !review("*/log", "") && !review("pods/log", "exec"));
    }

    #[test]
    fn a_rule_allows_what_it_says() {
        let pods = rule(json!({"verbs": ["get"], "apiGroups": [""],
            "resources": ["pods", "pods/log", "*/scale"], "resourceNames": ["web", ""]}));
        for (text, allowed) in [
            ("get pods web", true),
            ("get pods", true),
            ("get pods other", false),
            ("get pods/log web", true),
            ("get pods/exec web", false),
            ("get deployments/scale web", true),
            ("list pods web", false),
            ("get apps|pods web", false),
            ("get /pods", false),
        ] {
            assert_eq!(asks(&pods, text), allowed, "{text}");
        }
        let all = rule(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}));
        assert!(asks(&all, "impersonate x|y/z") && !asks(&all, "get /healthz"));
        let paths = rule(json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/api/*"]}));
        for (text, allowed) in [
            ("get /healthz", true),
            ("get /healthz/x", false),
            ("get /api/v1", true),
            ("get /api", false),
            ("post /api/v1", false),
        ] {
            assert_eq!(asks(&paths, text), allowed, "{text}");
        }
    }

    #[track_caller]
    fn lacks(held: Value, wanted: Value, expect: &[&str]) {
        let list = |json: Value| serde_json::from_value::<Vec<PolicyRule>>(json).expect("rules");
        let missing = compact(missing(&list(held), &list(wanted)));
        assert_eq!(missing.iter().map(text).collect::<Vec<_>>(), expect);
    }

    #[test]
    fn nobody_gives_what_they_have_not() {
        let wanted = json!([{"verbs": ["get", "list"], "apiGroups": ["", "apps"],
                             "resources": ["pods", "pods/log"]}]);
        let all = json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]);
        lacks(all, wanted.clone(), &[]);
        // Several rules together cover one.
        let halves = json!([
            {"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "*/log"]},
            {"verbs": ["get", "list", "watch"], "apiGroups": ["apps"], "resources": ["*"]},
        ]);
        lacks(halves, wanted.clone(), &[]);
        lacks(
            json!([{"verbs": ["get"], "apiGroups": ["", "apps"], "resources": ["pods", "pods/log"]}]),
            wanted,
            &[
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["list"]}"#,
                r#"{APIGroups:[""], Resources:["pods/log"], Verbs:["list"]}"#,
                r#"{APIGroups:["apps"], Resources:["pods"], Verbs:["list"]}"#,
                r#"{APIGroups:["apps"], Resources:["pods/log"], Verbs:["list"]}"#,
            ],
        );
        // One object is less than all of them, and all are more than one.
        let one = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"],
                          "resourceNames": ["web"]}]);
        let every = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]);
        lacks(every.clone(), one.clone(), &[]);
        lacks(one, every, &[r#"{APIGroups:[""], Resources:["pods"], Verbs:["get"]}"#]);
        lacks(
            json!([{"verbs": ["get"], "nonResourceURLs": ["/api/*"]}]),
            json!([{"verbs": ["get"], "nonResourceURLs": ["/api/v1", "/api/*", "/"]}]),
            &[r#"{NonResourceURLs:["/"], Verbs:["get"]}"#],
        );
    }
}
