use std::sync::Arc;

use serde_json::json;
use skiff_proto::resource::{DEPLOYMENTS, HORIZONTAL_POD_AUTOSCALERS, NODES, PODS};

use super::*;
use crate::admission::Options;
use crate::authn::User;
use crate::context::RequestContext;

/// Checks an update, or a delete if there is no new object.
fn with_request<T>(
    resource: &Resource,
    subresource: &str,
    [object, old]: [Option<&Value>; 2],
    check: impl FnOnce(&AdmissionRequest<'_>, &Value) -> T,
) -> T {
    let kind = &KindRef::builtin(resource).expect("a kind");
    let request = AdmissionRequest {
        context: &RequestContext::new(Arc::new(User::new("jane", &[]))),
        operation: if object.is_some() { Operation::Update } else { Operation::Delete },
        resource,
        subresource,
        namespace: if kind.namespaced() { "shop" } else { "" },
        name: "web",
        kind: ObjectKind::Resource(kind),
        old,
        parent: None,
        options: Options::None,
    };
    check(&request, object.unwrap_or(&Value::Null))
}

fn matched(matcher: &Matcher, resource: &Resource, subresource: &str) -> Option<Match> {
    let older = Resource { version: "v1".into(), ..resource.clone() };
    with_request(resource, subresource, [Some(&json!({})), None], |request, object| {
        matcher.matches(request, object, &|| Vec::from_iter(KindRef::builtin(&older)))
    })
}

/// A rule for everything, with `fields` replaced.
fn rule(fields: Value) -> Value {
    let mut rule =
        json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    json_patch::merge(&mut rule, &fields);
    rule
}

#[test]
fn rules_select_resources_subresources_operations_and_scopes() {
    for (fields, resource, subresource, expected) in [
        (json!({}), &PODS, "", true),
        (json!({}), &PODS, "status", false),
        (json!({"resources": ["*/*"]}), &PODS, "", true),
        (json!({"resources": ["pods/*"]}), &PODS, "status", true),
        (json!({"resources": ["*/scale"]}), &DEPLOYMENTS, "scale", true),
        (json!({"resources": ["*/scale"]}), &DEPLOYMENTS, "", false),
        (json!({"apiGroups": [""]}), &DEPLOYMENTS, "", false),
        (json!({"operations": ["CREATE"]}), &PODS, "", false),
        (json!({"scope": "Cluster"}), &NAMESPACES, "", true),
        (json!({"scope": "Cluster"}), &PODS, "", false),
        (json!({"scope": "Namespaced"}), &NODES, "", false),
    ] {
        let matcher = Matcher::of_webhook(&json!({"rules": [rule(fields)]}));
        assert_eq!(matched(&matcher, resource, subresource).is_some(), expected, "{matcher:?}");
    }
    assert!(matched(&Matcher::of_webhook(&json!({})), &PODS, "").is_none());
}

#[test]
fn equivalent_matches_other_versions() {
    let rules = [rule(json!({"apiVersions": ["v1"]}))];
    let matcher = Matcher::of_webhook(&json!({"rules": rules}));
    let found = matched(&matcher, &HORIZONTAL_POD_AUTOSCALERS, "").expect("a match");
    assert_eq!(found.equivalent.expect("another version").resource().version, "v1");
    let exact = Matcher::of_webhook(&json!({"rules": rules, "matchPolicy": "Exact"}));
    assert!(matched(&exact, &HORIZONTAL_POD_AUTOSCALERS, "").is_none());
}

#[test]
fn match_resources_have_exclusions_and_names() {
    let excluding = |name: &str| {
        let excluded = rule(json!({"resourceNames": [name]}));
        Matcher::of_match_resources(&json!({"excludeResourceRules": [excluded]}))
    };
    assert!(matched(&excluding("db"), &PODS, "").is_some());
    assert!(matched(&excluding("web"), &PODS, "").is_none());
}

#[test]
fn the_object_selector_matches_the_new_or_the_old_object() {
    let selector = json!({"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]});
    let matcher = Matcher::of_match_resources(&json!({"objectSelector": selector}));
    let (plain, skipped) = (json!({"metadata": {}}), json!({"metadata": {"labels": {"skip": ""}}}));
    for (objects, expected) in [
        ([Some(&plain), Some(&skipped)], true),
        ([None, Some(&plain)], true),
        ([Some(&skipped), None], false),
        ([Some(&json!({"kind": "PodExecOptions"})), None], false),
    ] {
        let kind = with_request(&PODS, "", objects, |request, new| {
            matcher.matches(request, new, &Vec::new)
        });
        assert_eq!(kind.is_some(), expected, "{objects:?}");
    }
}

#[test]
fn a_namespace_is_selected_by_its_own_labels() {
    let selector = json!({"matchLabels": {"env": "prod"}});
    let matcher = Matcher::of_match_resources(&json!({"namespaceSelector": selector}));
    let (plain, prod) = (json!({"metadata": {}}), json!({"metadata": {"labels": {"env": "prod"}}}));
    let check = |resource: &Resource, objects: [Option<&Value>; 2]| {
        with_request(resource, "", objects, |request, new| matcher.matches_namespace(request, new))
    };
    assert_eq!(check(&NAMESPACES, [Some(&prod), Some(&plain)]), Some(true));
    assert_eq!(check(&NAMESPACES, [Some(&plain), Some(&prod)]), Some(false));
    assert_eq!(check(&NAMESPACES, [None, Some(&prod)]), Some(true));
    assert_eq!(check(&NODES, [Some(&plain), None]), Some(true));
    assert_eq!(check(&PODS, [Some(&prod), None]), None);
}
