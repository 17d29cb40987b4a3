//! `--prune`: what was applied before and stands in no manifest any more.

use std::collections::BTreeSet;
use std::sync::Arc;

use clap::Args;
use skiff_client::{ListOptions, ResourceInfo, Target};
use skiff_proto::{Object, Selector};

use crate::connect::Session;
use crate::manifest::LAST_APPLIED;

/// Group, version and kind of what is looked through if nobody says: kubectl's list.
const KINDS: [&str; 16] = [
    "core/v1/ConfigMap",
    "core/v1/Endpoints",
    "core/v1/Namespace",
    "core/v1/PersistentVolumeClaim",
    "core/v1/PersistentVolume",
    "core/v1/Pod",
    "core/v1/ReplicationController",
    "core/v1/Secret",
    "core/v1/Service",
    "batch/v1/Job",
    "batch/v1/CronJob",
    "networking.k8s.io/v1/Ingress",
    "apps/v1/DaemonSet",
    "apps/v1/Deployment",
    "apps/v1/ReplicaSet",
    "apps/v1/StatefulSet",
];

#[derive(Debug, Clone, Default, Args)]
pub struct Prune {
    /// Delete previously applied objects that are no longer in the manifests
    #[arg(long)]
    prune: bool,
    /// Resource type to prune, such as core/v1/ConfigMap. Repeatable
    #[arg(long = "prune-allowlist", alias = "prune-whitelist", value_name = "GROUP/VERSION/KIND")]
    kinds: Vec<String>,
}

impl Prune {
    pub fn is_asked(&self) -> bool {
        self.prune
    }

    /// The collections to prune, in kubectl's order: the namespaced kinds in each namespace of
    /// `applied` and in that of `--namespace`, then the cluster-scoped kinds.
    pub fn collections<'a>(
        &self,
        session: &'a Session,
        applied: &[Target],
    ) -> anyhow::Result<Vec<(&'a ResourceInfo, Target)>> {
        if !self.prune {
            return Ok(Vec::new());
        }
        let infos = self.infos(session)?;
        let namespaces = applied.iter().map(|target| &*target.namespace).chain(session.enforced());
        let namespaces: BTreeSet<&str> = namespaces.filter(|name| !name.is_empty()).collect();
        let mut collections = Vec::new();
        for namespace in namespaces.into_iter().chain([""]) {
            let in_scope = infos.iter().filter(|info| info.namespaced != namespace.is_empty());
            collections
                .extend(in_scope.map(|info| (*info, Target::all(&info.resource, namespace))));
        }
        Ok(collections)
    }

    /// The objects of a collection that were applied earlier and are not among `applied`.
    pub async fn stale(
        session: &Session,
        collection: &Target,
        applied: &[Target],
        labels: &Selector,
    ) -> anyhow::Result<Vec<Arc<Object>>> {
        // A manifest may use another API version than the allowlist.
        let resource = collection.resource.group_resource();
        let kept: BTreeSet<&str> = applied
            .iter()
            .filter(|target| target.namespace == collection.namespace)
            .filter(|target| target.resource.group_resource() == resource)
            .map(|target| &*target.name)
            .collect();
        let selection = ListOptions { labels: labels.clone(), ..ListOptions::default() };
        let mut stale = Vec::new();
        for object in session.list_all(collection, selection).await? {
            let tree: serde_json::Value = object.parse()?;
            let was_applied = tree["metadata"]["annotations"].get(LAST_APPLIED).is_some();
            if was_applied && !kept.contains(object.name()) {
                stale.push(object);
            }
        }
        Ok(stale)
    }

    fn infos<'a>(&self, session: &'a Session) -> anyhow::Result<Vec<&'a ResourceInfo>> {
        let mut infos = Vec::new();
        let own = self.kinds.iter().map(String::as_str);
        let known = KINDS.iter().copied().filter(|_| self.kinds.is_empty());
        for name in own.chain(known) {
            let parts: Vec<&str> = name.split('/').collect();
            let [group, version, kind] = parts[..] else {
                anyhow::bail!(
                    "invalid GroupVersionKind format: {name}, please follow <group/version/kind>"
                );
            };
            let api_version = match group {
                "core" | "" => version.to_owned(),
                group => format!("{group}/{version}"),
            };
            match session.catalog.of_kind(&api_version, kind) {
                Ok(info) => infos.push(info),
                // A server need not have all that are looked through unasked.
                Err(_) if self.kinds.is_empty() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(infos)
    }
}
