//! What containerd has on record of our containers. Nobody but this process writes these records, so what it has
//! written or read is not asked for again: a pod is looked at some ten times in its life, and each answer of
//! containerd's carries the whole specification of every container.
//!
//! Somebody may still remove a container behind our back, as with `ctr containers rm`. Such a one has neither a task
//! nor a recorded end, and of those containerd is asked (`state`); all are read anew when orphans are looked for, and
//! after every gap in containerd's events.
//!
//! After a start all pods are looked at together. One of them asks for all records then, and the others wait for its
//! answer, which has four megabytes for 200 pods.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use containerd_client::services::v1 as api;
use parking_lot::Mutex;
use tonic::Status;

use super::Inner;
use super::record::{self, ExitRecord, Kind, Record};

/// One container or sandbox.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    pub id: String,
    pub record: Record,
    pub image: String,
    pub created_at: SystemTime,
    pub exit: Option<ExitRecord>,
    /// There is no task of it to end or to delete, for certain.
    pub is_taskless: bool,
}

impl Kept {
    /// `None`: not one of ours.
    pub fn of(container: &api::Container) -> Option<Kept> {
        Some(Kept {
            id: container.id.clone(),
            record: Record::of(container)?,
            image: container.image.clone(),
            created_at: record::time(container.created_at.as_ref())
                .unwrap_or(SystemTime::UNIX_EPOCH),
            exit: ExitRecord::of(container),
            is_taskless: false,
        })
    }

    pub fn is_sandbox(&self) -> bool {
        matches!(self.record.kind, Kind::Sandbox { .. })
    }

    /// Whether it runs in this sandbox.
    pub fn is_in(&self, sandbox: &str) -> bool {
        matches!(&self.record.kind, Kind::Container { sandbox_id, .. } if sandbox_id == sandbox)
    }
}

#[derive(Default)]
pub(super) struct Records {
    all: Mutex<All>,
    /// Held by the one who asks for all of them.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct All {
    by_id: HashMap<String, Arc<Kept>>,
    /// containerd has no others.
    complete: bool,
    /// Counts the changes: an answer that was under way meanwhile may not know of them, and is not kept.
    changes: u64,
}

impl Records {
    fn change<T>(&self, change: impl FnOnce(&mut All) -> T) -> T {
        let mut all = self.all.lock();
        all.changes += 1;
        change(&mut all)
    }

    pub fn put(&self, kept: Kept) {
        self.change(|all| all.by_id.insert(kept.id.clone(), Arc::new(kept)));
    }

    pub fn remove(&self, id: &str) {
        self.change(|all| all.by_id.remove(id));
    }

    /// Of one that is not known here, nothing.
    pub fn note(&self, id: &str, change: impl FnOnce(&mut Kept)) {
        self.change(|all| all.by_id.get_mut(id).map(Arc::make_mut).map(change));
    }

    /// After a call whose outcome is not known, and when containerd may have been away.
    pub fn forget_all(&self) {
        self.change(|all| (all.by_id, all.complete) = Default::default());
    }

    pub fn get(&self, id: &str) -> Option<Arc<Kept>> {
        self.all.lock().by_id.get(id).cloned()
    }

    /// `None`: there may be others.
    fn complete(&self) -> Option<Vec<Arc<Kept>>> {
        let all = self.all.lock();
        all.complete.then(|| all.by_id.values().cloned().collect())
    }

    fn changes(&self) -> u64 {
        self.all.lock().changes
    }

    /// Takes an answer in, unless something changed since it was asked for.
    fn learn(&self, asked_at: u64, learn: impl FnOnce(&mut All)) {
        let mut all = self.all.lock();
        if all.changes == asked_at {
            learn(&mut all);
        }
    }
}

impl Inner {
    /// Of all sandboxes and containers.
    pub(super) async fn records(&self) -> Result<Vec<Arc<Kept>>, Status> {
        if let Some(all) = self.records.complete() {
            return Ok(all);
        }
        let _only = self.records.asking.lock().await;
        match self.records.complete() {
            Some(all) => Ok(all),
            None => self.read_records().await,
        }
    }

    /// As containerd has them now.
    pub(super) async fn read_records(&self) -> Result<Vec<Arc<Kept>>, Status> {
        let asked_at = self.records.changes();
        let request = self.connection.request(api::ListContainersRequest::default());
        let mut containers = self.connection.containers().list(request).await?;
        let mut listed: Vec<Arc<Kept>> = Vec::new();
        while let Some(message) = containers.message().await? {
            listed.extend(message.container.as_ref().and_then(Kept::of).map(Arc::new));
        }
        self.records.learn(asked_at, |all| {
            all.by_id = listed.iter().map(|kept| (kept.id.clone(), kept.clone())).collect();
            all.complete = true;
        });
        Ok(listed)
    }

    /// `None`: there is no such container.
    pub(super) async fn record(&self, id: &str) -> Result<Option<Arc<Kept>>, Status> {
        match self.records.get(id) {
            Some(kept) => Ok(Some(kept)),
            None => self.read_record(id).await,
        }
    }

    /// As containerd has it now.
    pub(super) async fn read_record(&self, id: &str) -> Result<Option<Arc<Kept>>, Status> {
        let asked_at = self.records.changes();
        let Some(container) = self.get_container(id).await? else {
            self.records.learn(asked_at, |all| drop(all.by_id.remove(id)));
            return Ok(None);
        };
        let kept = Arc::new(Kept::of(&container).ok_or_else(|| {
            Status::failed_precondition(format!("container {id} was not created by skiff"))
        })?);
        self.records.learn(asked_at, |all| drop(all.by_id.insert(id.to_owned(), kept.clone())));
        Ok(Some(kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(id: &str) -> Kept {
        let kind = Kind::Sandbox {
            network_namespace: None,
            user_namespace: None,
            cgroup_parent: "/c".into(),
            host_ipc: false,
            host_pid: false,
            share_process_namespace: false,
            hostname: "p".into(),
            handler: String::new(),
            shim: Default::default(),
        };
        let record = Record {
            namespace: "n".into(),
            name: "p".into(),
            uid: "u".into(),
            attempt: 0,
            boot_id: "b".into(),
            kind,
        };
        let created_at = SystemTime::UNIX_EPOCH;
        let (id, image) = (id.into(), "i".into());
        Kept { id, record, image, created_at, exit: None, is_taskless: false }
    }

    fn ids(records: &Records) -> Option<Vec<String>> {
        let mut ids: Vec<String> = records.complete()?.iter().map(|kept| kept.id.clone()).collect();
        ids.sort();
        Some(ids)
    }

    fn learn_list(records: &Records, asked_at: u64, listed: &[&str]) {
        records.learn(asked_at, |all| {
            all.by_id = listed.iter().map(|id| ((*id).into(), Arc::new(kept(id)))).collect();
            all.complete = true;
        });
    }

    #[test]
    fn an_answer_counts_only_if_nothing_changed_meanwhile() {
        let records = Records::default();
        let asked_at = records.changes();
        records.put(kept("new"));
        learn_list(&records, asked_at, &["old"]);
        assert_eq!(ids(&records), None, "the list does not have the new one");
        learn_list(&records, records.changes(), &["old", "new"]);
        assert_eq!(ids(&records), Some(vec!["new".to_owned(), "old".to_owned()]));
        records.remove("old");
        records.put(kept("newest"));
        assert_eq!(ids(&records), Some(vec!["new".to_owned(), "newest".to_owned()]));
        records.forget_all();
        assert_eq!(ids(&records), None);
    }

    #[test]
    fn an_end_stays_noted() {
        let records = Records::default();
        records.put(kept("c"));
        let seen = records.get("c").expect("it was put");
        let exit = ExitRecord { code: 3, started: None, finished: 1, oom: false };
        records.note("c", |kept| kept.exit = Some(exit.clone()));
        records.note("gone", |kept| kept.exit = Some(exit.clone()));
        assert_eq!(records.get("c").and_then(|kept| kept.exit.clone()), Some(exit));
        assert_eq!((seen.exit.is_none(), records.get("gone").is_none()), (true, true));
    }
}
