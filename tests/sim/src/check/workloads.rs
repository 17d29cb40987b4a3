//! The bounds and counts of workloads. A controller may act on an outdated spec, so a bound is
//! the loosest one that the object has had.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::fields::*;
use super::safety::Commit;
use super::{Verdict, require};

/// What happened to the pods of one app in one namespace.
#[derive(Default)]
struct Disruptions {
    by_eviction: i64,
    by_rollout: i64,
    other: i64,
    /// Of all Deployments that have had this name.
    min_replicas: Option<i64>,
    max_replicas: i64,
    /// The most that a Deployment has reported. Beyond these, a controller may delete a pod without
    /// knowing that it has just become ready.
    max_available: i64,
    /// Replicas that were added to and removed from ReplicaSets by writes that timed out. Such a
    /// write may be applied at any time, and no precondition covers the other ReplicaSets.
    unacknowledged_up: i64,
    unacknowledged_down: i64,
}

#[derive(Default)]
struct JobPods {
    succeeded: BTreeSet<String>,
    /// A pod that is deleted before it succeeds may count as failed.
    failed: BTreeSet<String>,
}

#[derive(Default)]
pub struct Workloads {
    apps: BTreeMap<(String, String), Disruptions>,
    /// By the UID of a ReplicaSet or Job.
    max_pods: BTreeMap<String, i64>,
    /// Pods whose controller knows that it has created them, with its UID. After a timeout it
    /// cannot know, and may create one too many.
    acknowledged: BTreeMap<String, Value>,
    jobs: BTreeMap<String, JobPods>,
    /// Each CronJob's UID, with a time for which it has started a Job.
    schedules: BTreeSet<(String, String)>,
}

impl Workloads {
    pub fn check(&mut self, commit @ Commit { change, old, new, .. }: Commit<'_>) -> Verdict {
        let replicas = number(&new["spec"]["replicas"]).max(number(&new["spec"]["parallelism"]));
        let max_pods = self.max_pods.entry(uid(new).into()).or_default();
        *max_pods = replicas.max(*max_pods);
        match change.resource() {
            "pods" => {
                self.record_job_pod(commit);
                self.pod_count(commit)?;
                self.availability(commit)
            }
            "deployments" if !new.is_null() => {
                let app = self.app(namespace(new), name(new));
                app.min_replicas = Some(replicas.min(app.min_replicas.unwrap_or(replicas)));
                app.max_replicas = replicas.max(app.max_replicas);
                app.max_available =
                    number(&new["status"]["availableReplicas"]).max(app.max_available);
                Ok(())
            }
            // After its clock is set back, a CronJob follows the schedule from the new time.
            "cronjobs" if !new.is_null() && last_schedule(new) < last_schedule(old) => {
                self.schedules.retain(|(owner, time)| {
                    owner != uid(new) || time.as_str() <= last_schedule(new)
                });
                Ok(())
            }
            "replicasets" => self.surge(commit),
            "jobs" if !new.is_null() => self.job(commit),
            _ => Ok(()),
        }
    }

    fn app(&mut self, namespace: &str, name: &str) -> &mut Disruptions {
        self.apps.entry((namespace.into(), name.into())).or_default()
    }

    fn pod_count(&mut self, commit @ Commit { state, old, new, .. }: Commit<'_>) -> Verdict {
        if !old.is_null() || !is_acknowledged(commit) {
            return Ok(());
        }
        let creator = &owner(new)["uid"];
        self.acknowledged.insert(uid(new).into(), creator.clone());
        // A DaemonSet's pods name their node in the affinity.
        let siblings = state.list("pods").filter(|pod| {
            self.acknowledged.get(uid(pod)) == Some(creator)
                && owner(pod)["uid"] == *creator
                && pod["spec"]["affinity"] == new["spec"]["affinity"]
        });
        let count = siblings.filter(|pod| !is_finished(pod) && !is_terminating(pod)).count() as i64;
        let limit = self.max_pods.get(text(creator)).map_or(i64::MAX, |max| 1.max(*max));
        require!(
            count <= limit,
            "duplicate-pods",
            "{} has {count} pods instead of {limit}",
            owner(new)["name"]
        );
        Ok(())
    }

    /// Pods that were lost in other ways count as available, because that may not be known yet.
    /// So do those whose deletion timed out, because the retry may choose another pod.
    fn availability(
        &mut self,
        commit @ Commit { state, old, new, author, .. }: Commit<'_>,
    ) -> Verdict {
        if !is_healthy(old) || is_healthy(new) {
            return Ok(());
        }
        let pods = state.list(&format!("pods/{}", namespace(old)));
        let healthy = pods.filter(|pod| app(pod) == app(old) && is_healthy(pod)).count() as i64;
        let find = |resource| state.0.get(&format!("{resource}/{}/{}", namespace(old), app(old)));
        let lost = self.app(namespace(old), app(old));
        if author.is_some_and(|author| author.subresource == "eviction") {
            lost.by_eviction += 1;
            let budget = find("poddisruptionbudgets.policy");
            let minimum = budget.map_or(0, |budget| number(&budget["spec"]["minAvailable"]));
            require!(
                healthy + lost.by_rollout + lost.other >= minimum,
                "budget",
                "evicting {} left {healthy} of {minimum} pods",
                name(old)
            );
        } else if let Some(deployment) = find("deployments.apps")
            .filter(|_| commit.is_by("replicaset-controller") && is_acknowledged(commit))
        {
            lost.by_rollout += 1;
            let unavailable = &deployment["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"];
            let minimum = lost.min_replicas.unwrap_or(0) - number(unavailable);
            let minimum = minimum.min(lost.max_available) - lost.unacknowledged_down;
            require!(
                healthy + lost.by_eviction + lost.other >= minimum,
                "max-unavailable",
                "deleting {} left {healthy} of {minimum} pods",
                name(old)
            );
        } else {
            lost.other += 1;
        }
        Ok(())
    }

    fn surge(&mut self, commit @ Commit { state, old, new, .. }: Commit<'_>) -> Verdict {
        let replicas = |set: &Value| number(&set["spec"]["replicas"]);
        let added = replicas(new) - replicas(old);
        let history = self.app(namespace(new), app(new));
        if !is_acknowledged(commit) {
            history.unacknowledged_up += added.max(0);
            history.unacknowledged_down -= added.min(0);
        }
        if added > 0
            && let Some(deployment) = state.by_uid(&owner(new)["uid"])
        {
            let sets = state.list("replicasets.apps").filter(|set| owner(set) == owner(new));
            let total: i64 = sets.map(replicas).sum();
            let surge = number(&deployment["spec"]["strategy"]["rollingUpdate"]["maxSurge"]);
            let limit = history.max_replicas + surge + history.unacknowledged_up;
            require!(
                total <= limit,
                "max-surge",
                "{} has {total} replicas instead of {limit}",
                name(deployment)
            );
        }
        Ok(())
    }

    fn record_job_pod(&mut self, Commit { new, .. }: Commit<'_>) {
        let pods = self.jobs.entry(text(&owner(new)["uid"]).into()).or_default();
        if phase(new) == "Succeeded" {
            pods.succeeded.insert(uid(new).into());
        } else if is_finished(new) || is_terminating(new) {
            pods.failed.insert(uid(new).into());
        }
    }

    fn job(&mut self, commit @ Commit { state, old, new, .. }: Commit<'_>) -> Verdict {
        let (job, pods) = (name(new), self.jobs.entry(uid(new).into()).or_default());
        let [succeeded, failed] =
            ["succeeded", "failed"].map(|field| number(&new["status"][field]) as usize);
        let finished = pods.succeeded.union(&pods.failed).count();
        let is_possible = succeeded <= pods.succeeded.len()
            && failed <= pods.failed.len()
            && succeeded + failed <= finished;
        require!(
            is_possible,
            "job-count",
            "{job} counts {succeeded} succeeded and {failed} failed, of {finished} finished pods"
        );
        if has_condition(new, "Complete")
            && !has_condition(old, "Complete")
            && new["spec"]["completionMode"] == "NonIndexed"
        {
            let certain = pods.succeeded.difference(&pods.failed);
            let certain = certain.filter(|uid| self.acknowledged.contains_key(*uid)).count();
            require!(
                succeeded >= certain,
                "job-count",
                "{job} counts {succeeded} of {certain} succeeded pods"
            );
        }
        let time =
            &new["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"];
        if old.is_null() && !time.is_null() {
            let is_first =
                self.schedules.insert((text(&owner(new)["uid"]).into(), text(time).into()));
            let cron_job = state.by_uid(&owner(new)["uid"]);
            let was_set_back =
                cron_job.is_some_and(|cron_job| last_schedule(cron_job) > text(time));
            // Only the first Job's name prevents a second. That Job may be gone when a create
            // arrives late, or when the controller has not seen the CronJob's deletion yet.
            require!(
                is_first
                    || was_set_back
                    || cron_job.is_none_or(is_terminating)
                    || !is_acknowledged(commit),
                "cron-once",
                "{job} is the second Job for {time}"
            );
        }
        Ok(())
    }
}

fn is_acknowledged(commit: Commit<'_>) -> bool {
    commit.author.is_some_and(|author| author.is_acknowledged())
}

fn last_schedule(cron_job: &Value) -> &str {
    text(&cron_job["status"]["lastScheduleTime"])
}
