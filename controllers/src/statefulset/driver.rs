//! Carries out StatefulSet plans, and wakes the sets that a change concerns.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;
use skiff_client::Queue;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::reference;
use skiff_proto::model::{PersistentVolumeClaim, StatefulSet, StatefulSetStatus};
use skiff_proto::{Object, ObjectKey, Selector, resource};

use super::members::Members;
use super::plan::{self, Action, NewMember, Observed, Plan, Revisions};
use super::retention::Member;
use super::{claims, pod, retention};
use crate::adoption;
use crate::caches::pod::{Pod, PodView};
use crate::caches::store::removed;
use crate::caches::{Caches, read, term};
use crate::context::Context;
use crate::podcontrol::{PodControl, Told};
use crate::revisions::{History, Revision, RevisionControl, template_of};
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer, compile};

pub struct StatefulSetController {
    writer: Writer,
    caches: Arc<Caches>,
    pods: PodControl,
    revisions: RevisionControl,
    queue: Arc<Queue<ObjectKey>>,
}

impl StatefulSetController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let sets = &resource::STATEFUL_SETS;
        let pods = PodControl::new(context, sets, "StatefulSet", "statefulset-controller");
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            pods: pods.telling(told),
            revisions: RevisionControl::new(context, sets),
            queue: Queue::by_namespace(),
        });
        context.caches.stateful_sets.enqueue(&controller.queue);
        context.caches.pods.notify(&controller, Self::pod_changed);
        controller.revisions.wake_on_deletion(&controller.queue, "StatefulSet");
        context.caches.claims.notify(&controller, Self::claim_changed);
        Workers::new("statefulset", &controller, &controller.queue)
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        self.pods.observe(change).into_iter().for_each(|set| self.queue.add(set));
        let Some(pod) = change.new else { return };
        let sets = &self.caches.stateful_sets;
        for key in adoption::adopters(sets, &pod.object, |set| &set.selector) {
            if pod::ordinal(&key.name, pod.object.name()).is_some() {
                self.queue.add(key);
            }
        }
    }

    async fn execute(
        &self,
        set: &Entry<StatefulSet>,
        revisions: &[Revision],
        actions: Vec<Action>,
    ) -> Result<()> {
        let owner = &*set.object;
        let mut outcome = Ok(());
        for action in actions {
            match action {
                Action::Adopt(key) => self.pods.adopt(owner, &key).await?,
                Action::Release(key) => self.pods.release(owner, &key).await?,
                Action::Label(key) => self.label(set, &key).await?,
                Action::Create(members) => {
                    let mut ready = Vec::new();
                    for member in &members {
                        match self.claim(set, member.ordinal).await {
                            Ok(()) => ready.push(member),
                            // An old claim that is being deleted delays only its own pod.
                            Err(failure) if failure.is_race() => outcome = Err(failure),
                            // The other claims would fail too, for example because of a quota.
                            Err(failure) => {
                                outcome = Err(failure);
                                break;
                            }
                        }
                    }
                    if !ready.is_empty() {
                        let pods = ready.iter().map(|member| new_member(set, revisions, member));
                        self.pods.create(owner, pods).await?;
                    }
                }
                Action::Delete(keys) => self.pods.delete(owner, &keys).await?,
            }
        }
        outcome
    }

    /// Makes the claims of a member that are missing: without them its pod has no volumes.
    async fn claim(&self, set: &Entry<StatefulSet>, ordinal: i64) -> Result<()> {
        let owner = &*set.object;
        let pod = format!("{}-{ordinal}", owner.name());
        let known_pod = self.caches.pods.get(&ObjectKey::new(owner.namespace(), &pod));
        let uid = known_pod.as_ref().map(|pod| pod.object.uid());
        for claim in claims::of_member(set, ordinal) {
            let name = claim["metadata"]["name"].as_str().unwrap_or_default();
            let key = ObjectKey::new(owner.namespace(), name);
            let is_old = |claim: &Object| {
                claim.is_terminating() || retention::is_stale(claim, owner, &pod, uid)
            };
            let waiting = || Failure::Waiting(format!("the old claim {key} to be deleted"));
            let mut known = self.caches.claims.get(&key).map(|claim| claim.object);
            // The cache may not show yet that the previous pod owns the claim.
            if known.is_some() && uid.is_none() && retention::deletes_when_scaled(set) {
                known = self.caches.claims.fetch(&key).await?;
            }
            match known {
                Some(known) if is_old(&known) => return Err(waiting()),
                Some(_) => continue,
                None => {}
            }
            let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
            let created = self.writer.create(claims, owner.namespace(), &claim).await;
            let what =
                format!("create Claim {name} Pod {0}-{ordinal} in StatefulSet {0}", owner.name());
            match created {
                Ok(_) => {
                    let told = format!("{what} success");
                    self.pods.recorder.normal(&reference(owner), "SuccessfulCreate", told);
                }
                // The cache is late.
                Err(failure) if failure.is_already_exists() => {
                    if self.caches.claims.fetch(&key).await?.is_none_or(|live| is_old(&live)) {
                        return Err(waiting());
                    }
                }
                Err(failure) => {
                    if let Some(status) = failure.status() {
                        let told = format!("{what} failed error: {status}");
                        self.pods.recorder.warning(&reference(owner), "FailedCreate", told);
                    }
                    return Err(failure);
                }
            }
        }
        Ok(())
    }

    /// Sees to it that claims go with whom the set's policy says, before anybody goes.
    async fn own_claims(&self, set: &Entry<StatefulSet>, pods: &[Pod]) -> Result<()> {
        let members = Members::new(set, pods, SystemTime::now());
        let condemned = members.condemned.iter().map(|member| (member, true));
        let all = members.replicas.iter().map(|member| (member, false)).chain(condemned);
        for ((ordinal, pod), is_condemned) in all {
            let member = Member { name: pod.object.name(), uid: pod.object.uid(), is_condemned };
            for name in claims::names(set, *ordinal) {
                let key = ObjectKey::new(set.object.namespace(), &name);
                let mut claim = self.caches.claims.get(&key).map(|claim| claim.object);
                // Once the pod is gone, nothing would delete a claim that the cache lacks now.
                if claim.is_none() && is_condemned && retention::deletes_when_scaled(set) {
                    claim = self.caches.claims.fetch(&key).await?;
                }
                let Some(claim) = claim else { continue };
                let Some(owners) = retention::owners(set, &member, &claim) else { continue };
                let edit =
                    |value: &mut Value| value["metadata"]["ownerReferences"] = owners.clone();
                let claims = &resource::PERSISTENT_VOLUME_CLAIMS;
                self.writer.update(claims, &claim, edit).await?;
            }
        }
        Ok(())
    }

    /// A claim that was deleted together with its pod may have gone after the next pod had come.
    async fn claim_for_waiting(&self, set: &Entry<StatefulSet>, pods: &[Pod]) -> Result<()> {
        if set.value.spec.volume_claim_templates.is_empty() {
            return Ok(());
        }
        let waits = |pod: &&Pod| pod.value.node_name.is_empty() && !pod.object.is_terminating();
        for pod in pods.iter().filter(waits) {
            if let Some(ordinal) = pod::ordinal(set.object.name(), pod.object.name()) {
                self.claim(set, ordinal).await?;
            }
        }
        Ok(())
    }

    fn claim_changed(&self, change: &Change<'_, PersistentVolumeClaim>) {
        let [before, after] = [change.old, change.new].map(|claim| {
            claim.map_or(&[][..], |claim| &claim.object.index.metadata.owner_references[..])
        });
        if removed(change).is_some() || before != after {
            let claim = &change.key.name;
            let sets = self.caches.stateful_sets.by(&term::namespace(&change.key.namespace));
            let sets = sets.iter().filter(|set| claim.contains(set.object.name()));
            for set in sets.filter_map(read).filter(|set| claims::is_of_set(set, claim)) {
                self.queue.add(set.object.key());
            }
        }
    }

    async fn label(&self, set: &Entry<StatefulSet>, key: &ObjectKey) -> Result<()> {
        let ordinal = pod::ordinal(set.object.name(), &key.name);
        let Some((pod, ordinal)) = self.caches.pods.get(key).zip(ordinal) else { return Ok(()) };
        let edit = |value: &mut Value| pod::label(value, &key.name, ordinal);
        self.writer.update(&resource::PODS, &pod.object, edit).await.map(drop)
    }

    async fn write_status(&self, set: &Entry<StatefulSet>, new: StatefulSetStatus) -> Result<()> {
        if set.value.status == new {
            return Ok(());
        }
        self.writer.set_status(&resource::STATEFUL_SETS, &set.object, &new).await.map(drop)
    }

    /// Makes pods what they are to be, with the set's revisions at hand.
    async fn advance(
        &self,
        set: &Entry<StatefulSet>,
        selector: &Selector,
        revisions: &[Revision],
    ) -> Result<Activation> {
        let name = |revision: &Revision| revision.object.name().to_owned();
        let update = revisions.last().map(name).unwrap_or_default();
        let current = &set.value.status.current_revision;
        let current = revisions.iter().map(name).find(|name| name == current);
        let names = Revisions { current: current.as_ref().unwrap_or(&update), update: &update };
        let candidates = adoption::candidates(&self.caches.pods, &set.object);
        let settled = self.pods.settled(&set.object, &candidates).await?;
        let observed = Observed {
            set,
            selector,
            candidates,
            revisions: names,
            settled,
            now: SystemTime::now(),
        };
        // A pod whose labels took it out of the set must not become the owner of its claim.
        let mut selected = observed.candidates.clone();
        selected.retain(|pod| selector.matches(pod.object.labels()));
        let claimed = self.claim_for_waiting(set, &selected).await;
        self.own_claims(set, &selected).await?;
        let Plan { actions, status, recheck, in_use } = plan::plan(observed);
        let activation = Activation::of(actions.len()).recheck(recheck);
        let outcome = self.execute(set, revisions, actions).await;
        let live: HashSet<&str> =
            in_use.iter().map(String::as_str).chain([names.current, names.update]).collect();
        self.write_status(set, status).await?;
        outcome.and(claimed)?;
        let limit = set.value.spec.revision_history_limit;
        self.revisions.truncate(revisions, &live, limit).await?;
        Ok(activation.at_latest(self.pods.expectations.recheck(&set.object.key())))
    }
}

fn new_member(set: &Entry<StatefulSet>, revisions: &[Revision], member: &NewMember) -> Value {
    let revision = revisions.iter().find(|r| r.object.name() == member.revision);
    let template = revision.map_or_else(|| set.value.spec.template.clone(), template_of);
    pod::new_member(set, &template, &member.revision, member.ordinal)
}

/// Upstream tells it in other words than of other pods.
fn told(told: &Told<'_>) -> String {
    let Told { verb, pod, owner, failure } = told;
    let what = format!("{verb} Pod {pod} in StatefulSet {owner}");
    match failure {
        None => format!("{what} successful"),
        Some(status) => format!("{what} failed error: {status}"),
    }
}

impl Reconcile for StatefulSetController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        // What belongs to one that is being removed is the garbage collector's.
        let set = self.caches.stateful_sets.get(key).filter(|set| !set.object.is_terminating());
        let set = set.as_ref().and_then(read::<StatefulSet, _>);
        let Some(set) = set else {
            self.pods.expectations.forget(key);
            return Ok(Activation::default());
        };
        let spec = &set.value.spec;
        let selector = compile(&spec.selector, key)?;
        let collisions = set.value.status.collision_count;
        let history = self.revisions.history(&set.object, &selector, &spec.template, collisions);
        match history.await? {
            History::Known(revisions) => self.advance(&set, &selector, &revisions).await,
            History::Collision(next) => {
                let mut status = set.value.status.clone();
                status.collision_count = Some(next);
                self.write_status(&set, status).await?;
                Ok(Activation::of(1))
            }
        }
    }
}
