//! Changing what is stored: read, plan, write only if it is still as it was read, else again.
//! Upstream calls this GuaranteedUpdate.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use skiff_proto::status::reason;
use skiff_proto::{Object, Status};

use super::admission::Charged;
use super::allocation::Allocation;
use super::commit::{Outcome, Write, commit};
use super::{Core, meta};
use crate::cache::{Entry, Prepared, ResourceCache};
use crate::join;
use crate::storage::{Guard, key};
use skiff_kinds::KindRef;

/// Writers of one object that overtake each other; each round one of them wins.
const MAX_ATTEMPTS: usize = 256;

/// An object, whether it is there or not.
#[derive(Clone, Copy)]
pub struct ObjectRef<'a> {
    pub kind: &'a KindRef,
    pub namespace: &'a str,
    pub name: &'a str,
}

/// The object as it was read.
#[derive(Debug)]
pub struct Seen {
    pub entry: Arc<Entry>,
    /// Without resourceVersion, which is `entry.revision`, and of a delete without managedFields.
    pub value: Value,
}

/// What is read of an object that is to be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reads {
    All,
    /// The account of who has written which field is the larger half of an object's values. A delete
    /// does not look at it, and leaves it as it is.
    AllButManagers,
}

/// What to do about it.
#[derive(Debug)]
pub enum Next {
    /// Nothing to write.
    Keep,
    Put(Value),
    Remove,
}

#[derive(Debug)]
pub struct Changed {
    pub object: Arc<Object>,
    pub gone: bool,
}

impl ObjectRef<'_> {
    pub fn path(&self) -> String {
        key::path(self.namespace, self.name)
    }

    pub fn not_found(&self) -> Status {
        Status::not_found(self.kind.resource(), self.name)
    }
}

impl Core {
    /// The newest state of an object.
    pub async fn read(&self, target: ObjectRef<'_>) -> Result<Arc<Entry>, Status> {
        if !target.kind.is_cached() {
            return self.read_direct(target).await;
        }
        let mut attempts = 0;
        loop {
            let cache = self.hub.cache(target.kind).await?;
            self.hub.fresh().await?;
            let found = cache.get(&target.path()).ok_or_else(|| absent(&cache, target));
            attempts += 1;
            if !cache.is_closed() || attempts == super::list::MAX_CACHES {
                return found;
            }
        }
    }

    /// Changes an object as `plan` says. The plan may first see a state that is a moment old:
    /// what it then refuses or leaves alone is asked again with the newest.
    pub async fn change(
        &self,
        target: ObjectRef<'_>,
        dry_run: bool,
        mut plan: impl FnMut(&Seen) -> Result<Next, Status> + Send,
    ) -> Result<Changed, Status> {
        self.change_by(target, dry_run, Reads::All, &mut plan).await
    }

    /// The same for a plan that needs no managedFields.
    pub async fn change_unmanaged(
        &self,
        target: ObjectRef<'_>,
        dry_run: bool,
        mut plan: impl FnMut(&Seen) -> Result<Next, Status> + Send,
    ) -> Result<Changed, Status> {
        self.change_by(target, dry_run, Reads::AllButManagers, &mut plan).await
    }

    /// Apart, so that it is compiled once and not for each plan.
    async fn change_by(
        &self,
        target: ObjectRef<'_>,
        dry_run: bool,
        reads: Reads,
        plan: &mut (dyn FnMut(&Seen) -> Result<Next, Status> + Send),
    ) -> Result<Changed, Status> {
        let path = target.path();
        let store_key = Bytes::from(key::prefix(target.kind.resource()) + &path);
        let mut newest = false;
        let cached = match target.kind.is_cached() {
            true => self.hub.cache(target.kind).await?.get(&path),
            false => None,
        };
        let mut entry = match cached {
            Some(entry) => entry,
            None => {
                newest = true;
                self.read(target).await?
            }
        };
        for attempt in 0..MAX_ATTEMPTS {
            let seen = see(entry, reads)?;
            let planned = match plan(&seen) {
                Ok(next) => self.allocated(target, &seen, next, attempt).await,
                Err(status) => Err(status),
            };
            let settled = matches!(planned, Err(_) | Ok((Next::Keep, _)));
            if settled && !newest {
                newest = true;
                entry = self.read(target).await?;
                // Other objects may be newer now, too: what they forbade is asked again.
                let refused = matches!(&planned, Err(status) if status.is(reason::FORBIDDEN));
                if refused || entry.revision != seen.entry.revision {
                    continue;
                }
            }
            let (next, allocation) = planned?;
            let next = match next {
                Next::Keep => {
                    return Ok(Changed { object: seen.entry.object.clone(), gone: false });
                }
                Next::Put(mut value) => {
                    if reads == Reads::AllButManagers
                        && let Some(managers) = seen.entry.managers()
                    {
                        meta::set(&mut value, "managedFields", managers);
                    }
                    Some(value)
                }
                Next::Remove => None,
            };
            match self.attempt(target.kind, &store_key, &seen, next, &allocation, dry_run).await? {
                Attempt::Done(changed) => return Ok(changed),
                Attempt::Again(current) => {
                    entry = current.ok_or_else(|| target.not_found())?;
                    newest = true;
                }
            }
        }
        Err(Status::modified(target.kind.resource(), target.name))
    }

    /// What is planned, complete with what the object takes and gives back.
    async fn allocated(
        &self,
        target: ObjectRef<'_>,
        seen: &Seen,
        next: Next,
        attempt: usize,
    ) -> Result<(Next, Allocation), Status> {
        match next {
            Next::Keep => Ok((Next::Keep, Allocation::default())),
            Next::Remove => Ok((Next::Remove, self.release(target.kind, &seen.value))),
            Next::Put(mut new) => {
                let old = Some(&seen.value);
                let allocation = self.allocate(target, &mut new, old, attempt).await?;
                Ok((Next::Put(new), allocation))
            }
        }
    }

    async fn attempt(
        &self,
        kind: &KindRef,
        store_key: &Bytes,
        seen: &Seen,
        next: Option<Value>,
        allocation: &Allocation,
        dry_run: bool,
    ) -> Result<Attempt, Status> {
        let (namespace, name) = (seen.entry.object.namespace(), seen.entry.name());
        let target = ObjectRef { kind, namespace, name };
        let mut charged = match &next {
            Some(new) => self.charge(target, new, Some(&seen.value)).await?,
            None => Charged::default(),
        };
        let prepared = match &next {
            Some(value) => Some(Arc::new(Prepared::new(kind, value)?)),
            None => None,
        };
        if dry_run {
            self.check_free(target, allocation).await?;
            let planned = prepared.as_ref().map(|p| p.object(Some(seen.entry.revision)));
            let object = planned.unwrap_or_else(|| seen.entry.object.clone());
            return Ok(Attempt::Done(Changed { object, gone: next.is_none() }));
        }
        let revoked = match &next {
            Some(_) => Vec::new(),
            None => join::revoked::with_deletion(kind, &seen.value).into_iter().collect(),
        };
        let write = Write {
            key: store_key.clone(),
            expected: seen.entry.revision,
            lease: match &prepared {
                Some(object) => self.lease(kind, object).await?,
                None => 0,
            },
            object: prepared,
            guards: allocation.guards().chain(std::mem::take(&mut charged.guards)).collect(),
            more: [allocation.writes(), std::mem::take(&mut charged.writes), revoked].concat(),
        };
        match commit(&*self.kv, &self.hub, write).await? {
            Outcome::Done { revision, entry } => {
                let gone = entry.is_none();
                let object =
                    entry.map_or_else(|| seen.entry.object_at(revision), |e| e.object.clone());
                Ok(Attempt::Done(Changed { object, gone }))
            }
            Outcome::Lost { object, guards } => {
                allocation.lost(kind, seen.entry.name(), &guards)?;
                let path = &seen.entry.path();
                let entry = match object {
                    Some(kv) => Some(
                        Entry::from_stored(kind, path, &kv.value, kv.mod_revision)
                            .map_err(Status::internal)?,
                    ),
                    None => None,
                };
                Ok(Attempt::Again(entry))
            }
        }
    }

    /// The lease of a kind whose objects do not last.
    pub(super) async fn lease(&self, kind: &KindRef, object: &Prepared) -> Result<i64, Status> {
        if !kind.short_lived() {
            return Ok(0);
        }
        self.event_lease.join(&*self.kv, self.config.event_ttl, object.value.len()).await
    }
}

/// It is not there, or not as an object.
fn absent(cache: &ResourceCache, target: ObjectRef<'_>) -> Status {
    match cache.unreadable(&target.path()) {
        None => target.not_found(),
        Some(unreadable) => Status::internal(format!(
            "{} {:?} is in the store but cannot be read: {}; you can still delete it",
            target.kind.resource().group_resource(),
            target.name,
            unreadable.why
        )),
    }
}

enum Attempt {
    Done(Changed),
    /// Somebody was faster; `None`: it is gone.
    Again(Option<Arc<Entry>>),
}

fn see(entry: Arc<Entry>, reads: Reads) -> Result<Seen, Status> {
    let mut value = match reads {
        Reads::All => entry.parse()?,
        Reads::AllButManagers => entry.parse_unmanaged()?,
    };
    meta::remove(&mut value, "resourceVersion");
    Ok(Seen { entry, value })
}

/// The guard on a namespace that must stay as it is while something is made in it.
pub fn namespace_guard(name: &str, revision: i64) -> Guard {
    let prefix = key::prefix(&skiff_proto::resource::NAMESPACES);
    Guard { key: Bytes::from(prefix + name), revision }
}
