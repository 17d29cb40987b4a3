//! Observes the caches, runs the queries of plans and executes their actions.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target, WriteOptions};
use skiff_proto::csi::{CONTROLLED_DRIVERS, DriverAnswer, DriverCall, resize_status};
use skiff_proto::model::{
    PersistentVolumeClaim, Secret, SecretReference, VolumeAttachment, VolumeAttachmentStatus,
};
use skiff_proto::resource::{self, PERSISTENT_VOLUMES};
use skiff_proto::storage::class_of;
use skiff_proto::{Object, ObjectKey, Resource, Timestamp};

use super::attempts;
use super::edit::Edit;
use super::plan::{self, Action, Attempt, Observed, Plan, Query, Response};
use super::requests::volume_name;
use super::rpc::{FAILED_PRECONDITION, RpcError, UNAVAILABLE};
use crate::caches::csi::{is_going, needs_modify, needs_resize, needs_volume};
use crate::caches::pod::PodView;
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::volumes::{create_volume, is_mounted, waiting};
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer, parse};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Key {
    Claim(ObjectKey),
    /// The VolumeAttributesClass of a claim.
    Attributes(ObjectKey),
    /// The name of a volume that may have been created for a claim that does not want it any more.
    Abandoned(String),
    /// The attempts that an earlier leader recorded and did not end.
    Interrupted,
    Volume(String),
    Attachment(String),
}

impl Key {
    fn namespace(&self) -> &str {
        match self {
            Self::Claim(key) | Self::Attributes(key) => &key.namespace,
            Self::Abandoned(_) | Self::Interrupted | Self::Volume(_) | Self::Attachment(_) => "",
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim(key) => write!(f, "claim {key}"),
            Self::Attributes(key) => write!(f, "attributes of claim {key}"),
            Self::Abandoned(name) => write!(f, "abandoned volume {name}"),
            Self::Interrupted => write!(f, "interrupted attempts to create volumes"),
            Self::Volume(name) => write!(f, "volume {name}"),
            Self::Attachment(name) => write!(f, "attachment {name}"),
        }
    }
}

pub struct CsiController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<Key>>,
    recorder: Recorder,
    /// By the name of the volume, with the claim.
    attempts: Mutex<HashMap<String, (Arc<Object>, Attempt)>>,
}

impl CsiController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_tenant(Key::namespace),
            recorder: context.recorder("csi-controller"),
            attempts: Mutex::default(),
        });
        let caches = &controller.caches;
        caches.claims.notify(&controller, |this, change| {
            let Some(new) = change.new else { return };
            if change.old.is_none_or(|old| !is_same_failure(&old.value, &new.value)) {
                this.enqueue_claim(change.key, &new.value);
            }
        });
        caches.volumes.notify(&controller, |this, change| {
            if change.new.is_some_and(|volume| is_going(&volume.value)) {
                this.queue.add(Key::Volume(change.key.name.clone()));
            }
        });
        caches.attachments.notify(&controller, Self::attachment_changed);
        caches.csi_nodes.notify(&controller, |this, change| {
            let annotations = change.new.map(|node| &node.value.metadata.annotations);
            if annotations.is_some_and(|all| all.contains_key(CONTROLLED_DRIVERS)) {
                this.queue.add(Key::Interrupted);
            }
            this.look_again();
        });
        caches.pods.notify(&controller, Self::pod_changed);
        Workers::new("csi", &controller, &controller.queue)
    }

    fn attachment_changed(&self, change: &Change<'_, VolumeAttachment>) {
        // A new error message must not skip the backoff.
        let is_same = change.old.zip(change.new).is_some_and(|(old, new)| {
            let (old, new) = (&old.value.status, &new.value.status);
            let errors = |status: &VolumeAttachmentStatus| {
                (status.attach_error.is_some(), status.detach_error.is_some())
            };
            old != new && old.attached == new.attached && errors(old) == errors(new)
        });
        if !is_same {
            self.queue.add(Key::Attachment(change.key.name.clone()));
        }
        if let (Some(old), None) = (change.old, change.new) {
            // It may be all that a volume waits for.
            self.queue.add(Key::Volume(old.value.spec.source.persistent_volume_name.clone()));
        }
    }

    fn enqueue_claim(&self, key: &ObjectKey, claim: &PersistentVolumeClaim) {
        if needs_volume(claim) || needs_resize(claim) {
            self.queue.add(Key::Claim(key.clone()));
        }
        if needs_modify(claim) {
            self.queue.add(Key::Attributes(key.clone()));
        }
    }

    /// An expansion may be waiting for the volume to be mounted, or to be unused.
    fn pod_changed(&self, change: &Change<'_, PodView>) {
        for name in change.new.or(change.old).iter().flat_map(|pod| &pod.value.claims) {
            let key = ObjectKey::new(&*change.key.namespace, &**name);
            if self.caches.claims.get(&key).is_some_and(|claim| needs_resize(&claim.value)) {
                self.queue.add(Key::Claim(key));
            }
        }
    }

    /// There is another driver.
    fn look_again(&self) {
        for claim in self.caches.claims.by(term::DRIVEN) {
            self.enqueue_claim(&claim.object.key(), &claim.value);
        }
        for volume in self.caches.volumes.by(term::DRIVEN) {
            self.queue.add(Key::Volume(volume.object.name().to_owned()));
        }
        for attachment in self.caches.attachments.list() {
            self.queue.add(Key::Attachment(attachment.object.name().to_owned()));
        }
    }

    fn observe_nodes(&self) -> Observed {
        let csi_nodes = self.caches.csi_nodes.list();
        let controlled = csi_nodes
            .iter()
            .filter(|node| node.value.metadata.annotations.contains_key(CONTROLLED_DRIVERS));
        let nodes = controlled.filter_map(|node| self.caches.nodes.named(node.object.name()));
        let nodes = nodes.map(|node| (node.object.name().to_owned(), node)).collect();
        Observed { csi_nodes, nodes, ..Observed::default() }
    }

    fn observe_claim(&self, claim: &PersistentVolumeClaim) -> Observed {
        let (caches, namespace) = (&self.caches, &claim.metadata.namespace);
        let source = claim.spec.data_source_ref.as_ref().and_then(|source| {
            let claim = caches.claims.get(&ObjectKey::new(namespace, &source.name))?;
            caches.volumes.named(&claim.value.spec.volume_name).map(|volume| (claim, volume))
        });
        let name = match claim.spec.volume_name.as_str() {
            "" => &volume_name(claim),
            bound => bound,
        };
        let mut observed = Observed {
            volume: caches.volumes.named(name),
            class: caches.storage_classes.named(class_of(claim)),
            pods: caches.pods.by(&term::claim(namespace, &claim.metadata.name)),
            attempt: self.attempts.lock().get(name).map(|(_, attempt)| attempt.clone()),
            source,
            ..self.observe_nodes()
        };
        let nodes = observed.pods.iter().filter_map(|pod| caches.nodes.named(&pod.value.node_name));
        observed.nodes.extend(nodes.map(|node| (node.object.name().to_owned(), node)));
        observed
    }

    /// Queues the attempts of earlier claims with this key, and of one that needs no volume any more.
    fn enqueue_abandoned(&self, key: &ObjectKey, claim: Option<&PersistentVolumeClaim>) {
        let wanted = claim.filter(|claim| needs_volume(claim)).map(volume_name);
        for (name, (claim, _)) in &*self.attempts.lock() {
            if claim.key() == *key && wanted.as_ref() != Some(name) {
                self.queue.add(Key::Abandoned(name.clone()));
            }
        }
    }

    /// Repeats the call for a recorded claim that is gone, so that its volume gets a
    /// PersistentVolume and is then deleted.
    async fn recover(&self, claim: &Entry<PersistentVolumeClaim>) -> Result<()> {
        let (name, observed) = (volume_name(&claim.value), self.observe_claim(&claim.value));
        let current = self.caches.claims.get(&claim.object.key());
        if observed.attempt.is_some() {
            self.enqueue_abandoned(&claim.object.key(), current.as_ref().map(|c| &*c.value));
            Ok(())
        } else if observed.volume.is_some() {
            attempts::remove(&self.writer, &name).await
        } else if current.is_some_and(|c| needs_volume(&c.value) && volume_name(&c.value) == name) {
            Err(Failure::Waiting(format!("the next attempt to create the volume {name}")))
        } else {
            let plan = |observed: &Observed| plan::create(claim, observed);
            let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
            self.run(claims, &claim.object, observed, &plan).await.map(drop)
        }
    }

    /// Runs the queries of a plan until it has actions, and executes those on `object`.
    async fn run(
        &self,
        resource: &Resource,
        object: &Arc<Object>,
        mut observed: Observed,
        plan: &(dyn Fn(&Observed) -> Plan + Sync),
    ) -> Result<Activation> {
        let actions = loop {
            match plan(&observed) {
                Ok(actions) => break actions,
                Err(query) => self.query(query, object, &mut observed).await?,
            }
        };
        let activation = Activation::of(actions.len());
        for action in actions {
            self.execute(resource, object, &observed, action).await?;
        }
        Ok(activation)
    }

    async fn query(
        &self,
        query: Query,
        object: &Arc<Object>,
        observed: &mut Observed,
    ) -> Result<()> {
        match query {
            Query::Secret(secret) => observed.secret = Some(self.secret(&secret).await?),
            Query::AttributesClass(name) => {
                let target = Target::one(&resource::VOLUME_ATTRIBUTES_CLASSES, "", &name);
                let found = self.writer.find(&target).await?;
                let class = found.map(|class| parse(&target.resource, &class)).transpose()?;
                observed.attributes_class = Some(class);
            }
            Query::BeginAttempt(attempt) => {
                let name = attempt.request.name.clone();
                attempts::save(&self.writer, &name, object).await?;
                self.attempts.lock().insert(name, (object.clone(), (*attempt).clone()));
                observed.attempt = Some(*attempt);
            }
            Query::Volume(name) => {
                let volume = self.writer.get(&Target::one(&PERSISTENT_VOLUMES, "", &name)).await?;
                observed.live_volume = Some(parse(&PERSISTENT_VOLUMES, &volume)?);
            }
            Query::Mounted(node, csi) => {
                observed.is_mounted = Some(is_mounted(&self.writer, &node, &csi).await?);
            }
            Query::Call(node, call) => observed.responses.push(self.call(&node, &call).await?),
        }
        Ok(())
    }

    async fn secret(&self, secret: &SecretReference) -> Result<Option<HashMap<String, String>>> {
        let target = Target::one(&resource::SECRETS, &secret.namespace, &secret.name);
        let Some(found) = self.writer.find(&target).await? else { return Ok(None) };
        let found: Secret = parse(&target.resource, &found)?;
        let engine = &base64::engine::general_purpose::STANDARD;
        let text = |value: &String| String::from_utf8(engine.decode(value).ok()?).ok();
        let texts = found.data.iter().filter_map(|(key, value)| Some((key.clone(), text(value)?)));
        Ok(Some(texts.collect()))
    }

    async fn call(&self, node: &str, call: &DriverCall) -> Result<Response> {
        let target = Target::one(&resource::NODES, "", node).subresource("csi");
        let json = Bytes::from(json!(call).to_string());
        let unreadable = |error| Failure::Json {
            resource: resource::NODES,
            object: format!("{node}/csi"),
            error,
        };
        let response = match self.writer.api.create(&target, json, &WriteOptions::default()).await {
            Ok(response) => response,
            Err(status) => {
                // A deleted node makes no more progress.
                let code = if status.is_not_found() { FAILED_PRECONDITION } else { UNAVAILABLE };
                return Ok(Err(RpcError { code, message: status.message }));
            }
        };
        let mut response: Value = response.object.parse().map_err(unreadable)?;
        Ok(match serde_json::from_value(response["answer"].take()).map_err(unreadable)? {
            DriverAnswer::Failed { code, message } => Err(RpcError { code, message }),
            answer => Ok(answer),
        })
    }

    async fn edit(&self, resource: &Resource, object: &Object, edit: Edit) -> Result<()> {
        let apply = |value: &mut Value| edit.apply(value, Timestamp::seconds(SystemTime::now()));
        match edit.is_of_status() {
            true => self.writer.update_status(resource, object, apply).await.map(drop),
            false => self.writer.update(resource, object, apply).await.map(drop),
        }
    }

    async fn execute(
        &self,
        resource: &Resource,
        object: &Object,
        observed: &Observed,
        action: Action,
    ) -> Result<()> {
        match action {
            Action::Edit(edit) => self.edit(resource, object, edit).await?,
            Action::CreateVolume(volume) => match create_volume(&self.writer, &volume).await {
                Err(failure) if failure.is_already_exists() => {}
                other => other?,
            },
            Action::EditVolume(edit) => {
                let Some(volume) = &observed.volume else { return Ok(()) };
                self.edit(&PERSISTENT_VOLUMES, &volume.object, edit).await?;
            }
            Action::EndAttempt => {
                let Some(attempt) = &observed.attempt else { return Ok(()) };
                attempts::remove(&self.writer, &attempt.request.name).await?;
                self.attempts.lock().remove(&attempt.request.name);
            }
            Action::Normal(reason, text) => self.recorder.normal(&reference(object), reason, text),
            Action::Warning(reason, text) => {
                self.recorder.warning(&reference(object), reason, text)
            }
            Action::ProvisioningFailed(why) => {
                waiting::warn(&self.recorder, &self.caches, object, "ProvisioningFailed", &why);
            }
            Action::Retry(why) => return Err(Failure::Waiting(why)),
        }
        Ok(())
    }
}

/// True if a claim has changed only in the message of an error, which must not skip the backoff.
fn is_same_failure(old: &PersistentVolumeClaim, new: &PersistentVolumeClaim) -> bool {
    let kinds = |claim: &PersistentVolumeClaim| -> BTreeSet<String> {
        claim.status.conditions.iter().map(|condition| condition.type_.clone()).collect()
    };
    old.status.conditions != new.status.conditions
        && (kinds(old), resize_status(old), &old.spec)
            == (kinds(new), resize_status(new), &new.spec)
        && old.status.allocated_resources == new.status.allocated_resources
        && old.status.modify_volume_status == new.status.modify_volume_status
}

impl Reconcile for CsiController {
    type Key = Key;

    async fn reconcile(&self, key: &Key) -> Result<Activation> {
        let caches = &self.caches;
        match key {
            Key::Claim(name) | Key::Attributes(name) => {
                let claim = caches.claims.get(name);
                self.enqueue_abandoned(name, claim.as_ref().map(|claim| &*claim.value));
                let Some(claim) = claim else { return Ok(Activation::default()) };
                let plan = |observed: &Observed| match key {
                    Key::Claim(_) if needs_volume(&claim.value) => plan::create(&claim, observed),
                    Key::Claim(_) if needs_resize(&claim.value) => {
                        plan::resize(&claim.value, observed)
                    }
                    Key::Attributes(_) if needs_modify(&claim.value) => {
                        plan::modify(&claim.value, observed)
                    }
                    _ => Ok(Vec::new()),
                };
                let observed = self.observe_claim(&claim.value);
                self.run(&resource::PERSISTENT_VOLUME_CLAIMS, &claim.object, observed, &plan).await
            }
            Key::Abandoned(name) => {
                let found = self.attempts.lock().get(name).cloned();
                let Some((claim, attempt)) = found else { return Ok(Activation::default()) };
                let observed = Observed { attempt: Some(attempt.clone()), ..self.observe_nodes() };
                let plan = |observed: &Observed| plan::resume(&attempt, observed);
                self.run(&resource::PERSISTENT_VOLUME_CLAIMS, &claim, observed, &plan).await
            }
            Key::Interrupted => {
                let mut result = Ok(());
                for claim in attempts::claims(&self.writer).await? {
                    result = self.recover(&claim).await.and(result);
                }
                result.map(|()| Activation::default())
            }
            Key::Volume(name) => {
                let volume = caches.volumes.named(name).filter(|volume| is_going(&volume.value));
                let Some(volume) = volume else { return Ok(Activation::default()) };
                let class = caches.storage_classes.named(&volume.value.spec.storage_class_name);
                let is_attached = !caches.attachments.by(&term::volume(name)).is_empty();
                let is_being_cloned =
                    self.attempts.lock().values().any(|(_, attempt)| attempt.clones(&volume.value));
                let observed =
                    Observed { class, is_attached, is_being_cloned, ..self.observe_nodes() };
                let plan = |observed: &Observed| plan::delete(&volume.value, observed);
                self.run(&PERSISTENT_VOLUMES, &volume.object, observed, &plan).await
            }
            Key::Attachment(name) => {
                let Some(attachment) = caches.attachments.named(name) else {
                    return Ok(Activation::default());
                };
                let source = &attachment.value.spec.source;
                let volume = caches.volumes.named(&source.persistent_volume_name);
                let observed = Observed { volume, ..self.observe_nodes() };
                let plan = |observed: &Observed| plan::attachment(&attachment.value, observed);
                self.run(&resource::VOLUME_ATTACHMENTS, &attachment.object, observed, &plan).await
            }
        }
    }
}
