//! Carries out the plans for Jobs, and wakes the Jobs that a change concerns.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::reference;
use skiff_client::{DeleteOptions, Propagation, Queue, Target};
use skiff_kit::clock::Stopwatch;
use skiff_proto::model::{Job, JobStatus};
use skiff_proto::{ObjectKey, resource};

use super::backoff::Failures;
use super::plan::{self, Action, Observed, Plan};
use super::template::new_pod;
use super::tracking::untrack;
use crate::adoption;
use crate::caches::job::facts::{TRACKING, is_tracked};
use crate::caches::job::{JobView, finished_at};
use crate::caches::pod::PodView;
use crate::caches::store::removed;
use crate::caches::{Caches, Expectations};
use crate::context::Context;
use crate::pace::Pace;
use crate::podcontrol::PodControl;
use crate::timers::Timers;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, add_finalizer, compile, parse_entry};

/// Pods of a large Job end one after the other: those that do so within this time, for each pod
/// that runs, are counted together.
const EACH: Duration = Duration::from_millis(3);
const LONGEST: Duration = Duration::from_millis(300);

pub struct JobController {
    writer: Writer,
    ttl_writer: Writer,
    caches: Arc<Caches>,
    pods: PodControl,
    queue: Arc<Queue<ObjectKey>>,
    pace: Pace,
    paced: Arc<Timers<ObjectKey>>,
    /// Counters are only ever raised from the status that was written last.
    written: Expectations,
    /// By the Job's uid, pods whose finalizer we took off and that the cache shows with it still.
    untracked: Mutex<HashMap<String, HashSet<String>>>,
    /// By the Job's uid, for those with a running deadline or TTL.
    stopwatches: Mutex<HashMap<String, Stopwatch>>,
    /// By the Job's uid, for unfinished Jobs whose pods have failed.
    failures: Mutex<HashMap<String, Failures>>,
}

impl JobController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let queue = Queue::by_namespace();
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            ttl_writer: context.of("ttl-after-finished-controller").writer,
            caches: context.caches.clone(),
            pods: PodControl::new(context, &resource::JOBS, "Job", "job-controller"),
            pace: Pace::new(EACH, LONGEST),
            paced: Timers::new(&queue),
            queue,
            written: Expectations::default(),
            untracked: Mutex::default(),
            stopwatches: Mutex::default(),
            failures: Mutex::default(),
        });
        context.caches.jobs.notify(&controller, Self::job_changed);
        context.caches.pods.notify(&controller, Self::pod_changed);
        Workers::timed("job", &controller, &controller.paced)
    }

    /// See [`Observed::timer_now`].
    fn timer_now(&self, job: &Entry<Job>) -> Option<SystemTime> {
        let mut stopwatches = self.stopwatches.lock();
        let known = stopwatches.remove(job.object.uid());
        let start = plan::timer_start(&job.value)?.system_time();
        let known = known.filter(|known| known.start == start);
        let stopwatch = known.unwrap_or_else(|| Stopwatch::new(start));
        stopwatches.insert(job.object.uid().to_owned(), stopwatch);
        Some(start + stopwatch.elapsed())
    }

    fn plan(&self, observed: Observed<'_>) -> Plan {
        let job = observed.job;
        let mut failures = self.failures.lock().remove(job.object.uid()).unwrap_or_default();
        let plan = plan::plan(observed, &mut failures);
        if !failures.is_empty() && finished_at(&job.value.status).is_none() {
            let mut all = self.failures.lock();
            // Checked under the lock, so that the entry of a deleted Job cannot stay behind.
            let cached = self.caches.jobs.get(&job.object.key());
            if cached.is_some_and(|cached| cached.object.uid() == job.object.uid()) {
                all.insert(job.object.uid().to_owned(), failures);
            }
        }
        plan
    }

    fn job_changed(&self, change: &Change<'_, JobView>) {
        if let Some(old) = removed(change) {
            self.untracked.lock().remove(old.object.uid());
            self.stopwatches.lock().remove(old.object.uid());
            self.failures.lock().remove(old.object.uid());
        }
        self.queue.add(change.key.clone());
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        if !change.new.is_some_and(|pod| is_tracked(&pod.object))
            && let Some(old) = change.old
        {
            self.seen_untracked(old.object.uid());
        }
        for job in self.pods.observe(change) {
            self.pace.wake(job, &self.queue, &self.paced);
        }
        let Some(pod) = change.new else { return };
        for key in adoption::adopters(&self.caches.jobs, &pod.object, |job| &job.selector) {
            self.queue.add(key);
        }
    }

    fn seen_untracked(&self, pod: &str) {
        self.untracked.lock().retain(|_, pods| {
            pods.remove(pod);
            !pods.is_empty()
        });
    }

    async fn execute(&self, job: &Entry<Job>, actions: Vec<Action>) -> Result<()> {
        let owner = &*job.object;
        let mut outcome = Ok(());
        // After a failed create, the pods that do exist are counted when the cache has them.
        let mut unconfirmed = 0;
        for action in actions {
            let done = match action {
                Action::Adopt(pod) => self.adopt(job, &pod).await,
                Action::Release(pod) => self.pods.release(owner, &pod).await,
                Action::Create(pods) => {
                    let new = pods.iter().map(|new| new_pod(job, new));
                    self.pods.create(owner, new).await.inspect_err(|_| unconfirmed = pods.len())
                }
                Action::Discard(pods) => match self.untrack(job, &pods).await {
                    Ok(()) => self.pods.delete(owner, &pods).await,
                    failed => failed,
                },
                Action::Delete(pods) => self.pods.delete(owner, &pods).await,
                // No finalizer may go before that is written.
                Action::Report(mut status) => {
                    status.active -= i32::try_from(unconfirmed).unwrap_or(0);
                    self.report(job, *status).await?;
                    Ok(())
                }
                Action::Untrack(pods) => self.untrack(job, &pods).await,
                Action::Expire => self.expire(job).await,
            };
            // A pod that cannot be made keeps none from being counted.
            outcome = outcome.and(done);
        }
        outcome
    }

    /// The finalizer comes with the owner: from then on the pod is counted.
    async fn adopt(&self, job: &Entry<Job>, pod: &ObjectKey) -> Result<()> {
        let Some(pod) = self.caches.pods.get(pod) else { return Ok(()) };
        let track = |value: &mut Value| add_finalizer(value, TRACKING);
        let (job, pod) = ((&resource::JOBS, &*job.object), (&resource::PODS, &*pod.object));
        adoption::adopt_with(&self.writer, job, pod, track).await
    }

    async fn untrack(&self, job: &Entry<Job>, pods: &[ObjectKey]) -> Result<()> {
        let pods: Vec<_> = pods.iter().filter_map(|key| self.caches.pods.get(key)).collect();
        let uids = pods.iter().map(|pod| pod.object.uid().to_owned());
        // Before it is done: the events may come before the answers.
        self.untracked.lock().entry(job.object.uid().to_owned()).or_default().extend(uids);
        let removals = pods.iter().map(|pod| async {
            let removed = untrack(&self.writer, &pod.object).await;
            // One that is gone already has had its last event.
            let known = self.caches.pods.get(&pod.object.key());
            if removed.is_err() || !known.is_some_and(|known| is_tracked(&known.object)) {
                self.seen_untracked(pod.object.uid());
            }
            removed
        });
        join_all(removals).await.into_iter().collect()
    }

    async fn report(&self, job: &Entry<Job>, status: JobStatus) -> Result<()> {
        let pods = usize::try_from(status.active).unwrap_or(0);
        let written = self.writer.set_status(&resource::JOBS, &job.object, &status).await?;
        let key = job.object.key();
        self.pace.wrote(&key, pods);
        self.written.wrote(&job.object, &written);
        let about = reference(&job.object);
        for (is_warning, reason, message) in plan::events(&job.value.status, &status) {
            match is_warning {
                true => self.pods.recorder.warning(&about, &reason, message),
                false => self.pods.recorder.normal(&about, &reason, message),
            }
        }
        Ok(())
    }

    async fn expire(&self, job: &Entry<Job>) -> Result<()> {
        let target = Target::of(&resource::JOBS, &job.object);
        // The TTL may have been extended since the cache saw the Job.
        let options = DeleteOptions {
            propagation: Propagation::Foreground,
            resource_version: job.object.resource_version().to_owned(),
            ..DeleteOptions::default()
        };
        self.ttl_writer.delete(&target, job.object.uid(), options).await.map(drop)
    }
}

impl Reconcile for JobController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(job) = self.caches.jobs.get(key) else {
            self.written.forget(key);
            self.pods.expectations.forget(key);
            return Ok(Activation::default());
        };
        if !self.written.settled(&job.object, std::slice::from_ref(&job), &self.caches.jobs).await?
        {
            return Ok(Activation::default().recheck(self.written.recheck(key)));
        }
        let job = parse_entry::<Job>(&resource::JOBS, job.object)?;
        let selector = compile(&job.value.spec.selector, key)?;
        // Before the pods are read: an event in between is then seen twice, not lost.
        let untracked = self.untracked.lock().get(job.object.uid()).cloned().unwrap_or_default();
        let candidates = adoption::candidates(&self.caches.pods, &job.object);
        self.pace.scanned(key, candidates.len());
        let settled = self.pods.settled(&job.object, &candidates).await?;
        let now = SystemTime::now();
        let observed = Observed {
            job: &job,
            selector: &selector,
            candidates,
            untracked: &untracked,
            settled,
            now,
            timer_now: self.timer_now(&job).unwrap_or(now),
        };
        let Plan { actions, recheck } = self.plan(observed);
        let activation = Activation::of(actions.len()).recheck(recheck);
        self.execute(&job, actions).await?;
        Ok(activation.at_latest(self.pods.expectations.recheck(key)))
    }
}
