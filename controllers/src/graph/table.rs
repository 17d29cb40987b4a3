//! Which resources are served and which of them are followed. Pure: what discovery says goes in,
//! what to follow and what to let go comes out.
//!
//! A resource keeps its row, by which the graph knows it, also when it is gone for a while. Of
//! several versions the preferred one is followed: they are the same objects.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skiff_client::ResourceInfo;
use skiff_proto::model::gateway::RouteKind;
use skiff_proto::resource::{
    BACKEND_TLS_POLICIES, GATEWAY_CLASSES, GATEWAYS, LISTENER_SETS, REFERENCE_GRANTS,
};
use skiff_proto::{Object, Resource};

#[derive(Debug, Default)]
pub struct Table {
    /// Every version, as far as anybody asks here.
    served: Vec<ResourceInfo>,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    resource: Resource,
    followed: bool,
}

/// What is to be followed in a row from now on; `None`: nothing.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    pub at: usize,
    pub resource: Option<Resource>,
}

/// Of each resource the preferred version, which discovery names first.
pub fn preferred(served: &[ResourceInfo]) -> Vec<&ResourceInfo> {
    let mut seen = BTreeSet::new();
    let first = |info: &&ResourceInfo| {
        seen.insert((info.resource.group.clone(), info.resource.plural.clone()))
    };
    served.iter().filter(first).collect()
}

/// Whether the graph holds this resource. Events come and go in masses and own nothing.
fn is_followed(info: &ResourceInfo) -> bool {
    let can = |verb: &str| info.verbs.iter().any(|v| v == verb);
    let is_event =
        info.resource.plural == "events" && matches!(&*info.resource.group, "" | "events.k8s.io");
    !is_event && can("list") && can("watch") && can("delete")
}

impl Table {
    pub fn resource(&self, at: usize) -> Option<&Resource> {
        self.rows.get(at).map(|row| &row.resource)
    }

    pub fn follows(&self, group_resource: &str) -> bool {
        let named = |row: &&Row| row.resource.group_resource() == group_resource;
        self.rows.iter().find(named).is_some_and(|row| row.followed)
    }

    /// What is followed under a name such as `widgets.example.com`.
    pub fn named(&self, group_resource: &str) -> Option<&Resource> {
        let followed = self.rows.iter().filter(|row| row.followed);
        followed.map(|row| &row.resource).find(|r| r.group_resource() == group_resource)
    }

    pub fn of_kind(&self, api_version: &str, kind: &str) -> Option<&ResourceInfo> {
        let same =
            |info: &&ResourceInfo| info.kind == kind && info.resource.api_version() == api_version;
        self.served.iter().find(same)
    }

    /// The preferred version of a kind.
    pub fn of_group(&self, group: &str, kind: &str) -> Option<&ResourceInfo> {
        self.served.iter().find(|info| info.kind == kind && info.resource.group == group)
    }

    pub fn update(&mut self, served: Vec<ResourceInfo>) -> Vec<Change> {
        let mut changes = Vec::new();
        let wanted = preferred(&served).into_iter().filter(|info| is_followed(info));
        let wanted: Vec<Resource> = wanted.map(|info| info.resource.clone()).collect();
        for (at, row) in self.rows.iter_mut().enumerate() {
            if row.followed && !wanted.iter().any(|resource| same(resource, &row.resource)) {
                row.followed = false;
                changes.push(Change { at, resource: None });
            }
        }
        for resource in wanted {
            let known = self.rows.iter().position(|row| same(&row.resource, &resource));
            let at = known.unwrap_or(self.rows.len());
            if self.rows.get(at).is_some_and(|p| p.followed && p.resource == resource) {
                continue;
            }
            let row = Row { resource: resource.clone(), followed: true };
            match self.rows.get_mut(at) {
                Some(known) => *known = row,
                None => self.rows.push(row),
            }
            changes.push(Change { at, resource: Some(resource) });
        }
        self.served = served.into_iter().map(in_short).collect();
        changes
    }
}

/// Without what only people want to know: of hundreds of kinds it is most.
fn in_short(info: ResourceInfo) -> ResourceInfo {
    ResourceInfo {
        singular: String::new(),
        short_names: Vec::new(),
        categories: Vec::new(),
        verbs: Vec::new(),
        columns: Vec::new(),
        ..info
    }
}

fn same(a: &Resource, b: &Resource) -> bool {
    a.group == b.group && a.plural == b.plural
}

/// What the CustomResourceDefinitions say is served, to tell whether discovery has caught up.
#[derive(Debug, Default)]
pub struct Definitions {
    /// The served versions by name, such as `widgets.example.com`. There are none until the CRD is
    /// established.
    known: BTreeMap<String, Vec<String>>,
    /// Those that went, until discovery does not name them any more.
    gone: BTreeSet<String>,
    with_conversion_webhook: BTreeSet<String>,
}

impl Definitions {
    pub fn put(&mut self, definition: &Object) {
        let value: Value = definition.parse().unwrap_or_default();
        let conditions = value["status"]["conditions"].as_array();
        let established = conditions.is_some_and(|conditions| {
            conditions.iter().any(|c| c["type"] == "Established" && c["status"] == "True")
        });
        let versions = value["spec"]["versions"].as_array().into_iter().flatten();
        let served = versions.filter(|version| established && version["served"] == true);
        let served = served.filter_map(|version| version["name"].as_str()).map(str::to_owned);
        self.gone.remove(definition.name());
        self.known.insert(definition.name().to_owned(), served.collect());
        if value["spec"]["conversion"]["strategy"] == "Webhook" {
            self.with_conversion_webhook.insert(definition.name().to_owned());
        } else {
            self.with_conversion_webhook.remove(definition.name());
        }
    }

    pub fn has_conversion_webhook(&self, name: &str) -> bool {
        self.with_conversion_webhook.contains(name)
    }

    pub fn remove(&mut self, name: &str) {
        self.with_conversion_webhook.remove(name);
        if is_built_in(name) {
            self.known.insert(name.to_owned(), vec![GATEWAYS.version.into_owned()]);
        } else if self.known.remove(name).is_some() {
            self.gone.insert(name.to_owned());
        }
    }

    /// Whether all that should be served is, and nothing that is gone.
    pub fn agree_with(&mut self, served: &[ResourceInfo]) -> bool {
        let followed = preferred(served).into_iter().map(|info| &info.resource);
        let followed: BTreeMap<String, &str> =
            followed.map(|resource| (resource.group_resource(), &*resource.version)).collect();
        self.gone.retain(|name| followed.contains_key(name));
        let is_current = |(name, versions): (&String, &Vec<String>)| {
            let is_followed = |version: &String| followed.get(name) == Some(&version.as_str());
            versions.is_empty() || versions.iter().any(is_followed)
        };
        self.known.iter().all(is_current) && self.gone.is_empty()
    }
}

/// The Gateway API's resources are also served without their CRDs, all in the same preferred version.
fn is_built_in(name: &str) -> bool {
    let others = [GATEWAY_CLASSES, GATEWAYS, LISTENER_SETS, REFERENCE_GRANTS, BACKEND_TLS_POLICIES];
    let mut all = RouteKind::ALL.map(RouteKind::resource).into_iter().chain(others);
    all.any(|resource| resource.group_resource() == name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn info(group: &'static str, version: &'static str, plural: &'static str) -> ResourceInfo {
        ResourceInfo {
            resource: Resource::new(group, version, plural),
            kind: plural.to_uppercase(),
            singular: plural.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: true,
            verbs: ["list", "watch", "delete"].map(String::from).to_vec(),
            subresources: Vec::new(),
            columns: Vec::new(),
        }
    }

    #[test]
    fn a_resource_keeps_its_place_and_is_followed_once() {
        let mut table = Table::default();
        let pods = info("", "v1", "pods");
        let follow = |at, info: &ResourceInfo| Change { at, resource: Some(info.resource.clone()) };
        let (v2, v1) = (info("a.b", "v2", "wheels"), info("a.b", "v1", "wheels"));
        assert_eq!(table.update(vec![pods.clone(), info("", "v1", "events")]), [follow(0, &pods)]);
        let all = vec![pods.clone(), v2.clone(), v1.clone()];
        assert_eq!(table.update(all.clone()), [follow(1, &v2)]);
        assert_eq!(table.update(all), []);
        assert!(table.follows("wheels.a.b") && table.of_kind("a.b/v1", "WHEELS").is_some());
        // Another version is preferred; then it goes, and comes again.
        assert_eq!(table.update(vec![pods.clone(), v1.clone()]), [follow(1, &v1)]);
        assert_eq!(table.update(vec![pods.clone()]), [Change { at: 1, resource: None }]);
        assert!(!table.follows("wheels.a.b"));
        assert_eq!(table.update(vec![pods, v2.clone()]), [follow(1, &v2)]);
    }

    #[test]
    fn discovery_agrees_once_it_names_what_is_established() {
        let definition = |established: &str| {
            let json = json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": "wheels.a.b", "uid": "u"},
                "spec": {"versions": [{"name": "v1", "served": true}]},
                "status": {"conditions": [{"type": "Established", "status": established}]},
            });
            Object::from_json(json.to_string().into()).expect("an object")
        };
        let mut definitions = Definitions::default();
        let served = [info("a.b", "v1", "wheels")];
        definitions.put(&definition("False"));
        assert!(definitions.agree_with(&[]));
        definitions.put(&definition("True"));
        assert!(!definitions.agree_with(&[]));
        assert!(definitions.agree_with(&served));
        definitions.remove("wheels.a.b");
        assert!(!definitions.agree_with(&served));
        assert!(definitions.agree_with(&[]));
    }

    #[test]
    fn discovery_must_catch_up_when_a_crd_replaces_a_built_in_kind_and_when_it_is_deleted() {
        let name = REFERENCE_GRANTS.group_resource();
        let crd = json!({
            "metadata": {"name": name},
            "spec": {"versions": [{"name": "v1beta1", "served": true}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        let built_in =
            ["v1", "v1beta1"].map(|v| info("gateway.networking.k8s.io", v, "referencegrants"));
        let replaced = &built_in[1..];
        let mut definitions = Definitions::default();
        definitions.put(&Object::from_json(crd.to_string().into()).expect("an object"));
        assert!(!definitions.agree_with(&built_in) && definitions.agree_with(replaced));
        definitions.remove(&name);
        assert!(definitions.agree_with(&built_in) && !definitions.agree_with(replaced));
    }
}
