//! Random histories of a Job: its pods succeed, fail and are removed by others, its user pauses it, the controller hears
//! of everything late, its writes fail, and it is killed between any two of them. Every pod is counted once, whatever
//! happens.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::testing::random::{self, Random};
use skiff_proto::model::{Job, JobStatus};
use skiff_proto::{ObjectKey, Timestamp};

use super::plan::{Action, Observed, plan};
use super::scale::NewPod;
use super::template::new_pod;
use crate::caches::job::facts::{TRACKING, is_tracked};
use crate::caches::job::finished_at;
use crate::testing::{LatePods, entry};

/// Of ten writes so many fail, and the controller dies at so many.
const FAULTS: u64 = 1;

struct World {
    job: Value,
    pods: LatePods,
    /// Their containers have ended, or never began: only finalizers keep them.
    over: BTreeSet<String>,
    made: u64,
    /// Pods that were too many: they never count.
    discarded: BTreeSet<String>,
    untracked: HashSet<String>,
    seconds: i64,
}

/// The controller was killed: nothing of what it was about to do happens.
struct Killed;

impl World {
    fn new(random: &mut Random) -> Self {
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": "sum", "namespace": "shop", "uid": "job"},
            "spec": {"parallelism": random.below(4) + 1, "completions": random.below(6) + 1,
                "backoffLimit": random.pick(&[3, 1000, 1000]),
                "completionMode": random.pick(&["NonIndexed", "Indexed"]),
                "podReplacementPolicy": random.pick(&["TerminatingOrFailed", "Failed"]),
                "selector": {"matchLabels": {"job": "sum"}},
                "template": {"metadata": {"labels": {"job": "sum"}}, "spec": {"restartPolicy": "Never"}}},
            "status": {}
        });
        Self {
            job,
            pods: LatePods::of("Job"),
            over: BTreeSet::new(),
            made: 0,
            discarded: BTreeSet::new(),
            untracked: HashSet::new(),
            seconds: 1_704_067_200,
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.seconds).expect("valid")
    }

    fn status(&self) -> JobStatus {
        serde_json::from_value(self.job["status"].clone()).expect("a status")
    }

    /// A pod that is over goes with its last finalizer.
    fn change(&mut self, name: &str, pod: Value) {
        let is_free = pod["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty);
        let is_asked = !pod["metadata"]["deletionTimestamp"].is_null();
        if is_free && is_asked && self.over.contains(name) {
            return self.pods.change(name, None, false);
        }
        self.pods.change(name, Some(pod), false);
    }

    fn hear(&mut self) {
        let Some((name, new)) = self.pods.hear() else { return };
        if !new.is_some_and(|pod| is_tracked(&pod.object)) {
            self.untracked.remove(&name);
        }
    }

    fn restart(&mut self) {
        self.pods.restart();
        self.untracked.clear();
    }

    /// A pod that does not run is over at once.
    fn remove(&mut self, name: &str) {
        let Some(mut pod) = self.pods.now.get(name).cloned() else { return };
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            return;
        }
        if pod["status"]["phase"] != "Running" {
            self.over.insert(name.to_owned());
        }
        pod["metadata"]["deletionTimestamp"] = self.now().to_string().into();
        self.change(name, pod);
    }

    fn end(&mut self, name: &str, mut pod: Value, phase: &str) {
        let ended = json!({"exitCode": i32::from(phase == "Failed"), "finishedAt": self.now()});
        pod["status"] = json!({"phase": phase,
            "containerStatuses": [{"name": "c", "state": {"terminated": ended}}]});
        self.change(name, pod);
    }

    /// A pod takes its next step.
    fn kubelet(&mut self, random: &mut Random, name: &str) {
        let Some(mut pod) = self.pods.now.get(name).cloned() else { return };
        let is_asked = !pod["metadata"]["deletionTimestamp"].is_null();
        if is_asked && pod["status"]["phase"] == "Pending" {
            // As the pod garbage collector does for a deleted pod without a node.
            pod["status"]["phase"] = "Failed".into();
            return self.change(name, pod);
        }
        if is_asked && self.over.contains(name) {
            return;
        }
        let end = *random.pick(&["Succeeded", "Succeeded", "Failed"]);
        match pod["status"]["phase"].as_str() {
            Some("Pending") => {
                pod["spec"]["nodeName"] = "a".into();
                pod["status"]["phase"] = "Running".into();
                self.change(name, pod);
            }
            Some("Running") => {
                if is_asked {
                    self.over.insert(name.to_owned());
                }
                self.end(name, pod, end);
            }
            _ => {}
        }
    }

    fn pick(&self, random: &mut Random) -> Option<String> {
        let names: Vec<&String> = self.pods.now.keys().collect();
        (!names.is_empty()).then(|| (*random.pick(&names)).clone())
    }

    /// One activation of the controller. `None`: it had nothing to do; otherwise how long it wants to wait.
    fn reconcile(&mut self, random: &mut Random, faults: u64) -> Option<Duration> {
        let job: Entry<Job> = entry(self.job.clone());
        let observed = Observed {
            job: &job,
            selector: &job.value.spec.selector.compile().expect("a selector"),
            candidates: self.pods.known.values().cloned().collect(),
            untracked: &self.untracked.clone(),
            settled: self.pods.settled(),
            now: self.now().system_time(),
            timer_now: self.now().system_time(),
        };
        let planned = plan(observed, &mut Default::default());
        let is_busy = !planned.actions.is_empty();
        for action in planned.actions {
            if self.execute(random, faults, &job, action).is_err() {
                self.restart();
                break;
            }
        }
        planned.recheck.or(is_busy.then_some(Duration::ZERO))
    }

    fn execute(
        &mut self,
        random: &mut Random,
        faults: u64,
        job: &Entry<Job>,
        action: Action,
    ) -> Result<(), Killed> {
        let mut dies = || if random.below(10) < faults { Err(Killed) } else { Ok(()) };
        dies()?;
        match action {
            Action::Create(pods) => {
                for new in pods {
                    dies()?;
                    self.create(job, &new);
                }
            }
            Action::Discard(pods) => {
                for key in &pods {
                    dies()?;
                    // Whoever was counted already keeps to that.
                    if self.pods.now.get(&key.name).is_some_and(is_held) {
                        self.discarded.insert(key.name.clone());
                    }
                    self.untrack(&key.name);
                }
                self.delete(&pods, dies)?;
            }
            Action::Delete(pods) => self.delete(&pods, dies)?,
            Action::Report(status) => self.report(*status),
            Action::Untrack(pods) => {
                for key in pods {
                    dies()?;
                    self.untrack(&key.name);
                }
            }
            other => panic!("nobody has touched its labels: {other:?}"),
        }
        Ok(())
    }

    fn create(&mut self, job: &Entry<Job>, new: &NewPod) {
        self.made += 1;
        let mut pod = new_pod(job, new);
        let name = format!("sum-{}", self.made);
        pod["metadata"]["name"] = name.clone().into();
        pod["metadata"]["uid"] = name.clone().into();
        pod["metadata"]["creationTimestamp"] = self.now().to_string().into();
        pod["status"] = json!({"phase": "Pending"});
        self.pods.create(&name, pod);
    }

    fn delete(
        &mut self,
        pods: &[ObjectKey],
        mut dies: impl FnMut() -> Result<(), Killed>,
    ) -> Result<(), Killed> {
        for key in pods {
            dies()?;
            self.pods.expect_deletion(&key.name);
            self.remove(&key.name);
        }
        Ok(())
    }

    fn untrack(&mut self, name: &str) {
        self.untracked.insert(name.to_owned());
        if let Some(pod) = self.pods.now.get(name).filter(|pod| is_held(pod)) {
            let mut pod = pod.clone();
            pod["metadata"]["finalizers"] = json!([]);
            self.change(name, pod);
        }
    }

    fn report(&mut self, status: JobStatus) {
        let before = self.status();
        assert!(status.succeeded >= before.succeeded, "{before:?}\n{status:?}");
        assert!(status.failed >= before.failed, "{before:?}\n{status:?}");
        self.job["status"] = json!(status);
    }

    /// Nobody disturbs any more.
    fn settle(&mut self, random: &mut Random) {
        for _ in 0..2000 {
            while !self.pods.news.is_empty() {
                self.hear();
            }
            let wait = self.reconcile(random, 0);
            self.seconds += wait.map_or(1, |wait| wait.as_secs() as i64 + 1);
            let names: Vec<String> = self.pods.names();
            names.iter().for_each(|name| self.kubelet(random, name));
            if finished_at(&self.status()).is_some() {
                return;
            }
        }
        panic!("it never ends: {:#}", self.job);
    }
}

fn is_held(pod: &Value) -> bool {
    pod["metadata"]["finalizers"].as_array().is_some_and(|all| all.contains(&json!(TRACKING)))
}

#[test]
fn every_pod_is_counted_once() {
    random::check_seeds(|random| {
        let mut world = World::new(random);
        for _ in 0..100 {
            world.seconds += random.below(20) as i64;
            match random.below(20) {
                0 => world.job["spec"]["suspend"] = (random.below(2) == 0).into(),
                1 => world.job["spec"]["parallelism"] = random.below(5).into(),
                2 => world.restart(),
                3 => drop(world.pick(random).map(|name| world.remove(&name))),
                4..=9 => drop(world.reconcile(random, FAULTS)),
                10..=13 => world.hear(),
                _ => drop(world.pick(random).map(|name| world.kubelet(random, &name))),
            }
        }
        world.job["spec"]["suspend"] = false.into();
        world.job["spec"]["parallelism"] = 2.into();
        world.settle(random);
        let status = world.status();
        let is_complete = status.conditions.iter().any(|c| c.type_ == "Complete");
        let wanted = world.job["spec"]["completions"].as_i64().expect("a number");
        if is_complete {
            assert_eq!(i64::from(status.succeeded), wanted);
        }
        let counted = (status.succeeded + status.failed) as u64;
        let pods = world.made - world.discarded.len() as u64;
        assert_eq!(counted, pods, "{status:#?}");
        assert!(world.pods.now.values().all(|pod| !is_held(pod)), "none is held for good");
    });
}
