//! Observes the caches, runs the queries of plans and executes their actions.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine;
use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::cache::Change;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target, WriteOptions};
use skiff_proto::csi::{CONTROLLED_DRIVERS, DriverAnswer, DriverCall};
use skiff_proto::model::{PersistentVolumeClaim, Secret, SecretReference, VolumeAttachment};
use skiff_proto::resource::{self, PERSISTENT_VOLUMES};
use skiff_proto::storage::class_of;
use skiff_proto::{Object, ObjectKey, Resource, Timestamp};

use super::plan::{self, Action, Observed, Plan, Query, Response};
use super::rpc::{RpcError, UNAVAILABLE};
use crate::caches::csi::{concerns, is_going, is_growing};
use crate::caches::pod::{Phase, PodView};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::volumes::{create_volume, is_mounted, waiting};
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer, parse};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Key {
    Claim(ObjectKey),
    Volume(String),
    Attachment(String),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim(key) => write!(f, "claim {key}"),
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
}

impl CsiController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("csi-controller"),
        });
        let caches = &controller.caches;
        caches.claims.notify(&controller, |this, change| {
            if change.new.is_some_and(|claim| concerns(&claim.value)) {
                this.queue.add(Key::Claim(change.key.clone()));
            }
        });
        caches.volumes.notify(&controller, |this, change| {
            if change.new.is_some_and(|volume| is_going(&volume.value)) {
                this.queue.add(Key::Volume(change.key.name.clone()));
            }
        });
        caches.attachments.notify(&controller, Self::attachment_changed);
        caches.csi_nodes.notify(&controller, |this, _| this.look_again());
        caches.pods.notify(&controller, Self::pod_changed);
        Workers::new("csi", &controller, &controller.queue)
    }

    fn attachment_changed(&self, change: &Change<'_, VolumeAttachment>) {
        self.queue.add(Key::Attachment(change.key.name.clone()));
        if let (Some(old), None) = (change.old, change.new) {
            // It may be all that a volume waits for.
            self.queue.add(Key::Volume(old.value.spec.source.persistent_volume_name.clone()));
        }
    }

    /// A volume that has grown is told so where a pod has it.
    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let runs = |pod: Option<&crate::caches::Pod>| {
            pod.is_some_and(|pod| pod.value.phase == Phase::Running)
        };
        if let Some(pod) = change.new.filter(|_| runs(change.new) && !runs(change.old)) {
            for claim in &pod.value.claims {
                let key = ObjectKey::new(&*change.key.namespace, &**claim);
                let claim = self.caches.claims.get(&key);
                if claim.is_some_and(|claim| is_growing(&claim.value)) {
                    self.queue.add(Key::Claim(key));
                }
            }
        }
    }

    /// There is another driver.
    fn look_again(&self) {
        for claim in self.caches.claims.by(term::DRIVEN) {
            self.queue.add(Key::Claim(claim.object.key()));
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
        Observed {
            volume: caches.volumes.named(&claim.spec.volume_name),
            class: caches.storage_classes.named(class_of(claim)),
            pods: caches.pods.by(&term::claim(namespace, &claim.metadata.name)),
            source,
            ..self.observe_nodes()
        }
    }

    /// Runs the queries of a plan until it has actions, and executes those on `object`.
    async fn run(
        &self,
        resource: &Resource,
        object: &Object,
        mut observed: Observed,
        plan: &(dyn Fn(&Observed) -> Plan + Sync),
    ) -> Result<Activation> {
        let actions = loop {
            match plan(&observed) {
                Ok(actions) => break actions,
                Err(query) => self.query(query, &mut observed).await?,
            }
        };
        let activation = Activation::of(actions.len());
        for action in actions {
            self.execute(resource, object, &observed, action).await?;
        }
        Ok(activation)
    }

    async fn query(&self, query: Query, observed: &mut Observed) -> Result<()> {
        match query {
            Query::Secret(secret) => observed.secret = Some(self.secret(&secret).await?),
            Query::Volume(name) => {
                let volume = self.writer.get(&Target::one(&PERSISTENT_VOLUMES, "", &name)).await?;
                observed.live_volume = Some(parse(&PERSISTENT_VOLUMES, &volume)?);
            }
            Query::Mounted(node, csi) => {
                observed.is_mounted = Some(is_mounted(&self.writer, &node, &csi).await?);
            }
            Query::Call(node, call) => observed.response = Some(self.call(&node, &call).await?),
        }
        Ok(())
    }

    async fn secret(&self, secret: &SecretReference) -> Result<HashMap<String, String>> {
        let target = Target::one(&resource::SECRETS, &secret.namespace, &secret.name);
        let found = self.writer.get(&target).await?;
        let found: Secret = parse(&target.resource, &found)?;
        let engine = &base64::engine::general_purpose::STANDARD;
        let text = |value: &String| String::from_utf8(engine.decode(value).ok()?).ok();
        let texts = found.data.iter().filter_map(|(key, value)| Some((key.clone(), text(value)?)));
        Ok(texts.collect())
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
            Err(status) => return Ok(Err(RpcError { code: UNAVAILABLE, message: status.message })),
        };
        let mut response: Value = response.object.parse().map_err(unreadable)?;
        Ok(match serde_json::from_value(response["answer"].take()).map_err(unreadable)? {
            DriverAnswer::Failed { code, message } => Err(RpcError { code, message }),
            answer => Ok(answer),
        })
    }

    async fn execute(
        &self,
        resource: &Resource,
        object: &Object,
        observed: &Observed,
        action: Action,
    ) -> Result<()> {
        match action {
            Action::Edit(edit) => {
                let now = Timestamp::seconds(SystemTime::now());
                let apply = |value: &mut Value| edit.apply(value, now);
                match edit.is_of_status() {
                    true => self.writer.update_status(resource, object, apply).await?,
                    false => self.writer.update(resource, object, apply).await?,
                };
            }
            Action::CreateVolume(volume) => match create_volume(&self.writer, &volume).await {
                Err(failure) if failure.is_already_exists() => {}
                other => other?,
            },
            Action::ResizeVolume(size) => {
                let Some(volume) = &observed.volume else { return Ok(()) };
                let edit = |value: &mut Value| value["spec"]["capacity"]["storage"] = json!(size);
                self.writer.update(&PERSISTENT_VOLUMES, &volume.object, edit).await?;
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

impl Reconcile for CsiController {
    type Key = Key;

    async fn reconcile(&self, key: &Key) -> Result<Activation> {
        let caches = &self.caches;
        match key {
            Key::Claim(key) => {
                let claim = caches.claims.get(key).filter(|claim| concerns(&claim.value));
                let Some(claim) = claim else { return Ok(Activation::default()) };
                let observed = self.observe_claim(&claim.value);
                let plan = |observed: &Observed| plan::claim(&claim, observed);
                self.run(&resource::PERSISTENT_VOLUME_CLAIMS, &claim.object, observed, &plan).await
            }
            Key::Volume(name) => {
                let volume = caches.volumes.named(name).filter(|volume| is_going(&volume.value));
                let Some(volume) = volume else { return Ok(Activation::default()) };
                let class = caches.storage_classes.named(&volume.value.spec.storage_class_name);
                let is_attached = !caches.attachments.by(&term::volume(name)).is_empty();
                let observed = Observed { class, is_attached, ..self.observe_nodes() };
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
