//! What must hold after every commit.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skiff_store::kv::Revision;

use super::fields::*;
use super::workloads::Workloads;
use super::{Verdict, Violation, require};
use crate::history::{Author, Change, History, State};
use crate::plan::{Component, Host};

/// One changed object. `old` and `new` are null if it does not exist.
#[derive(Clone, Copy)]
pub struct Commit<'a> {
    /// After the change.
    pub state: &'a State,
    pub change: &'a Change,
    pub old: &'a Value,
    pub new: &'a Value,
    pub author: Option<&'a Author>,
}

impl Commit<'_> {
    pub fn is_by(&self, name: &str) -> bool {
        self.author.is_some_and(|author| author.name == name)
    }

    pub fn starts_deletion(&self) -> bool {
        !is_terminating(self.old) && (self.new.is_null() || is_terminating(self.new))
    }
}

#[derive(Default)]
struct Checker {
    /// The newest term that has written, and its host.
    terms: BTreeMap<Component, (u64, Host)>,
    /// By UID, also after the pod is deleted: what no other pod may have while it runs.
    exclusive: BTreeMap<String, BTreeSet<String>>,
    /// By the quota's UID: the revision of its first status, and the pods that it has missed.
    uncounted: BTreeMap<String, (Revision, i64)>,
    workloads: Workloads,
}

pub fn check(history: &History) -> Verdict {
    let (mut checker, mut state) = (Checker::default(), State::default());
    for change in history.changes.iter().filter(|change| change.resource() != "ranges") {
        state.apply(change);
        let [old, new] = [&change.old, &change.new].map(|o| o.as_deref().unwrap_or(&Value::Null));
        let author = history.authors.get(&change.revision).map(|author| &**author);
        checker
            .check(Commit { state: &state, change, old, new, author }, history.restored_at)
            .map_err(|violation| Violation { revision: Some(change.revision), ..violation })?;
    }
    Ok(())
}

impl Checker {
    fn check(&mut self, commit: Commit<'_>, restored_at: Option<Revision>) -> Verdict {
        self.fencing(commit)?;
        garbage_collection(commit)?;
        match commit.change.resource() {
            "pods" => {
                pod_lifecycle(commit)?;
                // A restored store does not know which of its old pods run, or where.
                self.running_pods(
                    commit,
                    restored_at.is_none_or(|at| commit.change.revision > at),
                )?;
                node_capacity(commit)?;
                self.quota(commit)?;
            }
            "resourcequotas" => self.track_uncounted(commit),
            "services" => unique(commit, &["/spec/clusterIP", "/spec/ports/0/nodePort"])?,
            "nodes" => unique(commit, &["/spec/podCIDR"])?,
            "persistentvolumeclaims" => {
                unique(commit, &["/spec/volumeName"])?;
                claim_protection(commit)?;
            }
            "persistentvolumes" => volume_protection(commit)?,
            _ => {}
        }
        self.workloads.check(commit)
    }

    fn fencing(&mut self, Commit { author, .. }: Commit<'_>) -> Verdict {
        let Some(&Author { component, term: term @ 1.., host, .. }) = author else { return Ok(()) };
        let newest = self.terms.entry(component).or_insert((term, host));
        *newest = (term, host).max(*newest);
        require!(
            newest.1 == host,
            "fencing",
            "{component:?} on {host:?} wrote after {:?} took over",
            newest.1
        );
        Ok(())
    }

    /// As in Kubernetes, admission ignores a quota until its cache has the quota's status. A pod
    /// that is admitted before then is charged only by a later count.
    fn track_uncounted(&mut self, Commit { state, change, new, .. }: Commit<'_>) {
        if let Some(used) = new.pointer("/status/used/pods") {
            let missed = (active_pods(state, namespace(new)) - quantity(used)).max(0);
            let (_, uncounted) =
                self.uncounted.entry(uid(new).into()).or_insert((change.revision, missed));
            *uncounted = missed.min(*uncounted);
        }
    }

    fn quota(&mut self, Commit { state, old, new, author, .. }: Commit<'_>) -> Verdict {
        let quotas = state.list(&format!("resourcequotas/{}", namespace(new)));
        for quota in quotas.filter(|_| old.is_null()) {
            let limit = &quota["status"]["hard"]["pods"];
            let count = active_pods(state, namespace(new));
            let Some((since, uncounted)) = self.uncounted.get_mut(uid(quota)) else { continue };
            if author.is_none_or(|author| author.cache_revision < *since) {
                *uncounted += 1;
                continue;
            }
            require!(
                limit.is_null() || count - *uncounted <= quantity(limit),
                "quota",
                "{count} pods exceed the quota of {limit}"
            );
        }
        Ok(())
    }

    fn running_pods(&mut self, commit: Commit<'_>, track_new: bool) -> Verdict {
        let Commit { state, change, old, new, .. } = commit;
        if old.is_null() && track_new {
            self.exclusive.insert(uid(new).into(), [format!("the name {}", change.key)].into());
        }
        if let Some(claim) = state.0.get(&claim_key(new))
            && claim["spec"]["accessModes"][0] == "ReadWriteOncePod"
            && let Some(exclusive) = self.exclusive.get_mut(uid(new))
        {
            exclusive.insert(format!("the claim {}", uid(claim)));
        }
        let mut taken = BTreeSet::new();
        for what in change.running.iter().filter_map(|uid| self.exclusive.get(uid)).flatten() {
            require!(taken.insert(what), "pod-exclusion", "two running pods have {what}");
        }
        Ok(())
    }
}

fn garbage_collection(commit @ Commit { state, change, old, .. }: Commit<'_>) -> Verdict {
    if commit.is_by("generic-garbage-collector") && commit.starts_deletion() {
        let owners = items(&old["metadata"]["ownerReferences"]);
        let is_owned = owners.filter_map(|o| state.by_uid(&o["uid"])).any(|o| !is_terminating(o));
        require!(
            !is_owned && !owner(old).is_null(),
            "living-owner",
            "{} was collected",
            change.key
        );
    }
    Ok(())
}

fn pod_lifecycle(commit @ Commit { change, old, new, .. }: Commit<'_>) -> Verdict {
    let key = &change.key;
    let has_changed = is_finished(old) && !new.is_null() && phase(old) != phase(new);
    require!(!has_changed, "finished-pod", "{key} went from {} to {}", phase(old), phase(new));
    let is_unrequested = commit.is_by("kubelet") && commit.starts_deletion();
    require!(
        !is_unrequested,
        "wrong-pod-deleted",
        "a kubelet deleted {key}, which was not terminating"
    );
    Ok(())
}

fn node_capacity(Commit { state, old, new, .. }: Commit<'_>) -> Verdict {
    let node = &new["spec"]["nodeName"];
    if old["spec"]["nodeName"].is_null()
        && let Some(object) = state.0.get(&format!("nodes/{}", text(node)))
    {
        let pods = state.list("pods").filter(|p| p["spec"]["nodeName"] == *node && !is_finished(p));
        let fits = pods.map(requested_memory).sum::<i64>()
            <= quantity(&object["status"]["allocatable"]["memory"]);
        require!(fits, "overcommit", "{} does not fit on {node}", name(new));
    }
    Ok(())
}

/// A terminating pod stops counting after its grace period.
fn active_pods(state: &State, namespace: &str) -> i64 {
    let pods = state.list(&format!("pods/{namespace}"));
    pods.filter(|pod| !is_finished(pod) && !is_terminating(pod)).count() as i64
}

fn unique(Commit { state, change, new, .. }: Commit<'_>, paths: &[&str]) -> Verdict {
    for (path, value) in paths.iter().filter_map(|path| Some((path, new.pointer(path)?))) {
        let holders = state.list(change.resource()).filter(|o| o.pointer(path) == Some(value));
        require!(
            holders.count() == 1,
            "unique-allocation",
            "two {} have {value} at {path}",
            change.resource()
        );
    }
    Ok(())
}

fn claim_protection(Commit { state, change, new, .. }: Commit<'_>) -> Verdict {
    let is_used =
        state.list("pods").any(|pod| claim_key(pod) == change.key && phase(pod) == "Running");
    require!(
        !new.is_null() || !is_used,
        "claim-in-use",
        "{} was removed under a running pod",
        change.key
    );
    Ok(())
}

fn volume_protection(commit @ Commit { state, old, new, .. }: Commit<'_>) -> Verdict {
    if commit.starts_deletion() || phase(new) == "Released" {
        let claim = state.by_uid(&old["spec"]["claimRef"]["uid"]);
        require!(
            claim.is_none(),
            "living-claim",
            "volume {} was released while its claim exists",
            name(old)
        );
    }
    Ok(())
}
