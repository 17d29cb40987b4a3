//! Changing what is stored: read, plan, write only if it is still as it was read, else again.
//! Upstream calls this GuaranteedUpdate.

use std::sync::Arc;

use serde_json::Value;
use skiff_kinds::{KindRef, apply};
use skiff_proto::{Object, Status};

use super::Registry;
use super::allocation::Allocation;
use crate::admission::Charged;
use crate::history::Author;
use crate::meta;
use crate::storage::ObjectRef;
use crate::storage::commit::{Outcome, Write};
use crate::storage::entry::Entry;
use crate::storage::fence::Fence;

/// Writers of one object that overtake each other; each round one of them wins.
const MAX_ATTEMPTS: usize = 256;

/// The object as it was read, in the requested version.
#[derive(Debug)]
pub struct Seen {
    pub entry: Arc<Entry>,
    /// Without resourceVersion, which is `entry.revision`, and of a delete without managedFields.
    pub value: Value,
}

impl Seen {
    /// A copy of the object with its resourceVersion.
    pub fn versioned(&self) -> Value {
        let mut value = self.value.clone();
        meta::set(&mut value, "resourceVersion", self.entry.object.resource_version());
        value
    }
}

/// What is read of an object that is to be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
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
    /// Like `Put`, for an object that already has its IP addresses and ports.
    PutAllocated(Value, Allocation),
    /// Like `Put`, for the edited result of `take_current`. The change must not affect quotas,
    /// addresses or ports, because the old object is no longer there to compare.
    PutInPlace(Value),
    Remove,
}

#[derive(Debug)]
pub struct Changed {
    pub object: Arc<Object>,
    pub gone: bool,
}

/// The attempts of one update. The caller plans from `current` and passes the plan to `commit`
/// until that returns a result. The plan may be asynchronous, and no lock is held meanwhile.
pub struct GuaranteedUpdate<'a> {
    registry: &'a Registry,
    target: ObjectRef<'a>,
    dry_run: bool,
    reads: Reads,
    fence: Option<&'a Fence>,
    /// `None` if the write is not recorded.
    author: Option<Author<'a>>,
    seen: Seen,
    /// False while `seen` comes from a cache that may be stale.
    is_newest: bool,
    attempt: usize,
}

impl Registry {
    pub(super) async fn begin_update<'a>(
        &'a self,
        target: ObjectRef<'a>,
        dry_run: bool,
        reads: Reads,
        fence: Option<&'a Fence>,
    ) -> Result<GuaranteedUpdate<'a>, Status> {
        let cached = match target.kind.is_cached() {
            true => {
                self.storage.hub().cache(target.kind).await?.find(&target.path()).ok().flatten()
            }
            false => None,
        };
        let (entry, is_newest) = match cached {
            Some(entry) => (entry, false),
            None => (self.storage.read_stored(target).await?, true),
        };
        let seen = self.see(target.kind, entry, reads).await?;
        Ok(GuaranteedUpdate {
            registry: self,
            target,
            dry_run,
            reads,
            fence,
            author: None,
            seen,
            is_newest,
            attempt: 0,
        })
    }

    /// An update by the server itself, without admission or validation.
    pub async fn change(
        &self,
        target: ObjectRef<'_>,
        dry_run: bool,
        plan: impl FnMut(&Seen) -> Result<Next, Status> + Send,
    ) -> Result<Changed, Status> {
        self.change_fenced(target, dry_run, None, plan).await
    }

    /// Like `change`, as part of a request that may be a leader's.
    pub(super) async fn change_fenced(
        &self,
        target: ObjectRef<'_>,
        dry_run: bool,
        fence: Option<&Fence>,
        mut plan: impl FnMut(&Seen) -> Result<Next, Status> + Send,
    ) -> Result<Changed, Status> {
        let mut update = self.begin_update(target, dry_run, Reads::All, fence).await?;
        loop {
            let next = plan(update.current());
            if let Some(changed) = update.commit(next).await? {
                return Ok(changed);
            }
        }
    }

    /// Writes `new`, unless it changes nothing or removes the last finalizer of a terminating object.
    pub fn settle(&self, kind: &KindRef, new: Value, seen: &Seen) -> Next {
        let is_released = meta::has(&new, "deletionTimestamp")
            && meta::number(&new, "deletionGracePeriodSeconds").unwrap_or(0) <= 0
            && meta::finalizers(&new).is_empty()
            && !self.hooks.of(kind).blocks_removal(&new);
        if is_released {
            return Next::Remove;
        }
        let same = apply::is_same(&new, &seen.value) && !seen.entry.outdated;
        if same { Next::Keep } else { Next::Put(new) }
    }

    async fn see(&self, kind: &KindRef, entry: Arc<Entry>, reads: Reads) -> Result<Seen, Status> {
        let entry = self.storage.convert_entry(kind, entry).await?;
        let mut value = match reads {
            Reads::All => entry.parse()?,
            Reads::AllButManagers => entry.parse_unmanaged()?,
        };
        meta::remove(&mut value, "resourceVersion");
        Ok(Seen { entry, value })
    }
}

impl<'a> GuaranteedUpdate<'a> {
    /// Adds the write to the history.
    pub fn by(self, author: Option<Author<'a>>) -> Self {
        Self { author, ..self }
    }

    pub fn current(&self) -> &Seen {
        &self.seen
    }

    /// The current object itself, which saves a copy. See `Next::PutInPlace`.
    pub fn take_current(&mut self) -> Value {
        self.seen.value.take()
    }

    /// The number of earlier attempts.
    pub fn attempt(&self) -> usize {
        self.attempt
    }

    /// Returns `None` if the caller must plan again. A plan that fails or changes nothing counts
    /// only if it was made from the newest state.
    pub async fn commit(&mut self, plan: Result<Next, Status>) -> Result<Option<Changed>, Status> {
        let (registry, target) = (self.registry, self.target);
        let planned = match plan {
            Ok(next) => self.allocate(next).await,
            Err(status) => Err(status),
        };
        if !self.is_newest && matches!(planned, Err(_) | Ok((Next::Keep, _))) {
            let newest = registry.storage.read_stored(target).await?;
            if newest.revision != self.seen.entry.revision {
                return self.retry(newest).await;
            }
        }
        let (next, allocation) = planned?;
        let (new, may_need_quota) = match next {
            Next::Keep => {
                return Ok(Some(Changed { object: self.seen.entry.object.clone(), gone: false }));
            }
            Next::Put(new) | Next::PutAllocated(new, _) => (Some(new), true),
            Next::PutInPlace(new) => (Some(new), false),
            Next::Remove => (None, false),
        };
        self.write(new, &allocation, may_need_quota).await
    }

    /// Adds the IP addresses and ports that the object takes or gives back.
    async fn allocate(&self, next: Next) -> Result<(Next, Allocation), Status> {
        let (registry, old) = (self.registry, &self.seen.value);
        match next {
            Next::Keep | Next::PutInPlace(_) => Ok((next, Allocation::default())),
            Next::Remove => Ok((Next::Remove, registry.release(self.target.kind, old))),
            Next::PutAllocated(new, allocation) => Ok((Next::Put(new), allocation)),
            Next::Put(mut new) => {
                let allocation =
                    registry.allocate(self.target, &mut new, Some(old), self.attempt).await?;
                if self.reads == Reads::AllButManagers
                    && let Some(managers) = self.seen.entry.managers()
                {
                    meta::set(&mut new, "managedFields", managers);
                }
                Ok((Next::Put(new), allocation))
            }
        }
    }

    /// Writes `new`, or removes the object if it is `None`.
    async fn write(
        &mut self,
        new: Option<Value>,
        allocation: &Allocation,
        may_need_quota: bool,
    ) -> Result<Option<Changed>, Status> {
        let (registry, target, seen) = (self.registry, self.target, &self.seen);
        let (storage, kind) = (&registry.storage, target.kind);
        let prepared = match &new {
            Some(new) => Some(Arc::new(storage.codec().encode(kind, new).await?)),
            None => None,
        };
        let mut charged = match &new {
            Some(new) if may_need_quota => {
                registry.admission.quota.charge(target, new, Some(&seen.value)).await?
            }
            _ => Charged::default(),
        };
        let gone = new.is_none();
        if self.dry_run {
            registry.check_free(target, allocation).await?;
            let planned = prepared.map(|prepared| prepared.object(Some(seen.entry.revision)));
            let object = planned.unwrap_or_else(|| seen.entry.object.clone());
            return Ok(Some(Changed { object, gone }));
        }
        let mut more = allocation.writes();
        more.append(&mut charged.writes);
        if gone {
            more.extend(registry.hooks.of(kind).write_on_removal(&seen.value));
        }
        let write = Write {
            key: target.key(),
            expected: seen.entry.revision,
            lease: match &prepared {
                Some(_) => storage.lease(kind).await?,
                None => 0,
            },
            object: prepared,
            guards: allocation.guards().chain(std::mem::take(&mut charged.guards)).collect(),
            more,
        };
        let record = self.author.and_then(|author| {
            registry.history.prepare(author, target, Some(&seen.value), new.as_ref())
        });
        // The next request can reuse the trees' memory while this one waits for the disk. A retry
        // reads the object again.
        drop((new, self.seen.value.take()));
        let seen = &self.seen;
        let outcome = registry.commit(kind, write, self.fence).await?;
        drop(charged);
        match outcome {
            Outcome::Done { revision, entry } => {
                registry.history.record(record);
                let object =
                    entry.map_or_else(|| seen.entry.object_at(revision), |e| e.object.clone());
                Ok(Some(Changed { object, gone }))
            }
            Outcome::Lost { object, guards } => {
                let stored = object.ok_or_else(|| target.not_found())?;
                // Otherwise the object's newer state may be what holds the addresses and ports.
                if stored.mod_revision == seen.entry.revision {
                    allocation.lost(kind, target.name, &guards)?;
                }
                let newest = storage.codec().decode(
                    kind,
                    &target.path(),
                    &stored.value,
                    stored.mod_revision,
                );
                self.retry(newest.map_err(Status::internal)?).await
            }
        }
    }

    async fn retry(&mut self, newest: Arc<Entry>) -> Result<Option<Changed>, Status> {
        self.attempt += 1;
        if self.attempt == MAX_ATTEMPTS {
            return Err(Status::modified(self.target.kind.resource(), self.target.name));
        }
        self.seen = self.registry.see(self.target.kind, newest, self.reads).await?;
        self.is_newest = true;
        Ok(None)
    }
}
