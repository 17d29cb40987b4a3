//! What to do for one StatefulSet: claim pods, make or remove some, replace old ones, report. The
//! order is upstream's: scaling goes before updating. Pure.

use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;
use skiff_proto::model::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use skiff_proto::{IntOrString, ObjectKey, Selector};

use super::members::{Members, Scale};
use super::pod;
use crate::caches::pod::Pod;
use crate::ownership::Owner;
use crate::podcontrol::{Claimed, claim};

/// Of a set that is not being removed.
pub struct Observed<'a> {
    pub set: &'a Entry<StatefulSet>,
    pub selector: &'a Selector,
    /// Pods that name this set as their controller, and those without any.
    pub candidates: Vec<Pod>,
    pub revisions: Revisions<'a>,
    /// Whether the cache shows all that was made and removed before.
    pub settled: bool,
    pub now: SystemTime,
}

/// Names of ControllerRevisions.
#[derive(Debug, Clone, Copy)]
pub struct Revisions<'a> {
    /// What the set was when its last rollout was done.
    pub current: &'a str,
    /// What it is to be.
    pub update: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Adopt(ObjectKey),
    Release(ObjectKey),
    /// Puts back the labels of its identity.
    Label(ObjectKey),
    Create(Vec<NewMember>),
    Delete(Vec<ObjectKey>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMember {
    pub ordinal: i64,
    pub revision: String,
}

#[derive(Debug)]
pub struct Plan {
    pub actions: Vec<Action>,
    pub status: StatefulSetStatus,
    pub recheck: Option<Duration>,
    /// Revisions of pods that are there.
    pub in_use: Vec<String>,
}

pub fn plan(observed: Observed<'_>) -> Plan {
    let Observed { set, selector, mut candidates, revisions, settled, now } = observed;
    let name = set.object.name();
    // Others are none of its business, whatever their labels say.
    candidates.retain(|pod| pod::ordinal(name, pod.object.name()).is_some());
    let owner = Owner { uid: set.object.uid(), selector, terminating: false };
    let Claimed { pods, adopt, release } = claim(&owner, candidates, |_| true);
    let adopt = adopt.into_iter().map(Action::Adopt);
    let mut actions: Vec<Action> = adopt.chain(release.into_iter().map(Action::Release)).collect();
    let members = Members::new(set, &pods, now);
    let mut status = counted(set, &members, revisions);
    if settled {
        let unlabelled = members.replicas.iter().filter(|(ordinal, pod)| {
            !pod.object.is_terminating() && !pod::is_labelled(&pod.object, **ordinal)
        });
        actions.extend(unlabelled.map(|(_, pod)| Action::Label(pod.object.key())));
        actions.extend(step(set, &members, revisions, &mut status));
    }
    conclude(set, &mut status);
    let in_use = pods.iter().map(|pod| pod::revision(&pod.object).to_owned()).collect();
    Plan { actions, status, recheck: members.next_availability(), in_use }
}

fn step(
    set: &Entry<StatefulSet>,
    members: &Members<'_>,
    revisions: Revisions<'_>,
    status: &mut StatefulSetStatus,
) -> Option<Action> {
    let spec = &set.value.spec;
    let scale = match spec.pod_management_policy.as_str() {
        "Parallel" => members.scale_at_once(),
        _ => members.scale_in_order(),
    };
    match scale {
        Scale::Wait => return None,
        Scale::Delete(pods) => return Some(Action::Delete(pods)),
        Scale::Create(ordinals) => {
            let first_updated = first_updated_ordinal(set, members, revisions);
            let new = |ordinal| {
                let revision =
                    if ordinal < first_updated { revisions.current } else { revisions.update };
                NewMember { ordinal, revision: revision.to_owned() }
            };
            return Some(Action::Create(ordinals.into_iter().map(new).collect()));
        }
        Scale::Done => {}
    }
    if spec.update_strategy.type_ == "OnDelete" {
        return None;
    }
    let outdated = members.outdated(revisions.update, partition(spec), max_unavailable(spec));
    let current = outdated.iter().filter(|pod| pod::revision(&pod.object) == revisions.current);
    status.current_replicas -= count(current.count());
    let keys: Vec<ObjectKey> = outdated.iter().map(|pod| pod.object.key()).collect();
    (!keys.is_empty()).then_some(Action::Delete(keys))
}

fn partition(spec: &StatefulSetSpec) -> i64 {
    let rolling = spec.update_strategy.rolling_update.as_ref();
    i64::from(rolling.and_then(|rolling| rolling.partition).unwrap_or(0))
}

/// At least one: otherwise nothing could move.
fn max_unavailable(spec: &StatefulSetSpec) -> usize {
    let rolling = spec.update_strategy.rolling_update.as_ref();
    let given = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
    let given = given.unwrap_or(&IntOrString::Int(1)).scaled(spec.replicas.unwrap_or(1), false);
    usize::try_from(given.unwrap_or(1)).unwrap_or(1).max(1)
}

/// A new pod below this ordinal gets the current revision. It follows from the partition, or without
/// `rollingUpdate`, from how far a stalled rollout has come.
fn first_updated_ordinal(
    set: &Entry<StatefulSet>,
    members: &Members<'_>,
    revisions: Revisions<'_>,
) -> i64 {
    let strategy = &set.value.spec.update_strategy;
    let has_no_partition = strategy.type_ == "RollingUpdate" && strategy.rolling_update.is_none();
    let limit = if has_no_partition && members.unavailable_of(revisions.update) > 0 {
        i64::from(set.value.status.current_replicas)
    } else {
        partition(&set.value.spec)
    };
    members.wanted.start + limit
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn counted(
    set: &Entry<StatefulSet>,
    members: &Members<'_>,
    revisions: Revisions<'_>,
) -> StatefulSetStatus {
    let before = &set.value.status;
    let pods = || members.replicas.values().chain(members.condemned.values()).copied();
    let of = |revision: &str| {
        let mine =
            |pod: &&Pod| !pod.object.is_terminating() && pod::revision(&pod.object) == revision;
        count(pods().filter(mine).count())
    };
    StatefulSetStatus {
        observed_generation: set.object.index.metadata.generation,
        replicas: count(pods().count()),
        ready_replicas: count(pods().filter(|pod| Members::is_ready(pod)).count()),
        available_replicas: count(pods().filter(|pod| members.is_available(pod)).count()),
        current_replicas: of(revisions.current),
        updated_replicas: of(revisions.update),
        current_revision: revisions.current.to_owned(),
        update_revision: revisions.update.to_owned(),
        collision_count: before.collision_count,
        conditions: before.conditions.clone(),
    }
}

/// Once all pods are of the new revision and ready, it is the current one.
fn conclude(set: &Entry<StatefulSet>, status: &mut StatefulSetStatus) {
    let wanted = set.value.spec.replicas.unwrap_or(1);
    let all = [status.replicas, status.updated_replicas, status.ready_replicas];
    let rolls = set.value.spec.update_strategy.type_ != "OnDelete";
    if rolls && all.iter().all(|number| *number == wanted) {
        status.current_revision = status.update_revision.clone();
        status.current_replicas = status.updated_replicas;
    }
}
