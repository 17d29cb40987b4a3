//! Calls drivers, and writes what came of it.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use base64::Engine;
use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target, WriteOptions};
use skiff_proto::csi::{
    ATTACHED_BY_DRIVER, Call, DriverAnswer, DriverCall, MADE_BY_DRIVER, RESIZE_PENDING, capability,
    migration,
};
use skiff_proto::grpc::csi::v1::{
    CapacityRange, ControllerExpandVolumeRequest, ControllerPublishVolumeRequest,
    ControllerUnpublishVolumeRequest, DeleteVolumeRequest, NodeExpandVolumeRequest,
    VolumeCapability,
};
use skiff_proto::model::{
    CsiPersistentVolume, PersistentVolume, PersistentVolumeClaim, Secret, SecretReference,
    VolumeAttachment,
};
use skiff_proto::storage::{
    SELECTED_NODE, class_of, is_bound, requested, selected_node, waits_for_consumer,
};
use skiff_proto::{ObjectKey, Quantity, Status, Timestamp, resource};

use super::{places, requests};
use crate::caches::csi::{PROVISIONER, concerns, is_going, is_growing};
use crate::caches::pod::{Phase, PodView};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::volumes::{SELECTOR, has_selector, is_mounted, waiting};
use crate::worker::{Activation, Reconcile};
use crate::write::{Failure, Result, Writer, remove_finalizer};

/// gRPC's codes, as drivers use them.
const NOT_FOUND: i32 = 5;
const RESOURCE_EXHAUSTED: i32 = 8;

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

/// What a driver said instead of doing it.
struct Refused {
    code: i32,
    message: String,
}

impl CsiController {
    pub fn new(context: &Context) -> Arc<Self> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("csi-controller"),
        });
        let (this, caches) = (controller.clone(), &controller.caches);
        caches.claims.subscribe(move |change| {
            if change.new.is_some_and(|claim| concerns(&claim.value)) {
                this.queue.add(Key::Claim(change.key.clone()));
            }
        });
        let this = controller.clone();
        caches.volumes.subscribe(move |change| {
            if change.new.is_some_and(|volume| is_going(&volume.value)) {
                this.queue.add(Key::Volume(change.key.name.clone()));
            }
        });
        let this = controller.clone();
        caches.attachments.subscribe(move |change| this.attachment_changed(change));
        let this = controller.clone();
        caches.csi_nodes.subscribe(move |_| this.look_again());
        let this = controller.clone();
        caches.pods.subscribe(move |change| this.pod_changed(change));
        controller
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

    /// The node where the driver is to be asked; `None`: it has programs of its own, or is nowhere.
    fn place(&self, driver: &str, volume: Option<&PersistentVolume>) -> Option<String> {
        let nodes = self.caches.csi_nodes.list();
        let known = |name: &str| {
            let node = self.caches.nodes.get(&ObjectKey::new("", name))?;
            Some((node.value.is_ready(), node.object.labels().clone()))
        };
        let nodes = nodes.iter().map(|node| &*node.value);
        places::place(driver, volume, nodes, known).map(str::to_owned)
    }

    async fn ask(
        &self,
        node: &str,
        driver: &str,
        call: Call,
    ) -> Result<std::result::Result<DriverAnswer, Refused>> {
        let target = Target::one(&resource::NODES, "", node).subresource("csi");
        let call = DriverCall { driver: driver.to_owned(), call };
        let json = Bytes::from(json!(call).to_string());
        let unreadable = |error| Failure::Json {
            resource: resource::NODES,
            object: format!("{node}/csi"),
            error,
        };
        let asked = self.writer.api.create(&target, json, &WriteOptions::default()).await;
        let answer = match asked {
            Ok(answer) => answer,
            Err(status) => return Ok(Err(Refused { code: 14, message: status.message })),
        };
        let mut answer: Value = answer.object.parse().map_err(unreadable)?;
        Ok(match serde_json::from_value(answer["answer"].take()).map_err(unreadable)? {
            DriverAnswer::Failed { code, message } => Err(Refused { code, message }),
            answer => Ok(answer),
        })
    }

    async fn secrets(&self, secret: Option<&SecretReference>) -> Result<HashMap<String, String>> {
        let Some(secret) = secret else { return Ok(HashMap::new()) };
        let target = Target::one(&resource::SECRETS, &secret.namespace, &secret.name);
        let found = self.writer.get(&target).await?;
        let found: Secret = self.writer.parse(&target.resource, &found)?;
        let engine = &base64::engine::general_purpose::STANDARD;
        let text = |value: &String| String::from_utf8(engine.decode(value).ok()?).ok();
        let texts = found.data.iter().filter_map(|(key, value)| Some((key.clone(), text(value)?)));
        Ok(texts.collect())
    }

    async fn claim(&self, claim: &Entry<PersistentVolumeClaim>) -> Result<usize> {
        let value = &claim.value;
        if !is_bound(value) {
            return self.provide(claim).await;
        }
        let Some(volume) = self.bound_volume(value) else { return Ok(0) };
        let Some(csi) = migration::of_volume(&volume.value) else { return Ok(0) };
        if is_growing(value) {
            return self.grow_on_node(claim, &volume.value, &csi).await;
        }
        self.grow(claim, &volume, &csi).await
    }

    /// Any user can write a claim that looks bound, so the volume must name it too (CVE-2019-11255).
    fn bound_volume(&self, claim: &PersistentVolumeClaim) -> Option<Entry<PersistentVolume>> {
        let volume = self.caches.volumes.get(&ObjectKey::new("", &*claim.spec.volume_name))?;
        let owner = volume.value.spec.claim_ref.as_ref()?;
        (is_bound(claim) && owner.uid == claim.metadata.uid).then_some(volume)
    }

    /// The volume that a claim wants a copy of.
    fn original(&self, claim: &PersistentVolumeClaim, driver: &str) -> Result<Option<String>> {
        let Some(source) = &claim.spec.data_source_ref else { return Ok(None) };
        let key = ObjectKey::new(&*claim.metadata.namespace, &*source.name);
        let volume = self.caches.claims.get(&key).and_then(|known| self.bound_volume(&known.value));
        let csi = volume.as_ref().and_then(|volume| migration::of_volume(&volume.value));
        let csi = csi.filter(|csi| csi.driver == driver);
        let why = || format!("the clone source {key} to be bound to a volume of {driver}");
        csi.map(|csi| Some(csi.volume_handle.clone())).ok_or_else(|| Failure::Waiting(why()))
    }

    /// Has a volume made for a claim.
    async fn provide(&self, claim: &Entry<PersistentVolumeClaim>) -> Result<usize> {
        let (value, about) = (&claim.value, reference(&claim.object));
        let driver = value.metadata.annotations.get(PROVISIONER).map_or("", String::as_str);
        let class = self.caches.storage_classes.get(&ObjectKey::new("", class_of(value)));
        let Some(class) = class else { return Ok(0) };
        let selected = selected_node(value);
        if selected.is_none() && waits_for_consumer(&class.value) {
            return Ok(0);
        }
        // What else there is has populators and snapshotters of its own.
        let source = value.spec.data_source_ref.as_ref();
        if source.is_some_and(|source| source.kind != "PersistentVolumeClaim") {
            return Ok(0);
        }
        if self.place(driver, None).is_none() {
            return Ok(0);
        }
        if has_selector(value) {
            self.not_provided(claim, SELECTOR);
            return Ok(0);
        }
        let here = selected.and_then(|node| {
            let csi = self.caches.csi_nodes.get(&ObjectKey::new("", node))?;
            let labels = self.caches.nodes.get(&ObjectKey::new("", node))?.object.labels().clone();
            Some((places::controlled(&csi.value, driver)?.clone(), labels))
        });
        let node = match (selected, &here) {
            (Some(selected), Some(_)) => selected.to_owned(),
            (Some(selected), None) => {
                let why = format!(
                    "the driver {driver} is not registered on the selected node {selected}"
                );
                self.not_provided(claim, &why);
                return self.give_node_back(claim).await;
            }
            (None, _) => self.place(driver, None).unwrap_or_default(),
        };
        let original = self.original(value, driver).inspect_err(|why| {
            self.not_provided(claim, &why.to_string());
        })?;
        let secret = requests::secret(&class.value, value, "provisioner");
        let secrets = self.secrets(secret.as_ref()).await?;
        let at = here.as_ref().map(|(driver, labels)| (driver, labels));
        let request = requests::create(value, &class.value, at, original, secrets);
        let made = match self.ask(&node, driver, Call::Create(request)).await? {
            Ok(DriverAnswer::Create(made)) => made.volume,
            Ok(_) => None,
            Err(refused) => {
                let class = class.object.name();
                let why =
                    format!("failed to provision volume with StorageClass {class:?}: {refused}");
                self.not_provided(claim, &why);
                if refused.code == RESOURCE_EXHAUSTED && selected.is_some() {
                    return self.give_node_back(claim).await;
                }
                return Err(Failure::Waiting(why));
            }
        };
        let Some(made) = made else {
            let why = format!(
                "the driver {driver} does not support dynamic provisioning: create a PersistentVolume manually"
            );
            self.not_provided(claim, &why);
            return Ok(0);
        };
        let volume = requests::volume(value, about.clone(), &class.value, driver, made);
        let mut object = json!(volume);
        object["apiVersion"] = "v1".into();
        object["kind"] = "PersistentVolume".into();
        match self.writer.create(&resource::PERSISTENT_VOLUMES, "", &object).await {
            Err(failure) if failure.status().is_some_and(Status::is_already_exists) => {}
            other => drop(other?),
        }
        let told = format!("Successfully provisioned volume {}", volume.metadata.name);
        self.recorder.normal(&about, "ProvisioningSucceeded", told);
        Ok(1)
    }

    fn not_provided(&self, claim: &Entry<PersistentVolumeClaim>, why: &str) {
        waiting::warn(&self.recorder, &self.caches, &claim.object, "ProvisioningFailed", why);
    }

    /// The scheduler is to choose again.
    async fn give_node_back(&self, claim: &Entry<PersistentVolumeClaim>) -> Result<usize> {
        let edit = |claim: &mut Value| {
            let annotations = claim.pointer_mut("/metadata/annotations");
            annotations.and_then(Value::as_object_mut).map(|all| all.remove(SELECTED_NODE));
        };
        let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
        self.writer.update(claims, &claim.object, edit).await?;
        Ok(1)
    }

    async fn grow(
        &self,
        claim: &Entry<PersistentVolumeClaim>,
        volume: &Entry<PersistentVolume>,
        csi: &CsiPersistentVolume,
    ) -> Result<usize> {
        let (wanted, about) = (requested(&claim.value), reference(&claim.object));
        let has = volume.value.spec.capacity.get("storage").map_or(0, Quantity::value);
        let Some(node) = self.place(&csi.driver, Some(&volume.value)) else { return Ok(0) };
        if wanted <= has {
            // The volume is large enough, and only the claim does not say so yet.
            return self.finish_growing(claim, &Quantity::from_bytes(has)).await.map(|()| 1);
        }
        let request = ControllerExpandVolumeRequest {
            volume_id: csi.volume_handle.clone(),
            capacity_range: Some(CapacityRange { required_bytes: wanted, limit_bytes: 0 }),
            secrets: self.secrets(csi.controller_expand_secret_ref.as_ref()).await?,
            volume_capability: Some(capability_of(&volume.value, csi)),
        };
        let (size, on_node) = match self.ask(&node, &csi.driver, Call::Expand(request)).await? {
            Ok(DriverAnswer::Expand(grown)) => {
                (grown.capacity_bytes.max(wanted), grown.node_expansion_required)
            }
            // It grows on the node alone.
            Ok(_) => (wanted, true),
            Err(refused) => {
                let why = format!("resize volume {:?} failed: {refused}", volume.object.name());
                self.recorder.warning(&about, "VolumeResizeFailed", &*why);
                return Err(Failure::Waiting(why));
            }
        };
        if on_node {
            let pending = json!([{
                "type": RESIZE_PENDING, "status": "True", "lastTransitionTime": now(),
                "message": "Waiting for user to (re-)start a pod to finish file system resize of volume on node.",
            }]);
            let edit = |claim: &mut Value| claim["status"]["conditions"] = pending;
            let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
            self.writer.update_status(claims, &claim.object, edit).await?;
            let told = "Require file system resize of volume on node";
            self.recorder.normal(&about, "FileSystemResizeRequired", told);
        }
        let size = Quantity::from_bytes(size);
        let edit = |volume: &mut Value| volume["spec"]["capacity"]["storage"] = json!(size);
        self.writer.update(&resource::PERSISTENT_VOLUMES, &volume.object, edit).await?;
        if !on_node {
            self.finish_growing(claim, &size).await?;
            let (namespace, name) = (claim.object.namespace(), claim.object.name());
            let told = format!("ExpandVolume succeeded for volume {namespace}/{name}");
            self.recorder.normal(&about, "VolumeResizeSuccessful", told);
        }
        Ok(1)
    }

    /// The kubelet of a node that has the volume lets the driver complete it.
    async fn grow_on_node(
        &self,
        claim: &Entry<PersistentVolumeClaim>,
        volume: &PersistentVolume,
        csi: &CsiPersistentVolume,
    ) -> Result<usize> {
        let key = claim.object.key();
        let pods = self.caches.pods.by(&term::claim(&key.namespace, &key.name));
        let Some(pod) = pods.iter().find(|pod| pod.value.phase == Phase::Running) else {
            return Ok(0);
        };
        // From the API: the cache may still have the old size, and the file system would stay as it is.
        let target = Target::one(&resource::PERSISTENT_VOLUMES, "", &volume.metadata.name);
        let found = self.writer.get(&target).await?;
        let volume: PersistentVolume = self.writer.parse(&target.resource, &found)?;
        let size = volume.spec.capacity.get("storage").cloned().unwrap_or_default();
        let request = NodeExpandVolumeRequest {
            volume_id: csi.volume_handle.clone(),
            capacity_range: Some(CapacityRange { required_bytes: size.value(), limit_bytes: 0 }),
            secrets: self.secrets(csi.node_expand_secret_ref.as_ref()).await?,
            ..Default::default()
        };
        let about = reference(&claim.object);
        let node = &pod.value.node_name;
        if let Err(refused) = self.ask(node, &csi.driver, Call::ExpandOnNode(request)).await? {
            let name = &volume.metadata.name;
            let why = format!("NodeExpandVolume failed for volume {name:?}: {refused}");
            self.recorder.warning(&about, "VolumeResizeFailed", &*why);
            return Err(Failure::Waiting(why));
        }
        self.finish_growing(claim, &size).await?;
        let told = format!(
            "MountVolume.NodeExpandVolume succeeded for volume {:?} {node}",
            volume.metadata.name
        );
        self.recorder.normal(&about, "FileSystemResizeSuccessful", told);
        Ok(1)
    }

    /// Writes the new size into the claim, and clears what said that it was growing. external-resizer
    /// begins no further expansion until that is cleared.
    async fn finish_growing(
        &self,
        claim: &Entry<PersistentVolumeClaim>,
        size: &Quantity,
    ) -> Result<()> {
        let edit = |claim: &mut Value| {
            claim["status"]["capacity"]["storage"] = json!(size);
            let Some(status) = claim["status"].as_object_mut() else { return };
            status.remove("allocatedResourceStatuses");
            if let Some(conditions) = status.get_mut("conditions").and_then(Value::as_array_mut) {
                conditions.retain(|c| c["type"] != RESIZE_PENDING && c["type"] != "Resizing");
            }
        };
        let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
        self.writer.update_status(claims, &claim.object, edit).await.map(drop)
    }

    /// A volume goes: from the driver, too, if it is not to be kept.
    async fn remove(&self, volume: &Entry<PersistentVolume>) -> Result<usize> {
        let name = volume.object.name();
        if !self.caches.attachments.by(&term::volume(name)).is_empty() {
            return Ok(0);
        }
        let csi = migration::of_volume(&volume.value);
        if let Some(csi) =
            csi.filter(|_| volume.value.spec.persistent_volume_reclaim_policy == "Delete")
        {
            let Some(node) = self.place(&csi.driver, Some(&volume.value)) else { return Ok(0) };
            let class = &volume.value.spec.storage_class_name;
            let class = self.caches.storage_classes.get(&ObjectKey::new("", &**class));
            let claim = volume.value.spec.claim_ref.clone().unwrap_or_default();
            let mut known = PersistentVolumeClaim::default();
            (known.metadata.namespace, known.metadata.name) = (claim.namespace, claim.name);
            known.metadata.uid = claim.uid;
            let secret =
                class.and_then(|class| requests::secret(&class.value, &known, "provisioner"));
            let request = DeleteVolumeRequest {
                volume_id: csi.volume_handle.clone(),
                secrets: self.secrets(secret.as_ref()).await?,
            };
            match self.ask(&node, &csi.driver, Call::Delete(request)).await? {
                Err(refused) if refused.code != NOT_FOUND => {
                    let why = refused.to_string();
                    self.recorder.warning(&reference(&volume.object), "VolumeFailedDelete", &*why);
                    return Err(Failure::Waiting(why));
                }
                _ => {}
            }
        }
        let edit = |volume: &mut Value| remove_finalizer(volume, MADE_BY_DRIVER);
        self.writer.update(&resource::PERSISTENT_VOLUMES, &volume.object, edit).await?;
        Ok(1)
    }

    async fn attachment(&self, attachment: &Entry<VolumeAttachment>) -> Result<usize> {
        let spec = &attachment.value.spec;
        let volume = &spec.source.persistent_volume_name;
        let volume = self.caches.volumes.get(&ObjectKey::new("", &**volume));
        let csi = volume.as_ref().and_then(|volume| migration::of_volume(&volume.value));
        let place = self.place(&spec.attacher, volume.as_ref().map(|volume| &*volume.value));
        let Some(place) = place else { return Ok(0) };
        let holds = attachment.object.index.metadata.finalizers.iter();
        let holds = holds.clone().any(|finalizer| finalizer == ATTACHED_BY_DRIVER);
        let node = self.caches.csi_nodes.get(&ObjectKey::new("", &*spec.node_name));
        let node = node.and_then(|node| {
            Some(node.value.spec.drivers.iter().find(|d| d.name == spec.attacher)?.node_id.clone())
        });
        match (attachment.object.is_terminating(), &volume, csi) {
            (true, _, csi) if holds => {
                if let (Some(node_id), Some(csi)) = (node, csi) {
                    if is_mounted(&self.writer, &spec.node_name, &csi).await? {
                        let why = format!("node {} to unmount the volume", spec.node_name);
                        return Err(Failure::Waiting(why));
                    }
                    let secrets = self.secrets(csi.controller_publish_secret_ref.as_ref()).await?;
                    let volume_id = csi.volume_handle.clone();
                    let request = ControllerUnpublishVolumeRequest { volume_id, node_id, secrets };
                    let asked = self.ask(&place, &spec.attacher, Call::Unpublish(request)).await?;
                    if let Err(refused) = asked.map(drop)
                        && refused.code != NOT_FOUND
                    {
                        return self.failed(attachment, "detachError", &refused).await;
                    }
                }
                let edit =
                    |attachment: &mut Value| remove_finalizer(attachment, ATTACHED_BY_DRIVER);
                let attachments = &resource::VOLUME_ATTACHMENTS;
                self.writer.update(attachments, &attachment.object, edit).await?;
                Ok(1)
            }
            (false, Some(volume), Some(csi)) if !attachment.value.status.attached => {
                let Some(node_id) = node else {
                    let message = format!(
                        "CSINode {} does not contain driver {}",
                        spec.node_name, spec.attacher
                    );
                    return self
                        .failed(attachment, "attachError", &Refused { code: 9, message })
                        .await;
                };
                if !holds {
                    // Before anything is attached; this change brings the next step.
                    let edit = |attachment: &mut Value| {
                        let finalizers = &mut attachment["metadata"]["finalizers"];
                        match finalizers.as_array_mut() {
                            Some(given) => given.push(ATTACHED_BY_DRIVER.into()),
                            None => *finalizers = json!([ATTACHED_BY_DRIVER]),
                        }
                    };
                    let attachments = &resource::VOLUME_ATTACHMENTS;
                    self.writer.update(attachments, &attachment.object, edit).await?;
                    return Ok(1);
                }
                let request = ControllerPublishVolumeRequest {
                    volume_id: csi.volume_handle.clone(),
                    node_id,
                    volume_capability: Some(capability_of(&volume.value, &csi)),
                    readonly: csi.read_only,
                    secrets: self.secrets(csi.controller_publish_secret_ref.as_ref()).await?,
                    volume_context: csi.volume_attributes.clone().into_iter().collect(),
                };
                let context = match self.ask(&place, &spec.attacher, Call::Publish(request)).await?
                {
                    Ok(DriverAnswer::Publish(published)) => published.publish_context,
                    // There is nothing to attach.
                    Ok(_) => HashMap::new(),
                    Err(refused) => return self.failed(attachment, "attachError", &refused).await,
                };
                let status = json!({"attached": true, "attachmentMetadata": context});
                let edit = |attachment: &mut Value| attachment["status"] = status;
                let attachments = &resource::VOLUME_ATTACHMENTS;
                self.writer.update_status(attachments, &attachment.object, edit).await?;
                Ok(1)
            }
            _ => Ok(0),
        }
    }

    /// Says why in the attachment, and tries again.
    async fn failed(
        &self,
        attachment: &Entry<VolumeAttachment>,
        field: &str,
        refused: &Refused,
    ) -> Result<usize> {
        let said = &attachment.value.status;
        let said = if field == "attachError" { &said.attach_error } else { &said.detach_error };
        let why = refused.to_string();
        if said.as_ref().is_none_or(|said| said.message != why) {
            let error = json!({"time": now(), "message": why});
            let edit = |attachment: &mut Value| {
                if !attachment["status"].is_object() {
                    attachment["status"] = json!({"attached": false});
                }
                attachment["status"][field] = error;
            };
            let attachments = &resource::VOLUME_ATTACHMENTS;
            self.writer.update_status(attachments, &attachment.object, edit).await?;
        }
        Err(Failure::Waiting(why))
    }
}

/// gRPC's way to say it.
impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 17] = [
            "OK",
            "Canceled",
            "Unknown",
            "InvalidArgument",
            "DeadlineExceeded",
            "NotFound",
            "AlreadyExists",
            "PermissionDenied",
            "ResourceExhausted",
            "FailedPrecondition",
            "Aborted",
            "OutOfRange",
            "Unimplemented",
            "Internal",
            "Unavailable",
            "DataLoss",
            "Unauthenticated",
        ];
        let name = usize::try_from(self.code).ok().and_then(|code| NAMES.get(code));
        write!(f, "rpc error: code = {} desc = {}", name.unwrap_or(&"Unknown"), self.message)
    }
}

fn now() -> Timestamp {
    Timestamp::seconds(std::time::SystemTime::now())
}

fn capability_of(volume: &PersistentVolume, csi: &CsiPersistentVolume) -> VolumeCapability {
    let spec = &volume.spec;
    let is_block = spec.volume_mode == "Block";
    capability(&spec.access_modes, is_block, &csi.fs_type, &spec.mount_options)
}

impl Reconcile for CsiController {
    type Key = Key;

    fn name(&self) -> &'static str {
        "csi"
    }

    fn queue(&self) -> &Arc<Queue<Key>> {
        &self.queue
    }

    async fn reconcile(&self, key: &Key) -> Result<Activation> {
        let done = match key {
            Key::Claim(key) => {
                let claim = self.caches.claims.get(key).filter(|claim| concerns(&claim.value));
                match claim {
                    Some(claim) => self.claim(&claim).await?,
                    None => 0,
                }
            }
            Key::Volume(name) => {
                let volume = self.caches.volumes.get(&ObjectKey::new("", &**name));
                match volume.filter(|volume| is_going(&volume.value)) {
                    Some(volume) => self.remove(&volume).await?,
                    None => 0,
                }
            }
            Key::Attachment(name) => {
                match self.caches.attachments.get(&ObjectKey::new("", &**name)) {
                    Some(attachment) => self.attachment(&attachment).await?,
                    None => 0,
                }
            }
        };
        Ok(Activation::of(done))
    }
}
