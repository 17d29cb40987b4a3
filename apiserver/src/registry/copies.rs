//! The subresource `copies` of a Namespace: where the data of each claim is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use skiff_client::{List, ListOptions, Target};
use skiff_proto::copies::{Catalog, Observed, collect};
use skiff_proto::model::{ALL_NAMESPACES, ConfigMap};
use skiff_proto::resource::{
    CONFIG_MAPS, LEASES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES,
};
use skiff_proto::{FieldSelector, Model, Object, Resource, Status, names};

use super::caller::Caller;
use super::history::document;
use super::tokens::answer;
use crate::join::replaced;

impl Caller {
    pub(super) async fn copies(&self, target: &Target) -> Result<Arc<Object>, Status> {
        // It shows the trash, which may have the data of an earlier namespace of the same name.
        let trashes = Target::all(&NODES, "").subresource("volumes");
        self.authorize("create", &trashes, &FieldSelector::default()).await?;
        let namespace = if target.name == ALL_NAMESPACES { "" } else { &target.name };
        if !namespace.is_empty() && !names::dns_label(namespace).is_empty() {
            return Err(Status::bad_request(format!("{namespace:?} is not a valid namespace")));
        }
        let before = versions(&self.stored(&PERSISTENT_VOLUMES, "").await?);
        let nodes = parse_all(&self.stored(&NODES, "").await?);
        let silent = self.silent_nodes().await?;
        let nodes = self.registry.egress.inventories(nodes, &silent, namespace).await;
        // A claim that is bound meanwhile must find its volume, so the claims come first.
        let claims = parse_all(&self.stored(&PERSISTENT_VOLUME_CLAIMS, namespace).await?);
        let volumes = self.stored(&PERSISTENT_VOLUMES, "").await?;
        let mut changed = versions(&volumes);
        changed.retain(|name, version| before.get(name) != Some(version));
        let storage = &self.registry.storage;
        let catalog = storage.lookup(&CONFIG_MAPS, Catalog::NAMESPACE, Catalog::NAME).await?;
        let catalog = catalog.and_then(|entry| entry.object.parse::<ConfigMap>().ok());
        let copies = collect(&Observed {
            namespace: namespace.to_owned(),
            claims,
            volumes: parse_all(&volumes),
            changed_volumes: changed.into_keys().collect(),
            nodes,
            catalog: Catalog::from_data(&catalog.unwrap_or_default().data),
        });
        answer(&document("Copies", &target.name, json!(copies)))
    }

    async fn stored(&self, resource: &Resource, namespace: &str) -> Result<List, Status> {
        let storage = &self.registry.storage;
        storage.list(&storage.kind(resource)?, namespace, &ListOptions::default()).await
    }

    /// The nodes that have not renewed their Lease since the cluster was restored.
    async fn silent_nodes(&self) -> Result<BTreeSet<String>, Status> {
        let epoch = self.registry.config.join.as_ref().map_or(0, |join| join.epoch());
        if epoch == 0 {
            return Ok(BTreeSet::new());
        }
        Ok(replaced::silent_nodes(&self.stored(&LEASES, replaced::LEASE_NAMESPACE).await?, epoch))
    }
}

fn parse_all<T: Model>(list: &List) -> Vec<T> {
    list.items.iter().filter_map(|object| object.parse().ok()).collect()
}

/// The resource version of each object, by its name.
fn versions(list: &List) -> BTreeMap<String, String> {
    let pair = |object: &Arc<Object>| (object.name().into(), object.resource_version().into());
    list.items.iter().map(pair).collect()
}
