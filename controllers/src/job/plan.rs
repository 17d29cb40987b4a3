//! What to do for one Job: claim its pods, make or remove some, count those that have ended, and
//! say how it stands. Pure. `tally` tells how no pod is lost or counted twice.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;
use skiff_proto::model::{Job, JobSpec, JobStatus};
use skiff_proto::{ObjectKey, Selector, Timestamp};

use super::backoff::Failures;
use super::member::{Member, State};
use super::per_index::PerIndex;
use super::scale::{self, NewPod, Step};
use super::tally::{End, Tally, count};
use super::verdict::{self, Verdict};
use crate::caches::job::finished_at;
use crate::caches::pod::Pod;
use crate::conditions;
use crate::ownership::Owner;
use crate::podcontrol::{self, BURST_PODS, Claimed};

/// Who looks after a Job that names nobody.
const MANAGER: &str = "kubernetes.io/job-controller";

pub struct Observed<'a> {
    pub job: &'a Entry<Job>,
    pub selector: &'a Selector,
    /// Pods that name this Job as their controller, and those without any.
    pub candidates: Vec<Pod>,
    /// Uids of pods that the cache still shows with the finalizer that we took off.
    pub untracked: &'a HashSet<String>,
    /// Whether the cache shows all that was made and removed before.
    pub settled: bool,
    pub now: SystemTime,
    /// What `now` would be if the clock had not been set since [`timer_start`].
    pub timer_now: SystemTime,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Adopt(ObjectKey),
    Release(ObjectKey),
    Create(Vec<NewPod>),
    /// Take off the finalizer, then delete: they never count.
    Discard(Vec<ObjectKey>),
    /// Delete, and let the finalizer keep them until they are counted.
    Delete(Vec<ObjectKey>),
    Report(Box<JobStatus>),
    /// Take off the finalizer, once the report is written.
    Untrack(Vec<ObjectKey>),
    /// Delete the Job itself: its time after the end is over.
    Expire,
}

/// Actions in their order.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// When the mere passing of time changes something.
    pub recheck: Option<Duration>,
}

/// `failures` carries the back-off from one plan of the Job to the next.
pub fn plan(observed: Observed<'_>, failures: &mut Failures) -> Plan {
    let Observed { job, settled, now, timer_now, .. } = observed;
    let (spec, old) = (&job.value.spec, &job.value.status);
    if let Some(end) = finished_at(old) {
        return after_the_end(job, end, timer_now);
    }
    if spec.managed_by.as_ref().is_some_and(|manager| manager != MANAGER) {
        return Plan::default();
    }
    let (mut actions, members) = claim(observed);
    // An adopted pod is counted only once it has the finalizer. Until then it would be replaced.
    let is_adopted = |member: &Member| actions.contains(&Action::Adopt(member.pod.object.key()));
    if !actions.is_empty() && members.iter().any(|m| m.state != State::Active && is_adopted(m)) {
        return Plan { actions, recheck: None };
    }
    failures.observe(&members, now);
    let tally = Tally::new(spec, old, &members);
    let per_index = PerIndex::new(spec, old.failed_indexes.as_deref(), &members, &tally);
    let going = job.object.is_terminating();
    let mut heads = Heads::new(&members);
    let mut recheck = None;
    let mut verdict = Verdict::said(old);
    if verdict.is_none() && settled {
        verdict = verdict::verdict(spec, old, &members, &tally, per_index.as_ref(), timer_now);
    }
    if verdict.is_some() {
        actions.extend(heads.remove_all(&members));
    } else if settled && !going {
        match scale::step(spec, &members, &tally, per_index.as_ref(), failures, now) {
            Step::Nothing => {}
            Step::Wait(wait) => recheck = Some(wait),
            Step::Create(pods) => {
                heads.active += pods.len();
                actions.push(Action::Create(pods));
            }
            Step::Discard(pods) => {
                heads.leave(pods.len());
                actions.push(Action::Discard(pods));
            }
        }
        let succeeded = tally.succeeded(spec, &members);
        if heads.active == 0 && spec.completions.map_or(succeeded > 0, |all| succeeded >= all) {
            verdict = Some(Verdict::completed());
        }
    }
    let mut status = old.clone();
    if status.start_time.is_none() && (!spec.suspend || verdict.is_some()) {
        status.start_time = Some(Timestamp::seconds(now));
    }
    if settled && !going && verdict.is_none() {
        tell_suspension(spec, &mut status, now);
    }
    heads.report(&mut status);
    status.failed_indexes = per_index.as_ref().map(|per_index| per_index.failed.to_string());
    let kept = per_index.iter().flat_map(|per_index| per_index.waiting.values());
    let kept: HashSet<&str> = kept.map(|member| member.uid()).collect();
    let end = verdict.as_ref().map(|verdict| verdict.end);
    let is_over = end.is_some() || going;
    let released = tally.record(spec, &mut status, &members, end, is_over, &kept);
    if let Some(verdict) = &verdict {
        let all_counted = !members.iter().any(|member| member.tracked);
        tell_end(&mut status, verdict, settled && all_counted && heads.are_none(), now);
    } else {
        // At zero it is the next look that ends the Job, which an event brings.
        let left = verdict::time_left(spec, &status, timer_now).filter(|left| !left.is_zero());
        recheck = [recheck, left].into_iter().flatten().min();
    }
    if status != *old {
        actions.push(Action::Report(Box::new(status)));
    }
    if !released.is_empty() {
        actions.push(Action::Untrack(released));
    }
    Plan { actions, recheck }
}

fn claim(observed: Observed<'_>) -> (Vec<Action>, Vec<Member>) {
    let Observed { job, selector, candidates, untracked, .. } = observed;
    let terminating = job.object.is_terminating();
    let owner = Owner { uid: job.object.uid(), selector, terminating };
    let Claimed { pods, adopt, release } = podcontrol::claim(&owner, candidates, |_| true);
    let members = pods.into_iter().map(|pod| Member::new(pod, &job.value.spec, untracked));
    let adopt = adopt.into_iter().map(Action::Adopt);
    (adopt.chain(release.into_iter().map(Action::Release)).collect(), members.collect())
}

/// How many pods there are, as it will be once the plan is carried out.
struct Heads {
    active: usize,
    ready: usize,
    terminating: usize,
}

impl Heads {
    fn new(members: &[Member]) -> Self {
        let active = members.iter().filter(|member| member.state == State::Active);
        Self {
            ready: active.clone().filter(|member| member.pod.value.ready).count(),
            active: active.count(),
            terminating: members.iter().filter(|member| member.is_terminating()).count(),
        }
    }

    fn leave(&mut self, pods: usize) {
        self.active = self.active.saturating_sub(pods);
        self.terminating += pods;
        self.ready = self.ready.min(self.active);
    }

    fn remove_all(&mut self, members: &[Member]) -> Option<Action> {
        let active = members.iter().filter(|member| member.state == State::Active);
        let keys: Vec<_> = active.map(|m| m.pod.object.key()).take(BURST_PODS).collect();
        self.leave(keys.len());
        (!keys.is_empty()).then_some(Action::Delete(keys))
    }

    fn are_none(&self) -> bool {
        self.active + self.terminating == 0
    }

    fn report(&self, status: &mut JobStatus) {
        status.active = count(self.active);
        status.ready = Some(count(self.ready));
        status.terminating = Some(count(self.terminating));
    }
}

fn tell(
    status: &mut JobStatus,
    type_: &str,
    value: &str,
    (reason, message): (&str, &str),
    now: SystemTime,
) {
    let now = Timestamp::seconds(now);
    let mut condition = conditions::condition(type_, value, reason, message, now);
    condition.last_probe_time = Some(now);
    conditions::set(&mut status.conditions, condition);
}

/// A Job that goes on has its whole deadline before it again.
fn tell_suspension(spec: &JobSpec, status: &mut JobStatus, now: SystemTime) {
    let told =
        conditions::find(&status.conditions, "Suspended").is_some_and(|c| c.status == "True");
    if spec.suspend {
        tell(status, "Suspended", "True", ("JobSuspended", "Job suspended"), now);
        status.start_time = None;
    } else if told {
        tell(status, "Suspended", "False", ("JobResumed", "Job resumed"), now);
        status.start_time = Some(Timestamp::seconds(now));
    }
}

/// First that it ends, with the last pod that it has.
fn tell_end(status: &mut JobStatus, verdict: &Verdict, is_done: bool, now: SystemTime) {
    let why = (&*verdict.reason, &*verdict.message);
    let [ending, ended] = verdict.conditions();
    tell(status, ending, "True", why, now);
    if is_done {
        tell(status, ended, "True", why, now);
        if verdict.end == End::Success {
            // The API rejects an end before the start, even if the clock was set back.
            status.completion_time = Some(Timestamp::seconds(now)).max(status.start_time);
        }
    }
}

/// The time from which the Job's deadline or TTL counts, if one is running.
pub fn timer_start(job: &Job) -> Option<Timestamp> {
    match finished_at(&job.status) {
        Some(end) => job.spec.ttl_seconds_after_finished.and(Some(end)),
        None => job.spec.active_deadline_seconds.and(job.status.start_time),
    }
}

fn after_the_end(job: &Entry<Job>, end: Timestamp, now: SystemTime) -> Plan {
    let ttl = job.value.spec.ttl_seconds_after_finished;
    let Some(ttl) = ttl.filter(|_| !job.object.is_terminating()) else { return Plan::default() };
    let ttl = Duration::from_secs(u64::try_from(ttl).unwrap_or(0));
    match ttl.saturating_sub(end.elapsed_at(now)) {
        Duration::ZERO => Plan { actions: vec![Action::Expire], recheck: None },
        left => Plan { actions: Vec::new(), recheck: Some(left) },
    }
}

/// What a change of the status means to those who read events: whether it is a warning, its
/// reason and its words.
pub fn events(old: &JobStatus, new: &JobStatus) -> Vec<(bool, String, String)> {
    let is_new = |type_: &str, value: &str| {
        let said = |status: &JobStatus| {
            conditions::find(&status.conditions, type_).filter(|c| c.status == value).cloned()
        };
        if said(old).is_some() { None } else { said(new) }
    };
    let plain = |reason: &str, message: &str| (false, reason.to_owned(), message.to_owned());
    let resumed = is_new("Suspended", "False");
    [
        is_new("Suspended", "True").map(|_| plain("Suspended", "Job suspended")),
        resumed.map(|_| plain("Resumed", "Job resumed")),
        is_new("Complete", "True").map(|_| plain("Completed", "Job completed")),
        is_new("Failed", "True").map(|failed| (true, failed.reason, failed.message)),
    ]
    .into_iter()
    .flatten()
    .collect()
}
