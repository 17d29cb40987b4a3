//! The kinds that a REST server has: in two answers since 1.26, and one for each group before.

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::Value;
use skiff_proto::Resource;
use skiff_proto::value::items;

use super::{Rest, read};
use crate::api::{ResourceInfo, Result};

/// All groups at once, from those that can.
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

pub async fn kinds(rest: &Rest) -> Result<Vec<ResourceInfo>> {
    let mut kinds = Vec::new();
    for path in ["/api", "/apis"] {
        let answer = rest.accepting(AGGREGATED, "GET", path, "", Bytes::new()).await?;
        let told = read::value(&answer.checked().await?.whole().await?)?;
        match told["kind"].as_str() {
            Some("APIGroupDiscoveryList") => kinds.extend(aggregated(&told)),
            _ => kinds.extend(one_by_one(rest, path, &told).await),
        }
    }
    Ok(kinds)
}

async fn one_by_one(rest: &Rest, path: &str, told: &Value) -> Vec<ResourceInfo> {
    let versions = match path {
        "/api" => texts(&told["versions"]),
        _ => items(&told["groups"]).iter().flat_map(versions).collect(),
    };
    let lists = versions.iter().map(|version| async move {
        // What another server behind this one has is missing while that one is away.
        let list = rest.get(&format!("{path}/{version}")).await.ok()?;
        read::value(&list).ok().map(|list| of_version(version, &list))
    });
    join_all(lists).await.into_iter().flatten().flatten().collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn texts(list: &Value) -> Vec<String> {
    items(list).iter().map(text).collect()
}

/// `apps/v1`, the preferred one first.
fn versions(group: &Value) -> Vec<String> {
    let preferred = text(&group["preferredVersion"]["groupVersion"]);
    let mut versions: Vec<String> =
        items(&group["versions"]).iter().map(|version| text(&version["groupVersion"])).collect();
    versions.sort_by_key(|version| *version != preferred);
    versions
}

fn aggregated(told: &Value) -> Vec<ResourceInfo> {
    let mut kinds = Vec::new();
    for group in items(&told["items"]) {
        for version in items(&group["versions"]) {
            for kind in items(&version["resources"]) {
                let subresources = items(&kind["subresources"]).iter();
                kinds.push(ResourceInfo {
                    resource: Resource {
                        group: text(&group["metadata"]["name"]).into(),
                        version: text(&version["version"]).into(),
                        plural: text(&kind["resource"]).into(),
                    },
                    kind: text(&kind["responseKind"]["kind"]),
                    singular: text(&kind["singularResource"]),
                    short_names: texts(&kind["shortNames"]),
                    categories: texts(&kind["categories"]),
                    namespaced: kind["scope"] == "Namespaced",
                    verbs: texts(&kind["verbs"]),
                    subresources: subresources.map(|one| text(&one["subresource"])).collect(),
                    columns: Vec::new(),
                });
            }
        }
    }
    kinds
}

/// An `APIResourceList`: subresources stand behind their kinds, as `pods/log`.
fn of_version(group_version: &str, list: &Value) -> Vec<ResourceInfo> {
    let (group, version) = group_version.split_once('/').unwrap_or(("", group_version));
    let mut kinds: Vec<ResourceInfo> = Vec::new();
    for kind in items(&list["resources"]) {
        let name = text(&kind["name"]);
        if let Some((plural, subresource)) = name.split_once('/') {
            let of = kinds.iter_mut().find(|known| *known.resource.plural == *plural);
            of.into_iter().for_each(|of| of.subresources.push(subresource.to_owned()));
            continue;
        }
        let singular = text(&kind["singularName"]);
        kinds.push(ResourceInfo {
            resource: Resource {
                group: group.to_owned().into(),
                version: version.to_owned().into(),
                plural: name.into(),
            },
            singular: match singular.is_empty() {
                true => text(&kind["kind"]).to_lowercase(),
                false => singular,
            },
            kind: text(&kind["kind"]),
            short_names: texts(&kind["shortNames"]),
            categories: texts(&kind["categories"]),
            namespaced: kind["namespaced"] == true,
            verbs: texts(&kind["verbs"]),
            subresources: Vec::new(),
            columns: Vec::new(),
        });
    }
    kinds
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_forms_tell_the_same() {
        let new = json!({"kind": "APIGroupDiscoveryList", "items": [{"metadata": {"name": "apps"},
            "versions": [{"version": "v1", "resources": [{"resource": "deployments",
                "responseKind": {"group": "apps", "version": "v1", "kind": "Deployment"},
                "scope": "Namespaced", "singularResource": "deployment", "verbs": ["get"],
                "shortNames": ["deploy"], "categories": ["all"],
                "subresources": [{"subresource": "scale"}]}]}]}]});
        let old = json!({"kind": "APIResourceList", "groupVersion": "apps/v1", "resources": [
            {"name": "deployments", "singularName": "", "namespaced": true, "kind": "Deployment",
             "verbs": ["get"], "shortNames": ["deploy"], "categories": ["all"]},
            {"name": "deployments/scale", "singularName": "", "namespaced": true, "kind": "Scale"}]});
        let kinds = aggregated(&new);
        assert_eq!(kinds, of_version("apps/v1", &old));
        assert_eq!(kinds[0].resource, skiff_proto::resource::DEPLOYMENTS);
        assert_eq!(
            (kinds[0].namespaced, &kinds[0].subresources[..]),
            (true, &["scale".to_owned()][..])
        );
    }

    #[test]
    fn the_preferred_version_comes_first() {
        let group = json!({"preferredVersion": {"groupVersion": "a/v1"},
            "versions": [{"groupVersion": "a/v2"}, {"groupVersion": "a/v1"}]});
        assert_eq!(versions(&group), ["a/v1", "a/v2"]);
    }
}
