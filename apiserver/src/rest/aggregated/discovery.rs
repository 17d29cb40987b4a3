//! Which groups others serve, beside those that this server tells itself. A version that both have is this server's.

use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_proto::model::ApiService;

use crate::authn::User;
use crate::core::Core;
use crate::egress::aggregated::path_of_version;

/// Adds them to the groups of an `APIGroupList`.
pub fn add_groups(groups: &mut Vec<Value>, extensions: &[ApiService]) {
    for spec in extensions.iter().map(|extension| &extension.spec) {
        let group_version = format!("{}/{}", spec.group, spec.version);
        let version = json!({"groupVersion": group_version, "version": spec.version});
        match group(groups, "/name", &spec.group) {
            Some(known) => add(known, version, "groupVersion"),
            None => groups.push(json!({
                "name": spec.group, "versions": [version], "preferredVersion": version})),
        }
    }
}

/// Adds them to the groups of an `APIGroupDiscoveryList`, with the resources that their servers tell now. Who is known to
/// be gone is not waited for.
pub async fn add_discovered(
    core: &Core,
    user: &User,
    groups: &mut Vec<Value>,
    extensions: &[ApiService],
) {
    let told = join_all(extensions.iter().map(|extension| async {
        if extension.is_unavailable() {
            return None;
        }
        let path = path_of_version(&extension.spec);
        let told = core.egress().read_extension(extension, user, &path).await;
        told.ok().and_then(|json| serde_json::from_slice::<Value>(&json).ok())
    }));
    for (extension, told) in extensions.iter().zip(told.await) {
        let spec = &extension.spec;
        let version = match told {
            Some(list) => json!({"version": spec.version, "freshness": "Current",
                "resources": resources(&list, &spec.group, &spec.version)}),
            // Clients say so, and go on with the other groups.
            None => json!({"version": spec.version, "freshness": "Stale"}),
        };
        match group(groups, "/metadata/name", &spec.group) {
            Some(known) => add(known, version, "version"),
            None => groups.push(json!({
                "metadata": {"name": spec.group, "creationTimestamp": null}, "versions": [version]})),
        }
    }
}

fn group<'a>(groups: &'a mut [Value], name: &str, wanted: &str) -> Option<&'a mut Value> {
    groups.iter_mut().find(|group| group.pointer(name).is_some_and(|name| *name == wanted))
}

fn add(group: &mut Value, version: Value, key: &str) {
    if let Some(versions) = group["versions"].as_array_mut()
        && !versions.iter().any(|known| known[key] == version[key])
    {
        versions.push(version);
    }
}

/// The resources of an `APIResourceList` as the newer document has them: each with its subresources.
fn resources(list: &Value, group: &str, version: &str) -> Vec<Value> {
    let kind = |told: &Value| {
        let or = |key: &str, own: &str| match told[key].as_str() {
            None | Some("") => own.to_owned(),
            Some(other) => other.to_owned(),
        };
        json!({"group": or("group", group), "version": or("version", version), "kind": told["kind"]})
    };
    let all = || list["resources"].as_array().into_iter().flatten();
    let name = |told: &Value| told["name"].as_str().unwrap_or_default().to_owned();
    let scope = |told: &Value| match told["namespaced"] {
        Value::Bool(true) => "Namespaced",
        _ => "Cluster",
    };
    let mut found: Vec<Value> = all()
        .filter(|told| !name(told).contains('/'))
        .map(|told| {
            json!({"resource": name(told), "responseKind": kind(told), "scope": scope(told),
                "singularResource": told["singularName"], "verbs": told["verbs"],
                "shortNames": told["shortNames"], "categories": told["categories"],
                "subresources": []})
        })
        .collect();
    for told in all() {
        let name = name(told);
        let Some((above, below)) = name.split_once('/') else { continue };
        let at = found.iter().position(|one| one["resource"] == above).unwrap_or_else(|| {
            // As upstream: metrics of pods come without the pods.
            found.push(json!({"resource": above, "scope": scope(told), "subresources": [],
                "responseKind": {"group": "", "version": "", "kind": ""}}));
            found.len() - 1
        });
        if let Some(all) = found[at]["subresources"].as_array_mut() {
            all.push(
                json!({"subresource": below, "responseKind": kind(told), "verbs": told["verbs"]}),
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extension(group: &str, version: &str) -> ApiService {
        let spec = json!({"group": group, "version": version});
        serde_json::from_value(json!({"spec": spec})).expect("an APIService")
    }

    #[test]
    fn groups_of_others_come_beside_those_of_this_server() {
        let known =
            json!({"name": "apps", "versions": [{"groupVersion": "apps/v1", "version": "v1"}]});
        let mut groups = vec![known.clone()];
        let others = [("apps", "v1"), ("apps", "v2"), ("m.io", "v1"), ("m.io", "v1beta1")];
        add_groups(&mut groups, &others.map(|(group, version)| extension(group, version)));
        let told = |group: &Value| {
            let versions = group["versions"].as_array().into_iter().flatten();
            let versions = versions.filter_map(|version| version["groupVersion"].as_str());
            versions.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(told(&groups[0]), "apps/v1 apps/v2");
        assert_eq!(told(&groups[1]), "m.io/v1 m.io/v1beta1");
        assert_eq!(groups[1]["preferredVersion"]["version"], "v1");
    }

    #[test]
    fn metrics_are_subresources_of_what_has_them() {
        let list = json!({"resources": [
            {"name": "pods/requests", "namespaced": true, "kind": "MetricValueList", "verbs": ["get"]},
            {"name": "things", "namespaced": false, "kind": "Thing", "verbs": ["list"], "singularName": "thing"},
            {"name": "things/status", "kind": "Thing", "verbs": ["get"]}]});
        let found = resources(&list, "m.io", "v1");
        assert_eq!(
            found[0]["responseKind"],
            json!({"group": "m.io", "version": "v1", "kind": "Thing"})
        );
        assert_eq!(found[0]["subresources"][0]["subresource"], "status");
        assert_eq!(
            (&found[1]["resource"], &found[1]["scope"]),
            (&json!("pods"), &json!("Namespaced"))
        );
        assert_eq!(found[1]["subresources"][0]["responseKind"]["kind"], "MetricValueList");
    }
}
