//! Makes and removes attachments as the plan says, and tells the pods.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target};
use skiff_proto::csi::{
    ATTACHED_BY_DRIVER, ISCSI_ATTACHER, attachment_name, iscsi_handle, migration, unique_name,
};
use skiff_proto::model::{CsiPersistentVolume, Node, PersistentVolume, VolumeAttachment};
use skiff_proto::storage::LOCAL;
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Action, Users};
use crate::caches::pod::{Pod, PodView};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::volumes::{has_mounted, is_mounted};
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, parse, remove_finalizer};

pub struct AttachDetachController {
    writer: Writer,
    caches: Arc<Caches>,
    /// Names of volumes.
    queue: Arc<Queue<String>>,
    recorder: Recorder,
}

impl AttachDetachController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("attachdetach-controller"),
        });
        let caches = &controller.caches;
        caches.pods.notify(&controller, Self::pod_changed);
        caches.volumes.notify(&controller, |this, change| {
            // Nobody detaches what nobody knows any more, but for this.
            if change.new.is_none_or(|volume| is_of_driver(&volume.value)) {
                this.queue.add(change.key.name.clone());
            }
        });
        caches.claims.notify(&controller, |this, change| {
            // Its pod may have been seen before.
            let volume = change.new.map_or("", |claim| &claim.value.spec.volume_name);
            let before = change.old.map_or("", |claim| &claim.value.spec.volume_name);
            if !volume.is_empty() && volume != before {
                this.queue.add(volume.to_owned());
            }
        });
        caches.attachments.notify(&controller, Self::attachment_changed);
        caches
            .csi_drivers
            .notify(&controller, |this, change| this.driver_changed(&change.key.name));
        caches.nodes.notify(&controller, |this, change| {
            let used = |node: Option<&Entry<Node>>| {
                let node = node.filter(|node| !node.value.is_out_of_service());
                node.map(|node| node.value.status.volumes_in_use.clone()).unwrap_or_default()
            };
            if used(change.old) != used(change.new) || change.new.is_none() {
                this.node_changed(&change.key.name);
            }
        });
        Workers::new("attachdetach", &controller, &controller.queue)
    }

    /// A pod has its volumes from the moment that it has a node until it is over.
    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let uses = |pod: Option<&Pod>| {
            let pod = pod.filter(|pod| !pod.value.claims.is_empty())?;
            (!pod.value.node_name.is_empty() && !pod.value.phase.is_terminal()).then(|| pod.clone())
        };
        let (before, now) = (uses(change.old), uses(change.new));
        if before.is_some() == now.is_some() {
            return;
        }
        for pod in before.iter().chain(&now) {
            for claim in &pod.value.claims {
                let claim =
                    self.caches.claims.get(&ObjectKey::new(&*change.key.namespace, &**claim));
                let volume = claim.map(|claim| claim.value.spec.volume_name.clone());
                if let Some(volume) = volume.filter(|volume| !volume.is_empty()) {
                    self.queue.add(volume);
                }
            }
        }
    }

    fn attachment_changed(&self, change: &Change<'_, VolumeAttachment>) {
        let attached = |one: Option<&Entry<VolumeAttachment>>| {
            one.is_some_and(|attachment| attachment.value.status.attached)
        };
        if let Some(new) = change.new.filter(|_| !attached(change.old) && attached(change.new)) {
            let volume = &new.value.spec.source.persistent_volume_name;
            let told = format!("AttachVolume.Attach succeeded for volume {volume:?} ");
            for pod in self.pods_of(volume, &new.value.spec.node_name) {
                self.recorder.normal(&reference(&pod.object), "SuccessfulAttachVolume", &*told);
            }
        }
        for attachment in change.old.into_iter().chain(change.new) {
            self.queue.add(attachment.value.spec.source.persistent_volume_name.clone());
        }
    }

    fn driver_changed(&self, driver: &str) {
        for volume in self.caches.volumes.list() {
            if migration::of_volume(&volume.value).is_some_and(|csi| csi.driver == driver) {
                self.queue.add(volume.object.name().to_owned());
            }
        }
    }

    fn node_changed(&self, node: &str) {
        let attachments = self.caches.attachments.list();
        for attachment in attachments.iter().filter(|one| one.value.spec.node_name == node) {
            self.queue.add(attachment.value.spec.source.persistent_volume_name.clone());
        }
    }

    /// Pods of a node that use the volume.
    fn pods_of(&self, volume: &str, node: &str) -> Vec<Pod> {
        let users = self.users(volume);
        users.into_iter().filter(|pod| pod.value.node_name == node).collect()
    }

    fn users(&self, volume: &str) -> Vec<Pod> {
        let volume = self.caches.volumes.named(volume);
        // The pods of a later claim with the same name use another volume.
        let volume =
            volume.filter(|one| !matches!(&*one.value.status.phase, "Released" | "Failed"));
        let claim = volume.and_then(|volume| volume.value.spec.claim_ref.clone());
        let Some(claim) = claim else { return Vec::new() };
        let pods = self.caches.pods.by(&term::claim(&claim.namespace, &claim.name));
        let uses = |pod: &Pod| !pod.value.node_name.is_empty() && !pod.value.phase.is_terminal();
        pods.into_iter().filter(uses).collect()
    }

    fn is_attached_first(&self, csi: &CsiPersistentVolume) -> bool {
        let driver = self.caches.csi_drivers.named(&csi.driver);
        driver.is_none_or(|driver| driver.value.spec.attach_required.unwrap_or(true))
    }

    async fn take(
        &self,
        volume: &PersistentVolume,
        csi: &CsiPersistentVolume,
        action: &Action,
    ) -> Result<()> {
        let attachments = &resource::VOLUME_ATTACHMENTS;
        match action {
            Action::Attach { node } => {
                let mut attachment = json!({
                    "apiVersion": attachments.api_version(), "kind": "VolumeAttachment",
                    "metadata": {"name": attachment_name(csi, node)},
                    "spec": {"attacher": csi.driver, "nodeName": node,
                             "source": {"persistentVolumeName": volume.metadata.name}},
                });
                if csi.driver == ISCSI_ATTACHER {
                    attachment["metadata"]["finalizers"] = json!([ATTACHED_BY_DRIVER]);
                }
                self.writer.create(attachments, "", &attachment).await.map(drop)
            }
            Action::Detach { attachment } => self.detach(attachment).await,
            Action::Refuse { node, why } => {
                for pod in self.pods_of(&volume.metadata.name, node) {
                    self.recorder.warning(&reference(&pod.object), "FailedAttachVolume", &**why);
                }
                Ok(())
            }
        }
    }

    /// Grants or revokes a node's permission to use an iSCSI volume. The kubelet does the login.
    async fn sync_iscsi(
        &self,
        attachment: &Entry<VolumeAttachment>,
        volume: Option<&PersistentVolume>,
    ) -> Result<()> {
        let (resource, spec) = (&resource::VOLUME_ATTACHMENTS, &attachment.value.spec);
        if attachment.object.is_terminating() {
            if let Some(handle) = volume.and_then(handle)
                && is_mounted(&self.writer, &spec.node_name, &handle).await?
            {
                return Ok(());
            }
            let edit = |attachment: &mut Value| remove_finalizer(attachment, ATTACHED_BY_DRIVER);
            self.writer.update(resource, &attachment.object, edit).await?;
        } else if let Some(volume) = volume.filter(|_| !attachment.value.status.attached) {
            // A stale cache can cause a second attachment, and a target accepts both logins.
            for other in self.writer.list(&Target::all(resource, "")).await? {
                let other: VolumeAttachment = parse(resource, &other)?;
                let is_granted = other.status.attached && other.spec.source == spec.source;
                if is_granted && !plan::is_for_many(volume) {
                    return Ok(());
                }
            }
            let edit = |attachment: &mut Value| attachment["status"] = json!({"attached": true});
            self.writer.update_status(resource, &attachment.object, edit).await?;
        }
        Ok(())
    }

    /// True if the node reports the attached volume as mounted. It needs no PersistentVolume.
    async fn is_in_use(&self, attachment: &VolumeAttachment) -> Result<bool> {
        let spec = &attachment.spec;
        let target = Target::one(&resource::NODES, "", &spec.node_name);
        let Some(node) = self.writer.find(&target).await? else { return Ok(false) };
        let node: Node = parse(&resource::NODES, &node)?;
        let mut csi = CsiPersistentVolume { driver: spec.attacher.clone(), ..Default::default() };
        let prefix = unique_name(&csi);
        let mut handles = node.status.volumes_in_use.iter().filter_map(|n| n.strip_prefix(&prefix));
        let is_listed = handles.any(|handle| {
            handle.clone_into(&mut csi.volume_handle);
            attachment_name(&csi, &spec.node_name) == attachment.metadata.name
        });
        Ok(is_listed && !node.is_out_of_service())
    }

    async fn detach(&self, name: &str) -> Result<()> {
        let Some(known) = self.caches.attachments.named(name) else {
            return Ok(());
        };
        self.writer.delete_object(&resource::VOLUME_ATTACHMENTS, &known.object).await
    }
}

/// What others have made is theirs. A name is made of a digest, see `attachment_name`.
fn is_ours(attachment: &str) -> bool {
    attachment.strip_prefix("csi-").is_some_and(|digest| digest.len() == 64)
}

fn is_of_driver(volume: &PersistentVolume) -> bool {
    handle(volume).is_some_and(|csi| csi.driver != LOCAL)
}

fn handle(volume: &PersistentVolume) -> Option<Cow<'_, CsiPersistentVolume>> {
    let iscsi = volume.spec.iscsi.as_deref().map(iscsi_handle);
    iscsi.map(Cow::Owned).or_else(|| migration::of_volume(volume))
}

impl Reconcile for AttachDetachController {
    type Key = String;

    async fn reconcile(&self, name: &String) -> Result<Activation> {
        let mut attachments = self.caches.attachments.by(&term::volume(name));
        attachments.retain(|attachment| is_ours(attachment.object.name()));
        let volume = self.caches.volumes.named(name);
        for attachment in attachments.iter().filter(|a| a.value.spec.attacher == ISCSI_ATTACHER) {
            self.sync_iscsi(attachment, volume.as_ref().map(|volume| &*volume.value)).await?;
        }
        let csi = volume.as_ref().and_then(|volume| handle(&volume.value));
        let csi = csi.filter(|csi| csi.driver != LOCAL && self.is_attached_first(csi));
        let (Some(volume), Some(csi)) = (&volume, csi) else {
            for attachment in &attachments {
                if !self.is_in_use(&attachment.value).await? {
                    self.detach(attachment.object.name()).await?;
                }
            }
            return Ok(Activation::of(attachments.len()));
        };
        let mut users = Users::default();
        for pod in self.users(name) {
            let pods = users.pods.entry(pod.value.node_name.clone()).or_default();
            pods.push(pod.object.name().to_owned());
        }
        for attachment in &attachments {
            let node = &attachment.value.spec.node_name;
            let known = self.caches.nodes.named(node);
            // The cache is enough to keep a volume attached, but not to detach it.
            let is_going = attachment.object.is_terminating();
            let may_detach = !users.pods.contains_key(node) && !is_going;
            if known.is_some_and(|known| has_mounted(&known.value, &csi))
                || may_detach && is_mounted(&self.writer, node, &csi).await?
            {
                users.mounted.insert(node.clone());
            }
        }
        let attachments: Vec<&VolumeAttachment> = attachments.iter().map(|a| &*a.value).collect();
        let actions = plan::volume(&volume.value, &users, &attachments);
        for action in &actions {
            self.take(&volume.value, &csi, action).await?;
        }
        Ok(Activation::of(actions.len()))
    }
}
