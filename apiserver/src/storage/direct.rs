//! Kinds that are read from the store each time instead of the watch cache: Events, which upstream
//! keeps out of its watch cache, too, and Endpoints. Many are written and few are read, so that a
//! copy of each would be most of what the server holds in memory: a hundred pods behind 500
//! Services are eight megabytes of Endpoints, which nobody looks at who knows EndpointSlices.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use skiff_client::{WatchEvent, WatchOptions, WatchStream};
use skiff_proto::Status;
use skiff_store::kv::{
    Event, EventType, KeyRange, KeyValue, KvError, RangeRequest, Watch, WatchMessage, WatchRequest,
};
use tokio_util::sync::CancellationToken;

use super::Storage;
use super::codec::Codec;
use super::list::{SCAN_OBJECTS, Token, begins_with_state, parse_version};
use crate::storage::ObjectRef;
use crate::storage::cache::history::Change;
use crate::storage::cache::hub::prefix_end;
use crate::storage::cache::{Entry, Filter, Unread};
use crate::storage::{error, key};
use skiff_kinds::KindRef;

impl Storage {
    pub(super) async fn read_direct(&self, target: ObjectRef<'_>) -> Result<Arc<Entry>, Status> {
        let path = target.path();
        let at = target.key();
        let answer = self.kv.range(RangeRequest::new(KeyRange::One(at))).await;
        let found = answer.map_err(error::status)?.kvs.into_iter().next();
        let found = found.ok_or_else(|| target.not_found())?;
        let read = self.codec.decode(target.kind, &path, &found.value, found.mod_revision);
        read.map_err(Status::internal)
    }

    /// What lies in an object's place and cannot be read.
    pub async fn unread(&self, target: ObjectRef<'_>) -> Result<Option<Unread>, Status> {
        if target.kind.is_cached() {
            return Ok(self.hub.cache(target.kind).await?.unreadable(&target.path()));
        }
        // Of the short-lived none stays for long.
        if target.kind.short_lived() {
            return Ok(None);
        }
        let at = target.key();
        let answer = self.kv.range(RangeRequest::new(KeyRange::One(at))).await;
        let stored = answer.map_err(error::status)?.kvs;
        Ok(stored
            .first()
            .and_then(|kv| unread(&self.codec, target.kind, kv))
            .map(|(_, unread)| unread))
    }

    /// All such of a namespace, or of all, with their paths.
    pub async fn all_unread(
        &self,
        kind: &KindRef,
        namespace: &str,
    ) -> Result<Vec<(Box<str>, Unread)>, Status> {
        if kind.is_cached() {
            let cache = self.hub.cache(kind).await?;
            let paths = cache.unreadable_paths(namespace).into_iter();
            return Ok(paths
                .filter_map(|path| Some((path.clone(), cache.unreadable(&path)?)))
                .collect());
        }
        let mut all = Vec::new();
        if kind.short_lived() {
            return Ok(all);
        }
        let mut prefix = key::prefix(kind.resource());
        if !namespace.is_empty() {
            prefix = format!("{prefix}{namespace}/");
        }
        let (mut start, end) = (Bytes::from(prefix.clone()), prefix_end(prefix.as_bytes()));
        loop {
            let mut request = RangeRequest::new(KeyRange::Between(start, end.clone()));
            request.limit = SCAN_OBJECTS;
            let answer = self.kv.range(request).await.map_err(error::status)?;
            all.extend(answer.kvs.iter().filter_map(|kv| unread(&self.codec, kind, kv)));
            match answer.kvs.last() {
                Some(last) if answer.more => start = Bytes::from([&last.key[..], b"\0"].concat()),
                _ => return Ok(all),
            }
        }
    }

    pub(super) async fn watch_direct(
        &self,
        kind: &KindRef,
        filter: Filter,
        options: &WatchOptions,
    ) -> Result<WatchStream, Status> {
        let mut pending = VecDeque::new();
        let from = match (begins_with_state(options), &*options.resource_version) {
            (true, version) => {
                self.wait_for(version).await?;
                let now = Token::first(self.hub.fresh().await?);
                let page = self.page_from_store(kind, &filter, usize::MAX, &now).await?;
                let added = page.entries.iter().map(|e| WatchEvent::Added(e.object.clone()));
                pending.extend(added.map(Ok));
                if options.allow_bookmarks {
                    pending.push_back(Ok(bookmark(page.revision, true)));
                }
                page.revision
            }
            (false, "" | "0") => self.hub.fresh().await?,
            (false, version) => parse_version(version)?,
        };
        let prefix = key::prefix(kind.resource());
        let range = match filter.path() {
            Some(path) => KeyRange::One(Bytes::from(prefix + path)),
            None => {
                // Writes in other namespaces must not fill this watch's queue.
                let prefix = prefix + &key::path(filter.namespace(), "");
                KeyRange::Between(Bytes::from(prefix.clone()), prefix_end(prefix.as_bytes()))
            }
        };
        let request = WatchRequest { range, start_revision: from.saturating_add(1), prev_kv: true };
        let watch = self.kv.watch(request).await.map_err(|error| match error {
            KvError::Compacted { compacted, .. } => too_old(from, compacted),
            other => error::status(other),
        })?;
        let shutdown = self.shutdown.clone();
        let direct = Direct {
            codec: self.codec.clone(),
            kind: kind.clone(),
            filter,
            from,
            bookmarks: options.allow_bookmarks,
            pending,
            watch,
        };
        Ok(Box::pin(stream::unfold(Some((direct, shutdown)), next)))
    }
}

/// A watch of the store as a watch of one kind's objects.
struct Direct {
    codec: Arc<Codec>,
    kind: KindRef,
    filter: Filter,
    from: i64,
    bookmarks: bool,
    /// What was told and not yet asked for: one batch of the store's.
    pending: VecDeque<Result<WatchEvent, Status>>,
    watch: Watch,
}

type State = Option<(Direct, CancellationToken)>;

async fn next(state: State) -> Option<(Result<WatchEvent, Status>, State)> {
    let (mut direct, shutdown) = state?;
    loop {
        if let Some(event) = direct.pending.pop_front() {
            // A watch ends with its first error.
            let goes_on = event.is_ok();
            return Some((event, goes_on.then_some((direct, shutdown))));
        }
        let message = shutdown.run_until_cancelled(direct.watch.messages.recv()).await??;
        direct.receive(message);
    }
}

impl Direct {
    fn receive(&mut self, message: WatchMessage) {
        match message {
            WatchMessage::Events { events, .. } => {
                for event in events {
                    let seen = self.change(event).and_then(|change| change.seen_by(&self.filter));
                    self.pending.extend(seen.map(Ok));
                }
            }
            WatchMessage::Progress { revision } if self.bookmarks && revision >= self.from => {
                self.pending.push_back(Ok(bookmark(revision, false)));
            }
            WatchMessage::Progress { .. } => {}
            WatchMessage::Compacted { compacted } => {
                self.pending.push_back(Err(too_old(self.from, compacted)));
            }
            WatchMessage::TooSlow => {
                let why = "The resourceVersion for the provided watch is too old.";
                self.pending.push_back(Err(Status::expired(why)));
            }
        }
    }

    /// `None`: nothing that can be read, as in the watch cache.
    fn change(&self, event: Event) -> Option<Change> {
        let revision = event.kv.mod_revision;
        let old = event.prev.and_then(|kv| self.entry(&kv));
        let new = match event.kind {
            EventType::Put => Some(self.entry(&event.kv)?),
            EventType::Delete => None,
        };
        (old.is_some() || new.is_some()).then(|| Change::new(revision, old, new))
    }

    fn entry(&self, kv: &KeyValue) -> Option<Arc<Entry>> {
        let (_, path) = key::split(&kv.key)?;
        self.codec.decode(&self.kind, path, &kv.value, kv.mod_revision).ok()
    }
}

/// `None`: it can be read.
fn unread(codec: &Codec, kind: &KindRef, kv: &KeyValue) -> Option<(Box<str>, Unread)> {
    let (_, path) = key::split(&kv.key)?;
    let why = codec.decode(kind, path, &kv.value, kv.mod_revision).err()?.why.into();
    Some((path.into(), Unread { revision: kv.mod_revision, why }))
}

fn bookmark(revision: i64, initial_events_end: bool) -> WatchEvent {
    WatchEvent::Bookmark { resource_version: revision.to_string(), initial_events_end }
}

fn too_old(from: i64, compacted: i64) -> Status {
    Status::expired(format!("too old resource version: {from} ({compacted})"))
}
