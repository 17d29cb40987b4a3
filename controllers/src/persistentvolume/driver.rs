//! Takes the steps that the plan says, one write at a time, and wakes whom a change concerns.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{DeleteOptions, Queue, Target};
use skiff_proto::model::{Node, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use skiff_proto::storage::{self, LOCAL, LOCAL_NODE, VolumeSpace, class_of, selected_node};
use skiff_proto::{Object, ObjectKey, Timestamp, resource};

use super::changes::{ClaimChange, VolumeChange};
use super::plan::{self, Action, Offer};
use super::{local, reclaim};
use crate::caches::pod::PodView;
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::volumes::{create_volume, waiting};
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer, add_finalizer};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Key {
    Claim(ObjectKey),
    Volume(String),
}

impl Key {
    fn namespace(&self) -> &str {
        match self {
            Self::Claim(key) => &key.namespace,
            Self::Volume(_) => "",
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim(key) => write!(f, "claim {key}"),
            Self::Volume(name) => write!(f, "volume {name}"),
        }
    }
}

pub struct VolumeController {
    writer: Writer,
    claim_protection: Writer,
    volume_protection: Writer,
    /// Remove protection finalizers, but do not bind, provision or reclaim.
    deletion_only: bool,
    caches: Arc<Caches>,
    queue: Arc<Queue<Key>>,
    recorder: Recorder,
    /// Volumes and folders that are being given to a claim, by its uid, and that the cache does not show
    /// with it yet. So claims may choose at the same time, though they want the same.
    promised: Mutex<HashMap<String, String>>,
}

impl VolumeController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            claim_protection: context.of("pvc-protection-controller").writer,
            volume_protection: context.of("pv-protection-controller").writer,
            deletion_only: !context.config.controllers.has(crate::config::Part::VolumeBinder),
            caches: context.caches.clone(),
            queue: Queue::by_tenant(Key::namespace),
            recorder: context.recorder("persistentvolume-controller"),
            promised: Mutex::default(),
        });
        context.caches.claims.notify(&controller, Self::claim_changed);
        context.caches.volumes.notify(&controller, Self::volume_changed);
        context.caches.storage_classes.notify(&controller, |this, _| this.wake_waiting());
        context.caches.pods.notify(&controller, Self::pod_changed);
        context.caches.nodes.notify(&controller, Self::node_changed);
        Workers::new("persistentvolume", &controller, &controller.queue)
    }

    fn claim_changed(&self, change: &Change<'_, PersistentVolumeClaim>) {
        self.wake_with_clones(change.key.clone());
        // A volume names its claim before the claim names the volume.
        if change.old.is_some_and(|claim| claim.value.spec.volume_name.is_empty()) {
            let key = change.key;
            for volume in self.caches.volumes.by(&term::kept(&key.namespace, &key.name)) {
                self.queue.add(Key::Volume(volume.object.name().to_owned()));
            }
        }
        for claim in change.old.into_iter().chain(change.new) {
            let name = &claim.value.spec.volume_name;
            if !name.is_empty() {
                self.queue.add(Key::Volume(name.clone()));
            }
        }
    }

    fn volume_changed(&self, change: &Change<'_, PersistentVolume>) {
        self.queue.add(Key::Volume(change.key.name.clone()));
        for claim in self.caches.claims.by(&term::awaiting(&change.key.name)) {
            self.queue.add(Key::Claim(claim.object.key()));
        }
        for volume in change.old.into_iter().chain(change.new) {
            if let Some(claim) = &volume.value.spec.claim_ref {
                self.wake_with_clones(ObjectKey::new(&*claim.namespace, &*claim.name));
            }
        }
        if change.new.is_some_and(|volume| volume.value.spec.claim_ref.is_none()) {
            self.wake_waiting();
            return;
        }
        // Another claim may wait for the name that a `pathPattern` gave its folder.
        let gone = change.old.filter(|_| change.new.is_none());
        let csi = gone.and_then(|volume| volume.value.spec.csi.as_ref());
        let has_own_name = |handle: &str| handle.ends_with(&*change.key.name);
        if csi.is_some_and(|csi| csi.driver == LOCAL && !has_own_name(&csi.volume_handle)) {
            self.wake_waiting();
        }
        let mut promised = self.promised.lock();
        promised.remove(&change.key.name);
        if let Some(folder) = change.new.or(change.old).and_then(|volume| folder(&volume.value)) {
            promised.remove(&folder);
        }
    }

    fn wake_with_clones(&self, claim: ObjectKey) {
        for clone in self.caches.claims.by(&term::clone_of(&claim.namespace, &claim.name)) {
            self.queue.add(Key::Claim(clone.object.key()));
        }
        self.queue.add(Key::Claim(claim));
    }

    fn wake_waiting(&self) {
        for claim in self.caches.claims.by(term::OPEN) {
            self.queue.add(Key::Claim(claim.object.key()));
        }
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let namespace = &*change.key.namespace;
        let kept = change
            .old
            .filter(|old| change.new.is_some_and(|new| new.object.uid() == old.object.uid()));
        // A pod that is gone or replaced may have been the last to use a claim.
        if change.old.is_some() && kept.is_none() {
            for claim in self.caches.claims.by(&term::leaving(namespace)) {
                self.queue.add(Key::Claim(claim.object.key()));
            }
        }
        // The scheduler has found no node for it, or it has just got one, or it may have stopped.
        if let Some(pod) = change.new
            && (kept.map_or(!pod.value.node_name.is_empty(), |old| old.value.node_name.is_empty())
                || pod.object.is_terminating())
        {
            for claim in &pod.value.claims {
                self.queue.add(Key::Claim(ObjectKey::new(namespace, &**claim)));
            }
        }
    }

    /// Claims may wait for room to grow, and volumes for who has gone.
    fn node_changed(&self, change: &Change<'_, Node>) {
        let (old, new) = (change.old.map(space), change.new.map(space));
        let usable = |space: &VolumeSpace| {
            let paths = space.node_paths.as_ref()?.keys();
            Some(paths.filter(|path| space.free(Some(path)).is_ok()).cloned().collect::<Vec<_>>())
        };
        if old.as_ref().and_then(usable) != new.as_ref().and_then(usable)
            || change.old.map(takes_pods) != change.new.map(takes_pods)
        {
            self.wake_waiting();
        }
        if old != new {
            let mut open = self.caches.claims.by(term::OPEN);
            open.retain(|claim| self.is_local_and_immediate(&claim.value));
            for claim in self.caches.claims.by(term::GROWING).into_iter().chain(open) {
                self.queue.add(Key::Claim(claim.object.key()));
            }
        }
        if change.new.is_none() {
            for volume in self.caches.volumes.by(&term::leaving("")) {
                self.queue.add(Key::Volume(volume.object.name().to_owned()));
            }
        }
    }

    fn is_local_and_immediate(&self, claim: &PersistentVolumeClaim) -> bool {
        self.caches.storage_classes.named(class_of(claim)).is_some_and(|class| {
            class.value.provisioner == LOCAL && !storage::waits_for_consumer(&class.value)
        })
    }

    /// Whether the one node that can remove the volume's folder is no longer in the cluster.
    fn is_forsaken(&self, volume: &PersistentVolume) -> bool {
        let home = volume.metadata.labels.get(LOCAL_NODE);
        home.is_some_and(|home| self.caches.nodes.named(home).is_none())
    }

    async fn plan_claim(&self, claim: &Entry<PersistentVolumeClaim>) -> Result<Vec<Action>> {
        if claim.object.is_terminating() {
            // The cache may not show a pod that was just placed.
            let all = Target::all(&resource::PODS, claim.object.namespace());
            let pods = self.writer.list(&all).await?;
            let mut pods: Vec<Pod> = pods.iter().filter_map(|pod| pod.parse().ok()).collect();
            let actions = plan::leaving(&claim.value, &pods);
            // There may never be an event for a pod that the cache lacks.
            let cached = self.cached_users(claim);
            pods.retain(|pod| cached.iter().any(|known| known.object.uid() == pod.metadata.uid));
            if plan::leaving(&claim.value, &pods) != actions {
                return Err(Failure::Waiting("the claim's pod to appear in the cache".into()));
            }
            return Ok(actions);
        }
        if self.deletion_only {
            return Ok(Vec::new());
        }
        match self.node_of_bound_user(claim).await? {
            Some(node) => Ok(vec![Action::Claim(ClaimChange::SelectNode(node))]),
            None => self.choose(claim),
        }
    }

    fn cached_users(&self, claim: &Entry<PersistentVolumeClaim>) -> Vec<Entry<PodView>> {
        self.caches.pods.by(&term::claim(claim.object.namespace(), claim.object.name()))
    }

    /// The node for a `skiff-local` claim whose pod is already bound, as when the claim was replaced
    /// during the binding. The scheduler does not look at that pod again.
    async fn node_of_bound_user(
        &self,
        claim: &Entry<PersistentVolumeClaim>,
    ) -> Result<Option<String>> {
        if !claim.value.spec.volume_name.is_empty() || selected_node(&claim.value).is_some() {
            return Ok(None);
        }
        let class = self.caches.storage_classes.named(class_of(&claim.value));
        let Some(class) = class.filter(|class| class.value.provisioner == LOCAL) else {
            return Ok(None);
        };
        for pod in self.cached_users(claim) {
            let node = self.caches.nodes.named(&pod.value.node_name);
            if node.is_some_and(|node| storage::is_made_for(&class.value, node.object.labels()))
                // The cache may still have the pod of an earlier claim.
                && let Some(live) = self.writer.find(&Target::of(&resource::PODS, &pod.object)).await?
                && live.uid() == pod.object.uid()
                && !live.is_terminating()
            {
                return Ok(Some(pod.value.node_name.clone()));
            }
        }
        Ok(None)
    }

    /// What a claim may have, or has.
    fn offered(
        &self,
        claim: &PersistentVolumeClaim,
        class: Option<&StorageClass>,
    ) -> Vec<Entry<PersistentVolume>> {
        let (volumes, name) = (&self.caches.volumes, &claim.spec.volume_name);
        if !name.is_empty() {
            return volumes.named(name).into_iter().collect();
        }
        let mut offered = volumes.by(&term::free(class_of(claim)));
        // A folder's name must be new among those of all volumes.
        if let Some(folder) = class.and_then(|class| local::handle(claim, class).ok()) {
            offered.extend(volumes.by(&term::folder(&folder)));
            offered.extend(volumes.named(&folder));
        }
        offered.extend(volumes.by(&term::kept(&claim.metadata.namespace, &claim.metadata.name)));
        offered
    }

    /// The node that has the claim's folder.
    fn home_of(&self, claim: &PersistentVolumeClaim) -> Option<Entry<Node>> {
        let volume = self.caches.volumes.named(&claim.spec.volume_name)?;
        self.caches.nodes.named(volume.object.labels().get(LOCAL_NODE)?)
    }

    fn choose(&self, claim: &Entry<PersistentVolumeClaim>) -> Result<Vec<Action>> {
        let classes = self.caches.storage_classes.list();
        let classes: Vec<&StorageClass> = classes.iter().map(|class| &*class.value).collect();
        let class = classes.iter().find(|c| c.metadata.name == class_of(&claim.value)).copied();
        let uid = claim.object.uid();
        let node = selected_node(&claim.value);
        let node = node.and_then(|node| self.caches.nodes.named(node));
        // Waiting pods and the room of all nodes matter only until the claim has a node or a volume.
        let is_open = node.is_none() && claim.value.spec.volume_name.is_empty();
        let (mut nodes, waiting) = match is_open {
            true => (self.caches.nodes.list(), waiting::pods(&self.caches, &claim.object)),
            false => (Vec::from_iter(self.home_of(&claim.value).or(node.clone())), Vec::new()),
        };
        // Without the scheduler, only nodes that take any pod are candidates.
        if let Some(class) = class.filter(|class| is_open && !storage::waits_for_consumer(class)) {
            nodes.retain(|node| {
                takes_pods(node) && storage::is_made_for(class, node.object.labels())
            });
        }
        let node = node.as_ref().map(|node| node.object.labels());
        let spaces = &Vec::from_iter(nodes.iter().map(|node| (node.object.name(), space(node))));
        let source = storage::source_claim(&claim.value).and_then(|name| {
            let source = self.caches.claims.get(&ObjectKey::new(claim.object.namespace(), name))?;
            Some((self.caches.volumes.named(&source.value.spec.volume_name), source))
        });
        let source = source
            .as_ref()
            .map(|(volume, claim)| (&*claim.value, volume.as_ref().map(|volume| &*volume.value)));
        let has_bound_pod = claim.value.spec.volume_name.is_empty()
            && self.cached_users(claim).iter().any(|pod| !pod.value.node_name.is_empty());
        let waiting: &Vec<String> = &waiting.iter().map(|p| p.object.name().to_owned()).collect();
        let mut promised = self.promised.lock();
        let mut volumes = self.offered(&claim.value, class);
        volumes.retain(|volume| promised.get(volume.object.name()).is_none_or(|to| to == uid));
        let volumes: Vec<&PersistentVolume> = volumes.iter().map(|v| &*v.value).collect();
        let (volumes, classes) = (&volumes, &classes);
        let offer = Offer { volumes, classes, node, spaces, source, has_bound_pod, waiting };
        let actions = plan::claim(&claim.value, &offer);
        let taken = actions.iter().find_map(|action| match action {
            Action::Volume(name, VolumeChange::Reserve(_)) => Some(name.clone()),
            Action::Make(volume) => folder(volume),
            _ => None,
        });
        if let Some(taken) = taken {
            if promised.get(&taken).is_some_and(|to| to != uid) {
                return Err(Failure::Waiting(format!(
                    "the volume that uses {taken} to appear in the cache"
                )));
            }
            promised.insert(taken, uid.to_owned());
        }
        Ok(actions)
    }

    /// The claim that a volume names. The API must confirm that there is none, since a volume
    /// without a claim may be removed.
    async fn claim_of(
        &self,
        volume: &PersistentVolume,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>> {
        let kept = volume.spec.claim_ref.as_ref().filter(|kept| !kept.uid.is_empty());
        let Some(kept) = kept else { return Ok(None) };
        let known = self.caches.claims.get(&ObjectKey::new(&*kept.namespace, &*kept.name));
        if let Some(known) = known.filter(|known| known.object.uid() == kept.uid) {
            return Ok(Some(known.value));
        }
        let target = Target::one(&resource::PERSISTENT_VOLUME_CLAIMS, &kept.namespace, &kept.name);
        let found = self.writer.find(&target).await?.filter(|found| found.uid() == kept.uid);
        match found {
            // There may never be an event for a claim that the cache lacks.
            Some(_) => Err(Failure::Waiting("the volume's claim to appear in the cache".into())),
            None => Ok(None),
        }
    }

    /// Where a volume can be, nodes that are ready first; of interest when it is to be emptied there.
    fn nodes_of(&self, volume: &PersistentVolume) -> Vec<String> {
        if volume.spec.persistent_volume_reclaim_policy != "Recycle" {
            return Vec::new();
        }
        let mut nodes = self.caches.nodes.list();
        nodes.sort_by_key(|node| !node.value.is_ready());
        let nodes = nodes.iter().map(|node| (node.object.name(), node.object.labels()));
        let reached = nodes.filter(|(name, labels)| storage::reaches(volume, name, labels));
        reached.map(|(name, _)| name.to_owned()).collect()
    }

    /// Takes the first step that writes: its event brings the next, with what is there then.
    async fn take(&self, about: &Arc<Object>, actions: &[Action]) -> Result<()> {
        let (mut written, is_claim) = (false, about.index.kind == "PersistentVolumeClaim");
        for action in actions {
            match action {
                Action::Tell { warning: true, reason, message } if is_claim => {
                    waiting::warn(&self.recorder, &self.caches, about, reason, message);
                }
                Action::Tell { warning: true, reason, message } => {
                    self.recorder.warning(&reference(about), reason, message);
                }
                Action::Tell { reason, message, .. } => {
                    self.recorder.normal(&reference(about), reason, message);
                }
                write if !written => {
                    self.write(about, write).await?;
                    written = true;
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn write(&self, about: &Arc<Object>, action: &Action) -> Result<()> {
        let (claims, volumes) =
            (&resource::PERSISTENT_VOLUME_CLAIMS, &resource::PERSISTENT_VOLUMES);
        // A volume's plan holds only for the version that it was made from.
        let known = |name: &str| match about.index.kind == "PersistentVolume" {
            true => Some(about.clone()),
            false => self.caches.volumes.named(name).map(|known| known.object),
        };
        let writer = match action {
            Action::Claim(ClaimChange::Unprotect) => &self.claim_protection,
            Action::Volume(_, VolumeChange::Unprotect) => &self.volume_protection,
            _ => &self.writer,
        };
        match action {
            Action::Tell { .. } => {}
            Action::Claim(change) => {
                let now = Timestamp::seconds(SystemTime::now());
                let edit = |claim: &mut Value| change.apply(claim, now);
                match change.is_of_status() {
                    true => self.writer.update_status(claims, about, edit).await?,
                    false => writer.update(claims, about, edit).await?,
                };
            }
            Action::Volume(name, change) => {
                let Some(volume) = known(name) else {
                    self.promised.lock().remove(name);
                    return Ok(());
                };
                let edit = |volume: &mut Value| change.apply(volume);
                let written = match change.is_of_status() {
                    true => self.writer.update_status(volumes, &volume, edit).await,
                    false => writer.update(volumes, &volume, edit).await,
                };
                if written.is_err() {
                    self.promised.lock().remove(name);
                }
                written?;
            }
            Action::Make(volume) => {
                let made = create_volume(&self.writer, volume).await;
                if let (Err(_), Some(folder)) = (&made, folder(volume)) {
                    self.promised.lock().remove(&folder);
                }
                made?;
            }
            Action::Delete(name) => {
                let Some(volume) = known(name) else { return Ok(()) };
                let target = Target::of(volumes, &volume);
                let options = DeleteOptions {
                    // What was changed since, to be kept say, is looked at again.
                    resource_version: volume.resource_version().into(),
                    ..Default::default()
                };
                self.writer.delete(&target, volume.uid(), options).await?;
            }
        }
        Ok(())
    }
}

fn takes_pods(node: &Entry<Node>) -> bool {
    let spec = &node.value.spec;
    node.value.is_ready()
        && !spec.unschedulable
        && spec.taints.iter().all(|taint| taint.effect == "PreferNoSchedule")
}

fn space(node: &Entry<Node>) -> VolumeSpace {
    VolumeSpace::read(&node.value.metadata.annotations)
}

/// The folder behind a volume, and its node.
fn folder(volume: &PersistentVolume) -> Option<String> {
    let csi = volume.spec.csi.as_ref().filter(|csi| csi.driver == LOCAL)?;
    let node = volume.metadata.labels.get(LOCAL_NODE)?;
    Some(format!("the directory {} on {node}", csi.volume_handle))
}

/// True if an update, such as `kubectl replace`, has dropped the finalizer.
fn lacks(object: &Object, finalizer: &str) -> bool {
    !object.is_terminating()
        && object.index.metadata.finalizers.iter().all(|name| name != finalizer)
}

impl Reconcile for VolumeController {
    type Key = Key;
    const OVERBOOKED: usize = 4;

    async fn reconcile(&self, key: &Key) -> Result<Activation> {
        let (object, actions) = match key {
            Key::Claim(key) => {
                let Some(claim) = self.caches.claims.get(key) else {
                    return Ok(Activation::default());
                };
                if lacks(&claim.object, storage::CLAIM_PROTECTION) {
                    let protect =
                        |claim: &mut Value| add_finalizer(claim, storage::CLAIM_PROTECTION);
                    let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
                    self.claim_protection.update(claims, &claim.object, protect).await?;
                    return Ok(Activation::of(1));
                }
                let actions = self.plan_claim(&claim).await?;
                (claim.object, actions)
            }
            Key::Volume(name) => {
                let Some(volume) = self.caches.volumes.named(name) else {
                    return Ok(Activation::default());
                };
                if lacks(&volume.object, storage::VOLUME_PROTECTION) {
                    let protect =
                        |volume: &mut Value| add_finalizer(volume, storage::VOLUME_PROTECTION);
                    let volumes = &resource::PERSISTENT_VOLUMES;
                    self.volume_protection.update(volumes, &volume.object, protect).await?;
                    return Ok(Activation::of(1));
                }
                let claim = self.claim_of(&volume.value).await?;
                let nodes = self.nodes_of(&volume.value);
                let mut actions = reclaim::volume(&volume.value, claim.as_deref(), &nodes);
                if self.is_forsaken(&volume.value) {
                    actions.extend(reclaim::forsaken(&volume.value));
                }
                if self.deletion_only {
                    actions
                        .retain(|step| matches!(step, Action::Volume(_, VolumeChange::Unprotect)));
                }
                (volume.object, actions)
            }
        };
        self.take(&object, &actions).await?;
        Ok(Activation::of(actions.len()))
    }
}
