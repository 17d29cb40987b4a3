//! Carries out the plans for CronJobs. Nothing ticks: one timer waits for the next that is due.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_client::{DeleteOptions, Propagation, Queue, Target};
use skiff_proto::model::{CronJob, CronJobStatus, Job};
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Observed, Plan};
use super::zones;
use crate::caches::job::JobView;
use crate::caches::pod::{controller_key, controller_of};
use crate::caches::{CACHE_TIMEOUT, Caches, Expectations, Unread, read, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Result, Writer, parse_entry};

pub struct CronJobController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
    /// The time of the last Job must be seen before the next is made.
    written: Expectations,
    /// The CronJobs whose schedule or time zone has changed since their last reconcile.
    rescheduled: Mutex<HashSet<ObjectKey>>,
}

impl CronJobController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
            recorder: context.recorder("cronjob-controller"),
            written: Expectations::default(),
            rescheduled: Mutex::default(),
        });
        context.caches.cron_jobs.notify(&controller, |this, change| {
            if change.old.zip(change.new).is_some_and(|(old, new)| is_rescheduled(old, new)) {
                this.rescheduled.lock().insert(change.key.clone());
            } else {
                this.rescheduled.lock().remove(change.key);
            }
            this.queue.add(change.key.clone());
        });
        context.caches.jobs.notify(&controller, |this, change| {
            // Only its beginning and its end matter.
            let same = |old: &Entry<_>, new: &Entry<_>| {
                let finished = |job: &Entry<JobView>| job.value.finished;
                finished(old) == finished(new) && old.object.uid() == new.object.uid()
            };
            if change.old.zip(change.new).is_some_and(|(old, new)| same(old, new)) {
                return;
            }
            let job = change.new.or(change.old);
            if let Some(owner) = job.and_then(|job| controller_key(&job.object, "CronJob")) {
                this.queue.add(owner);
            }
        });
        Workers::new("cronjob", &controller, &controller.queue)
    }

    /// Whole, since there are few of each.
    async fn jobs(&self, cron_job: &Entry<CronJob>) -> Result<Vec<Entry<Job>>> {
        let (owner, namespace) = (cron_job.object.uid(), cron_job.object.namespace());
        let cached = self.caches.jobs.by(&term::owner(owner));
        let jobs = cached.into_iter().map(|job| parse_entry(&resource::JOBS, job.object));
        let mut jobs: Vec<_> = jobs.flatten().collect();
        for unseen in plan::unseen(cron_job, &jobs) {
            let target = Target::one(&resource::JOBS, namespace, &unseen.name);
            let Some(object) = self.writer.find(&target).await? else { continue };
            if object.uid() == unseen.uid && controller_of(&object).is_some_and(|c| c.uid == owner)
            {
                let value = Arc::new(object.parse().unwrap_or_default());
                jobs.push(Entry { object, value });
            }
        }
        Ok(jobs)
    }

    async fn delete(&self, cron_job: &Entry<CronJob>, job: &Entry<Job>) -> Result<()> {
        let target = Target::of(&resource::JOBS, &job.object);
        let options =
            DeleteOptions { propagation: Propagation::Background, ..DeleteOptions::default() };
        if self.writer.delete(&target, job.object.uid(), options).await?.is_some() {
            let message = format!("Deleted job {}", job.object.name());
            self.recorder.normal(&reference(&cron_job.object), "SuccessfulDelete", message);
        }
        Ok(())
    }

    /// The Job of this time; `None`: somebody else has one of that name.
    async fn create(&self, cron_job: &Entry<CronJob>, job: &Value) -> Result<Option<Entry<Job>>> {
        let about = reference(&cron_job.object);
        let namespace = cron_job.object.namespace();
        let created = self.writer.create(&resource::JOBS, namespace, job).await;
        let object = match created {
            Ok(job) => {
                let message = format!("Created job {}", job.name());
                self.recorder.normal(&about, "SuccessfulCreate", message);
                job
            }
            // Made before, and then the time was not written down.
            Err(failure) if failure.is_already_exists() => {
                let name = job["metadata"]["name"].as_str().unwrap_or_default();
                let target = Target::one(&resource::JOBS, namespace, name);
                let found = self.writer.get(&target).await?;
                let owner = controller_of(&found).map(|owner| owner.uid.clone());
                if owner.as_deref() != Some(cron_job.object.uid()) {
                    return Ok(None);
                }
                found
            }
            Err(failure) => {
                if let (false, Some(why)) = (failure.is_namespace_terminating(), failure.status()) {
                    self.recorder.warning(
                        &about,
                        "FailedCreate",
                        format!("Error creating job: {why}"),
                    );
                }
                return Err(failure);
            }
        };
        let value = Arc::new(object.parse().unwrap_or_default());
        Ok(Some(Entry { object, value }))
    }

    async fn report(&self, cron_job: &Entry<CronJob>, status: CronJobStatus) -> Result<()> {
        if cron_job.value.status == status {
            return Ok(());
        }
        let written =
            self.writer.set_status(&resource::CRON_JOBS, &cron_job.object, &status).await?;
        self.written.wrote(&cron_job.object, &written);
        Ok(())
    }
}

fn is_rescheduled(old: &Entry<Unread>, new: &Entry<Unread>) -> bool {
    let generation = |entry: &Entry<Unread>| entry.object.index.metadata.generation;
    let schedule = |entry: &Entry<Unread>| {
        let spec = entry.object.parse::<CronJob>().ok()?.spec;
        Some((spec.schedule, spec.time_zone))
    };
    old.object.uid() == new.object.uid()
        && generation(old) != generation(new)
        && schedule(old) != schedule(new)
}

impl Reconcile for CronJobController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(cron_job) = self.caches.cron_jobs.get(key) else {
            self.written.forget(key);
            return Ok(Activation::default());
        };
        let cached = std::slice::from_ref(&cron_job);
        if !self.written.settled(&cron_job.object, cached, &self.caches.cron_jobs).await? {
            return Ok(Activation::default().recheck(self.written.recheck(key)));
        }
        let Some(cron_job) = read::<CronJob, _>(&cron_job) else {
            return Ok(Activation::default());
        };
        let jobs = self.jobs(&cron_job).await?;
        let zone = match &cron_job.value.spec.time_zone {
            Some(name) => zones::find(name),
            None => Some(zones::here()),
        };
        let now = SystemTime::now();
        let observed = Observed { cron_job: &cron_job, jobs: &jobs, zone: zone.as_ref(), now };
        let Plan { delete, create, mut status, events, recheck } = plan::plan(observed);
        // The edit itself does not start the Job that the new schedule would have run before.
        if self.rescheduled.lock().remove(key) && create.is_some() {
            return Ok(Activation::default().recheck(recheck));
        }
        let actions = delete.len() + usize::from(create.is_some());
        for (is_warning, reason, message) in events {
            let about = reference(&cron_job.object);
            match is_warning {
                true => self.recorder.warning(&about, reason, message),
                false => self.recorder.normal(&about, reason, message),
            }
        }
        for job in jobs.iter().filter(|job| delete.contains(&job.object.key())) {
            if let Err(failure) = self.delete(&cron_job, job).await {
                let message =
                    format!("Cannot delete job {}: {}", job.object.name(), Chain(&failure));
                self.recorder.warning(&reference(&cron_job.object), "FailedDelete", message);
                // Only a Job that still runs is in the way of the next one.
                if plan::ended(job).is_none() {
                    return Err(failure);
                }
            }
        }
        if let Some(job) = &create {
            let created = self.create(&cron_job, job).await?;
            let known = |job: &Entry<Job>| status.active.iter().any(|a| a.uid == job.object.uid());
            if let Some(job) = created.filter(|job| !known(job) && plan::ended(job).is_none()) {
                status.active.push(plan::reference(&job));
            }
        }
        // If the cache never shows an active Job, no event reports its end.
        let is_cached = status.active.iter().all(|active| {
            let job = self.caches.jobs.get(&ObjectKey::new(&*key.namespace, &*active.name));
            job.is_some_and(|job| job.object.uid() == active.uid)
        });
        self.report(&cron_job, status).await?;
        Ok(Activation::of(actions)
            .recheck(recheck)
            .at_latest((!is_cached).then_some(CACHE_TIMEOUT)))
    }
}
