//! CustomResourceDefinitions at work. Whenever one changes, its names are decided and its status
//! is written; the kinds of those that are established are in the catalog, and one that is being
//! deleted takes its objects with it.
//!
//! ```text
//! create -> event -> names decided, status written -> kinds in the catalog
//! update -> event -> kinds made anew, watch caches dropped: watchers list again
//! delete -> event -> all objects deleted, then the finalizer -> event -> out of the catalog
//! ```
//!
//! An event says no more than which definition to look at. One that waits for a name is looked
//! at again when another of its group gives some up.

mod cleanup;
mod known;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use serde_json::Value;
use skiff_client::{WatchEvent, WatchOptions, WatchStream};
use skiff_kinds::custom::Definition;
use skiff_kinds::custom::definition::{CLEANUP_FINALIZER, names};
use skiff_kinds::{Catalog, KindRef};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::resource::CUSTOM_RESOURCE_DEFINITIONS;
use skiff_proto::{Object, Resource, Status, Timestamp};

use crate::registry::Next;
use crate::registry::Registry;
use crate::storage::ObjectRef;
use cleanup::Cleanup;
use known::{Known, Rules};

/// Between two tries of what failed. No event tells that a disk has space again.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LAST_PAUSE: Duration = Duration::from_secs(10);

/// Loads what is established, so that it is served from the first request on, and follows all
/// definitions until the server stops.
pub async fn start(registry: &Arc<Registry>) {
    let Ok(kind) = registry.storage.kind(&CUSTOM_RESOURCE_DEFINITIONS) else { return };
    let mut definitions = Definitions { registry: registry.clone(), kind, known: BTreeMap::new() };
    if let Err(status) = definitions.load().await {
        tracing::warn!("cannot load CRDs, retrying: {status}");
    }
    let shutdown = registry.config.shutdown.clone();
    skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        loop {
            match panics::caught(definitions.follow()).await {
                Ok(Ok(())) => backoff.reset(),
                Ok(Err(status)) => tracing::debug!("watching definitions: {status}"),
                Err(panicked) => panicked.tell("apiserver", "the definitions"),
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }));
}

struct Definitions {
    registry: Arc<Registry>,
    /// That of the definitions themselves.
    kind: KindRef,
    known: BTreeMap<String, Known>,
}

impl Definitions {
    /// What is there, as it is.
    async fn load(&mut self) -> Result<(), Status> {
        let cache = self.registry.storage.hub().cache(&self.kind).await?;
        let mut objects = Vec::new();
        cache.visit("", |entry| objects.push(entry.object.clone()));
        objects.iter().for_each(|object| self.take(object));
        Ok(())
    }

    /// Until the watch ends, which is no failure.
    async fn follow(&mut self) -> Result<(), Status> {
        let mut events =
            self.registry.storage.watch(&self.kind, "", &WatchOptions::default()).await?;
        // Of those that went while nobody watched, no event tells.
        let mut due: BTreeSet<String> = self.known.keys().cloned().collect();
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        loop {
            due = self.look_at_all(due).await;
            let changed = if due.is_empty() {
                backoff.reset();
                next(&mut events).await?
            } else {
                match tokio::time::timeout(backoff.next(), next(&mut events)).await {
                    Ok(changed) => changed?,
                    Err(_) => continue,
                }
            };
            match changed {
                Some(name) => due.insert(name),
                None => return Ok(()),
            };
        }
    }

    /// Returns those to look at again.
    async fn look_at_all(&mut self, mut due: BTreeSet<String>) -> BTreeSet<String> {
        let mut failed = BTreeSet::new();
        while let Some(name) = due.pop_first() {
            let looked = panics::caught(self.look(&name)).await.unwrap_or_else(|panicked| {
                panicked.tell("apiserver", format_args!("CRD {name}"));
                Err(Status::internal(panicked.message))
            });
            match looked {
                Ok(waiting) => due.extend(waiting),
                Err(status) => {
                    tracing::warn!("cannot reconcile CRD {name}, retrying: {status}");
                    failed.insert(name);
                }
            }
        }
        failed
    }

    /// Brings one definition to where it should be. Returns those that may get a name now.
    async fn look(&mut self, name: &str) -> Result<Vec<String>, Status> {
        panics::drill("apiserver-definitions", name);
        let claims = |known: &Known| known.claims.clone();
        let before = self.known.get(name).map(claims);
        let cache = self.registry.storage.hub().cache(&self.kind).await?;
        match cache.get(name) {
            None => self.forget(name),
            Some(entry) => self.settle(&entry.object).await?,
        }
        let after = self.known.get(name).map(claims);
        let Some(before) = before.filter(|before| Some(before) != after.as_ref()) else {
            return Ok(Vec::new());
        };
        let waiting = self.known.iter().filter(|(other, known)| {
            *other != name && known.waits_for_names && known.claims.group == before.group
        });
        Ok(waiting.map(|(name, _)| name.clone()).collect())
    }

    async fn settle(&mut self, object: &Arc<Object>) -> Result<(), Status> {
        if !object.is_terminating() {
            // What comes of it is not waited for: it is served a moment earlier.
            return match self.decide_names(object.name()).await {
                Ok(decided) => {
                    self.take(&decided);
                    Ok(())
                }
                // The event of that will come.
                Err(status) if status.is_not_found() => Ok(()),
                Err(status) => Err(status),
            };
        }
        self.take(object);
        if object.index.metadata.finalizers.iter().any(|f| f == CLEANUP_FINALIZER) {
            self.clean_up(object);
        }
        Ok(())
    }

    /// Writes what the names decide about the status; returns the definition after that.
    async fn decide_names(&self, name: &str) -> Result<Arc<Object>, Status> {
        let group = group_resource(name).group;
        let others = self.known.iter();
        let others =
            others.filter(|(other, known)| *other != name && *known.claims.group == *group);
        let others: Vec<Value> = others.map(|(other, known)| known.claims.brief(other)).collect();
        let others: Vec<&Value> = others.iter().collect();
        let now = Timestamp::seconds(SystemTime::now());
        let target = ObjectRef { kind: &self.kind, namespace: "", name };
        let changed = self.registry.change(target, false, |seen| {
            let Some(status) = names::decide(&seen.value, &others, now) else {
                return Ok(Next::Keep);
            };
            let mut new = seen.value.clone();
            new["status"] = status;
            Ok(Next::Put(new))
        });
        Ok(changed.await?.object)
    }

    /// Remembers a definition, and has the catalog hold its kinds if they are served. Whatever
    /// damage a definition has in the store, the others go on.
    fn take(&mut self, object: &Object) {
        let (name, value) = (object.name(), object.parse().unwrap_or(Value::Null));
        let before = self.known.remove(name);
        let mut known = Known::new(&value);
        (known.loaded, known.cleaning) =
            before.map_or((None, None), |before| (before.loaded, before.cleaning));
        let rules = Rules::of(object, &value);
        if known.loaded.as_ref() != Some(&rules) {
            let made = panics::catch(|| usable(&value, name)).unwrap_or_else(|panicked| {
                panicked.tell("apiserver", format_args!("CRD {name}"));
                Err(panicked.message)
            });
            let definition = made.unwrap_or_else(|why| {
                tracing::error!("cannot serve the custom resources of CRD {name}: {why}");
                None
            });
            known.loaded = self.load_kinds(object, definition, rules, known.loaded.is_some());
        }
        self.known.insert(name.to_owned(), known);
    }

    fn load_kinds(
        &self,
        object: &Object,
        definition: Option<Arc<Definition>>,
        rules: Rules,
        loaded: bool,
    ) -> Option<Rules> {
        let Some(definition) = definition else {
            if loaded {
                self.unload(object.name());
            }
            return None;
        };
        let revision = object.resource_version().parse().unwrap_or_default();
        self.swap(|catalog| catalog.with(&definition, revision));
        self.registry.storage.hub().retire(&group_resource(object.name()));
        Some(rules)
    }

    fn forget(&mut self, name: &str) {
        if self.known.remove(name).is_some_and(|known| known.loaded.is_some()) {
            self.unload(name);
        }
    }

    fn unload(&self, name: &str) {
        let Resource { group, plural, .. } = group_resource(name);
        self.swap(|catalog| catalog.without(&group, &plural));
        self.registry.storage.hub().retire(&group_resource(name));
    }

    fn swap(&self, change: impl FnOnce(&Catalog) -> Catalog) {
        self.registry.storage.replace_catalog(change);
    }

    fn clean_up(&mut self, object: &Object) {
        let Some(known) = self.known.get_mut(object.name()) else { return };
        if known.cleaning.as_ref().is_some_and(|(uid, _)| uid == object.uid()) {
            return;
        }
        let stop = self.registry.config.shutdown.child_token();
        known.cleaning = Some((object.uid().to_owned(), stop.clone().drop_guard()));
        let cleanup = Cleanup {
            registry: self.registry.clone(),
            kind: self.kind.clone(),
            name: object.name().to_owned(),
            uid: object.uid().to_owned(),
            of: group_resource(object.name()),
        };
        skiff_kit::spawn(stop.run_until_cancelled_owned(cleanup.run()));
    }
}

/// The definition, if its objects are served; an error tells of what only damage can do to it.
fn usable(value: &Value, name: &str) -> Result<Option<Arc<Definition>>, String> {
    let definition = Definition::load(value);
    if !definition.established {
        return Ok(None);
    }
    let named = format!("{}.{}", definition.names.plural, definition.names.group);
    if named != name || definition.names.kind.is_empty() {
        return Err(format!("spec.names.kind must be set, and metadata.name must be {named:?}"));
    }
    if definition.storage().is_none() {
        return Err("it has no storage version".to_owned());
    }
    Ok(Some(Arc::new(definition)))
}

/// The resource that a definition's name means, whatever the version.
fn group_resource(name: &str) -> Resource {
    let (plural, group) = name.split_once('.').unwrap_or((name, ""));
    Resource {
        group: group.to_owned().into(),
        version: "".into(),
        plural: plural.to_owned().into(),
    }
}

/// The name of the next definition that changes; `None`: the watch has ended.
async fn next(events: &mut WatchStream) -> Result<Option<String>, Status> {
    while let Some(event) = events.next().await {
        match event? {
            WatchEvent::Added(object)
            | WatchEvent::Modified(object)
            | WatchEvent::Deleted(object) => return Ok(Some(object.name().to_owned())),
            WatchEvent::Bookmark { .. } => {}
        }
    }
    Ok(None)
}
