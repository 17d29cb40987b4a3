//! `--prune`: what was applied before and stands in no manifest any more.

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
    /// What was applied before and is in no manifest now goes
    #[arg(long)]
    prune: bool,
    /// Look through these kinds: core/v1/ConfigMap, apps/v1/Deployment
    #[arg(long = "prune-allowlist", alias = "prune-whitelist", value_name = "GROUP/VERSION/KIND")]
    kinds: Vec<String>,
}

impl Prune {
    pub fn is_asked(&self) -> bool {
        self.prune
    }

    /// What is to go, if anything is: `applied` is in the manifests.
    pub async fn found<'a>(
        &self,
        session: &'a Session,
        applied: &[Target],
        labels: &Selector,
    ) -> anyhow::Result<Vec<(&'a ResourceInfo, Arc<Object>)>> {
        let mut found = Vec::new();
        if !self.prune {
            return Ok(found);
        }
        let mut namespaces: Vec<&str> = applied.iter().map(|target| &*target.namespace).collect();
        namespaces.sort_unstable();
        namespaces.dedup();
        for info in self.infos(session)? {
            for namespace in namespaces.iter().filter(|one| one.is_empty() != info.namespaced) {
                let place = Target::all(&info.resource, namespace);
                let selection = ListOptions { labels: labels.clone(), ..ListOptions::default() };
                for object in session.list_all(&place, selection).await? {
                    let target = Target::of(&info.resource, &object);
                    let tree: serde_json::Value = object.parse()?;
                    let was_applied = tree["metadata"]["annotations"].get(LAST_APPLIED).is_some();
                    if was_applied && !applied.contains(&target) {
                        found.push((info, object));
                    }
                }
            }
        }
        Ok(found)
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
