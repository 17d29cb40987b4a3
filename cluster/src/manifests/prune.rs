//! Deletes or releases the objects whose manifests are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skiff_client::{
    Api, DeleteOptions, ListOptions, Patch, Propagation, ResourceInfo, Target, WriteOptions,
};
use skiff_proto::{Object, resource};

use super::plan::{self, ObjectId, Prune};
use super::{annotate, annotations};
use crate::manifests::kept::{self, Kept};

/// Prunes for one pass over the directory.
pub struct Pruner<'a> {
    pub api: &'a dyn Api,
    pub served: &'a [ResourceInfo],
    /// The key of this server's annotation.
    pub owner: &'a str,
    /// The UIDs of the objects that own a claim, directly or not. They are read when first needed.
    pub claim_owners: Option<BTreeSet<String>>,
    /// True once the outdated records of kept objects have been removed.
    pub is_tidy: bool,
}

impl Pruner<'_> {
    /// `file` is the manifest that had the object.
    pub async fn prune(&mut self, id: &ObjectId, file: &str) -> anyhow::Result<()> {
        let Some(info) = self.served.iter().find(|i| i.resource.is_named(&id.group, &id.resource))
        else {
            let crd = Target::one(&resource::CUSTOM_RESOURCE_DEFINITIONS, "", &id.crd_name());
            ensure!(self.find(&crd).await?.is_none(), "its kind is not served");
            return Ok(());
        };
        let target = Target::one(&info.resource, &id.namespace, &id.name);
        let Some(object) = self.find(&target).await? else { return Ok(()) };
        if self.claim_owners.is_none() {
            self.claim_owners =
                Some(self.read_claim_owners().await.context("find the owners of claims")?);
        }
        let has_data = plan::has_data(id, &object.parse()?)
            || self.claim_owners.iter().any(|uids| uids.contains(object.uid()));
        match plan::prune(id, &annotations(&object)?, self.owner, has_data) {
            Prune::Forget => {}
            Prune::Release => {
                annotate(self.api, self.owner, &target, &object, None).await?;
                tracing::info!(object = %id, "not pruned: it is protected, or another server has it");
            }
            Prune::Keep => {
                self.record(&target, &object, file).await.context("record that it is kept")?;
                annotate(self.api, self.owner, &target, &object, None).await?;
                tracing::warn!(object = %id, "not pruned, because that would delete data: see `skiff status`");
            }
            Prune::Delete => {
                // The preconditions fail if another server has added its annotation meanwhile.
                let options = DeleteOptions {
                    uid: object.uid().to_owned(),
                    resource_version: object.resource_version().to_owned(),
                    propagation: Propagation::Background,
                    ..Default::default()
                };
                self.api.delete(&target, &options).await?;
                tracing::info!(object = %id, "pruned an object whose manifest was removed");
            }
        }
        Ok(())
    }

    async fn find(&self, target: &Target) -> anyhow::Result<Option<Arc<Object>>> {
        match self.api.get(target).await {
            Err(why) if why.is_not_found() => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    /// Follows the owner references that the garbage collector would follow the other way. A claim
    /// that a pod owns is an ephemeral volume, and does not count.
    async fn read_claim_owners(&self) -> anyhow::Result<BTreeSet<String>> {
        let claims = Target::all(&resource::PERSISTENT_VOLUME_CLAIMS, "");
        let (mut owned, mut uids) =
            (self.api.list(&claims, &ListOptions::default()).await?.items, BTreeSet::new());
        while let Some(object) = owned.pop() {
            for owner in &object.index.metadata.owner_references {
                let reference = json!({"apiVersion": owner.api_version, "kind": owner.kind,
                    "metadata": {"namespace": object.namespace(), "name": owner.name}});
                if let Some(target) = plan::target(&reference, self.served)
                    && target.resource != resource::PODS
                    && uids.insert(owner.uid.clone())
                {
                    owned.extend(self.find(&target).await?);
                }
            }
        }
        Ok(uids)
    }

    async fn record(&mut self, target: &Target, object: &Object, file: &str) -> anyhow::Result<()> {
        let mut data = BTreeMap::new();
        if !std::mem::replace(&mut self.is_tidy, true) {
            let outdated =
                kept::read(self.api).await?.into_iter().filter(|(_, kept)| kept.is_none());
            data.extend(outdated.map(|(uid, _)| (uid, Value::Null)));
        }
        let kept = Kept {
            group: target.resource.group.to_string(),
            version: target.resource.version.to_string(),
            resource: target.resource.plural.to_string(),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
            file: file.to_owned(),
        };
        data.insert(object.uid().to_owned(), serde_json::to_string(&kept)?.into());
        let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": kept::CONFIG_MAP}, "data": data});
        let (records, options) = (
            Target::one(&resource::CONFIG_MAPS, kept::NAMESPACE, kept::CONFIG_MAP),
            WriteOptions::default(),
        );
        match self.api.patch(&records, Patch::Merge(body.to_string().into()), &options).await {
            Err(why) if why.is_not_found() => {
                let all = Target::all(&resource::CONFIG_MAPS, kept::NAMESPACE);
                self.api.create(&all, body.to_string().into(), &options).await?
            }
            patched => patched?,
        };
        Ok(())
    }
}
