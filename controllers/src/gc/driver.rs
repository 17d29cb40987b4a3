//! Carries out the garbage collector's plans. The graph may be behind: before anything
//! goes, the server is asked about the object and about owners that the graph lacks.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;
use skiff_client::event::{Recorder, reference};
use skiff_client::{DeleteOptions, Target};
use skiff_proto::status::reason;
use skiff_proto::{CHECK_OWNER_NAMESPACES_SINCE, Object, OwnerReference, Timestamp, resource};

use super::plan::{self, Action, Observed, Owner};
use crate::context::Context;
use crate::graph::{FOREGROUND, Feed, ORPHAN, OwnerState, Suspect, Uid};
use crate::ownership;
use crate::stored_time::unless_in_future;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, remove_finalizer};

pub struct GarbageCollector {
    writer: Writer,
    feed: Arc<Feed>,
    recorder: Recorder,
    started: Timestamp,
}

impl GarbageCollector {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let Context { writer, feed, .. } = context;
        let controller = Arc::new(Self {
            writer: writer.clone(),
            feed: feed.clone(),
            recorder: context.recorder("garbage-collector-controller"),
            started: Timestamp::seconds(SystemTime::now()),
        });
        Workers::new("garbage-collector", &controller, &controller.feed.suspects)
    }

    fn target(&self, uid: &str) -> Option<Target> {
        let graph = self.feed.graph();
        let node = graph.node(uid)?;
        let resource = self.feed.resource(node.resource)?;
        Some(Target::one(&resource, &node.key.namespace, &node.key.name))
    }

    /// The object as the server has it, if it is still the same one.
    async fn live(&self, uid: &str) -> Result<Option<(Target, Arc<Object>)>> {
        let Some(target) = self.target(uid) else { return Ok(None) };
        let live = self.writer.find(&target).await?.filter(|object| object.uid() == uid);
        Ok(live.map(|object| (target, object)))
    }

    /// True if a version that allowed owners in other namespaces may have stored the object.
    /// In an upgraded cluster, the first call records when that ended.
    async fn predates_namespace_check(&self, object: &Object) -> Result<bool> {
        let system = Target::one(&resource::NAMESPACES, "", "kube-system");
        let Some(system) = self.writer.find(&system).await? else { return Ok(true) };
        let metadata = &system.parse::<Value>().unwrap_or_default()["metadata"];
        let recorded = metadata["annotations"][CHECK_OWNER_NAMESPACES_SINCE].as_str();
        let recorded = recorded.and_then(Timestamp::parse);
        if recorded.is_none() {
            let record = |namespace: &mut Value| {
                let annotations = &mut namespace["metadata"]["annotations"];
                annotations[CHECK_OWNER_NAMESPACES_SINCE] = self.started.to_string().into();
            };
            self.writer.update(&resource::NAMESPACES, &system, record).await?;
        }
        let created = unless_in_future(object.index.metadata.creation_timestamp, SystemTime::now());
        Ok(created.is_none_or(|created| created <= recorded.unwrap_or(self.started)))
    }

    /// Reports an owner in another namespace. Returns true if the reference counts as absent.
    async fn is_invalid(&self, dependent: &Object, owner: &OwnerReference) -> Result<bool> {
        if !self.feed.graph().is_elsewhere(&owner.uid, dependent.namespace()) {
            return Ok(false);
        }
        let (is_invalid, consequence) = if dependent.namespace().is_empty() {
            (false, "A cluster-scoped object cannot have such an owner")
        } else if self.predates_namespace_check(dependent).await? {
            (false, "The object is kept because an earlier version stored it. Remove the reference")
        } else {
            (true, "It counts as absent")
        };
        let OwnerReference { kind, name, .. } = owner;
        let message = format!("The owner {kind} {name} is in another namespace. {consequence}.");
        self.recorder.warning(&reference(dependent), "OwnerRefInvalidNamespace", message);
        Ok(is_invalid)
    }

    async fn owner(&self, dependent: &Object, owner: &OwnerReference) -> Result<Owner> {
        if self.is_invalid(dependent, owner).await? {
            return Ok(Owner::Dangling);
        }
        let namespace = dependent.namespace();
        match self.feed.graph().owner_state(&owner.uid) {
            Some(OwnerState::Present) => return Ok(Owner::Solid),
            Some(OwnerState::WaitingForDependents) => return Ok(Owner::Waiting),
            None => {}
        }
        let Some(info) = self.feed.of_kind(&owner.api_version, &owner.kind) else {
            // A definition goes right after its objects: then nobody can be asked about them.
            if self.feed.graph().was_deleted(&owner.uid) {
                return Ok(Owner::Dangling);
            }
            tracing::debug!(
                owner = owner.name,
                kind = owner.kind,
                "the owner's kind is not served, keeping the object"
            );
            return Ok(Owner::Solid);
        };
        let namespace = if info.namespaced { namespace } else { "" };
        if info.namespaced && namespace.is_empty() {
            // A cluster-scoped object cannot be owned from a namespace.
            return Ok(Owner::Solid);
        }
        let found = self.writer.find(&Target::one(&info.resource, namespace, &owner.name)).await?;
        Ok(match found.filter(|object| object.uid() == owner.uid) {
            None => Owner::Dangling,
            Some(object) if object.is_terminating() && has(&object, FOREGROUND) => Owner::Waiting,
            Some(_) => Owner::Solid,
        })
    }

    async fn execute(&self, target: &Target, live: &Object, action: Action) -> Result<()> {
        match action {
            Action::OrphanDependents(uids) => {
                let owner = live.uid();
                self.edit_all(&uids, |value| ownership::release(value, owner)).await?;
            }
            Action::Unblock(uids) => {
                let owner = live.uid();
                self.edit_all(&uids, |value| unblock(value, owner)).await?;
            }
            Action::RemoveFinalizer(finalizer) => {
                let edit = |value: &mut Value| remove_finalizer(value, finalizer);
                self.writer.update(&target.resource, live, edit).await?;
            }
            Action::LookAt(uids) => self.feed.suspect(uids),
            Action::DropOwners(uids) => {
                let edit = |v: &mut Value| uids.iter().for_each(|uid| ownership::release(v, uid));
                self.writer.update(&target.resource, live, edit).await?;
            }
            Action::Delete(propagation) => {
                // Of exactly what was judged: with an owner added since, it stays.
                let resource_version = live.resource_version().to_owned();
                let options = DeleteOptions { propagation, resource_version, ..Default::default() };
                let key = live.key();
                tracing::debug!(resource = %target.resource, object = %key, ?propagation, "no owner left, deleting");
                self.writer.delete(target, live.uid(), options).await?;
            }
        }
        Ok(())
    }

    async fn edit_all(&self, uids: &[Uid], edit: impl Fn(&mut Value)) -> Result<()> {
        for uid in uids {
            if let Some((target, live)) = self.live(uid).await? {
                self.writer.update(&target.resource, &live, |value| edit(value)).await?;
            }
        }
        Ok(())
    }
}

fn has(object: &Object, finalizer: &str) -> bool {
    object.index.metadata.finalizers.iter().any(|f| f == finalizer)
}

fn unblock(object: &mut Value, owner_uid: &str) {
    let references = object.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut);
    for reference in references.into_iter().flatten() {
        if reference["uid"] == owner_uid {
            reference["blockOwnerDeletion"] = false.into();
        }
    }
}

impl Reconcile for GarbageCollector {
    type Key = Suspect;

    async fn reconcile(&self, Suspect { uid, .. }: &Suspect) -> Result<Activation> {
        let Some((target, live)) = self.live(uid).await? else {
            return Ok(Activation::default());
        };
        let mut owners = Vec::new();
        for owner in &live.index.metadata.owner_references {
            owners.push((owner.uid.clone(), self.owner(&live, owner).await?));
        }
        let dependents = self.feed.graph().dependents(uid);
        let observed = Observed {
            terminating: live.is_terminating(),
            foreground: has(&live, FOREGROUND),
            orphan: has(&live, ORPHAN),
            owners,
            dependents,
        };
        let actions = plan::plan(observed);
        let activation = Activation::of(actions.len());
        for action in actions {
            let done = self.execute(&target, &live, action).await;
            // Somebody may have removed it meanwhile.
            if let Err(failure) = done {
                if failure.status().is_some_and(|s| s.is(reason::NOT_FOUND)) {
                    return Ok(Activation::default());
                }
                return Err(failure);
            }
        }
        Ok(activation)
    }
}
