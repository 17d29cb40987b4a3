//! The folder of what is kept: a file for each collection, object and token, for as long as a part or a pod needs it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use skiff_apiserver::storage::encryption::key_id;
use skiff_client::{List, WatchEvent};
use skiff_host::file::{self, Survives};
use skiff_proto::model::{Node, PersistentVolumeClaim, Pod, WIREGUARD_KEY};
use skiff_proto::static_pod::mirrored_uid;
use skiff_proto::storage::claim_name;
use skiff_proto::{Model, Object, ObjectKey, Resource, Status, resource};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::cipher::Cipher;
use super::names;

/// Changes seldom come alone.
const SETTLE: Duration = Duration::from_secs(2);
/// A collection is written at most so often; of nodes hardly more than their heartbeats change.
const REST: Duration = Duration::from_secs(60);
const REST_OF_NODES: Duration = Duration::from_secs(3600);
/// A pod that was deleted must not come back with a reboot.
const REST_OF_OWN_PODS: Duration = Duration::from_secs(5);
/// A collection that nobody has asked for in this time is not needed. A watch that broke tries again much sooner.
const ABANDONED: Duration = Duration::from_secs(120);

pub struct Shelf {
    dir: PathBuf,
    cipher: Arc<Cipher>,
    /// A server has answered since this process began.
    answered: AtomicBool,
    collections: Mutex<HashMap<String, Collection>>,
    changed: Notify,
    /// Two pods may read the same object at the same time. They wait here without a thread.
    writing: Arc<tokio::sync::Mutex<()>>,
}

/// As the servers have it. Whoever follows it has the same objects in memory.
#[derive(Default)]
struct Collection {
    /// Empty until the collection has been listed.
    version: String,
    objects: BTreeMap<ObjectKey, Arc<Object>>,
    has_pods: bool,
    rest: Duration,
    /// When it is to be written.
    due: Option<Instant>,
    written: Option<Instant>,
    followers: usize,
    /// When a follower last ended.
    left: Option<Instant>,
}

/// A list or a watch that is under way. While there is one, its collection stays.
pub struct Follower {
    shelf: Arc<Shelf>,
    name: String,
}

impl Shelf {
    pub fn new(dir: PathBuf, cipher: Cipher) -> Self {
        Self {
            dir,
            cipher: Arc::new(cipher),
            answered: AtomicBool::new(false),
            collections: Mutex::default(),
            changed: Notify::new(),
            writing: Arc::default(),
        }
    }

    /// Writes what changes until `shutdown`, and then what is left. Sweeps some time after a change.
    pub async fn keep(&self, shutdown: CancellationToken) {
        let at =
            |when: Option<Instant>| tokio::time::sleep_until(when.unwrap_or_else(Instant::now));
        let mut sweep = None;
        loop {
            let due = self.due();
            tokio::select! {
                () = shutdown.cancelled() => return self.write(|_| true).await,
                () = self.changed.notified() => sweep = sweep.or(Some(Instant::now() + ABANDONED)),
                () = at(due), if due.is_some() => self.write(|due| due <= Instant::now()).await,
                () = at(sweep), if sweep.is_some() => {
                    // What is removed before a server has answered cannot be had again.
                    let again = self.answered.load(Ordering::Relaxed) && self.sweep();
                    sweep = again.then(|| Instant::now() + ABANDONED);
                }
            }
        }
    }

    /// From now on only servers count.
    pub fn answered(&self) {
        self.answered.store(true, Ordering::Relaxed);
    }

    pub fn follow(self: &Arc<Self>, name: &str) -> Follower {
        self.collections.lock().entry(name.to_owned()).or_default().followers += 1;
        Follower { shelf: self.clone(), name: name.to_owned() }
    }

    /// What is read in a server's place.
    pub fn instead<T>(
        &self,
        why: &Status,
        name: &str,
        read: impl FnOnce(Vec<u8>) -> Option<T>,
    ) -> Option<T> {
        if !why.is_unavailable() || self.answered.load(Ordering::Relaxed) {
            return None;
        }
        let found = self.read(name).and_then(read);
        if found.is_some() {
            tracing::debug!(name, "no server is reachable, reading from the offline cache");
        }
        found
    }

    pub async fn put(self: &Arc<Self>, name: &str, text: &[u8]) {
        if self.read(name).is_none_or(|known| known != text) {
            let (shelf, name, text) = (self.clone(), name.to_owned(), text.to_vec());
            let writing = self.writing.clone().lock_owned().await;
            let write = move || {
                shelf.write_now(&name, text);
                drop(writing);
            };
            // It fails only while the runtime shuts down.
            let _ = tokio::task::spawn_blocking(write).await;
        }
    }

    /// Encrypts the Secrets and tokens that an earlier release cached.
    pub fn encrypt_old_files(&self) {
        for file in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            if names::is_sensitive(&name)
                && let Ok(text) = fs::read(file.path())
                && key_id(&text).is_none()
            {
                self.write_now(&name, text);
            }
        }
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        self.cipher.decode(name, fs::read(self.dir.join(name)).ok()?)
    }

    fn write_now(&self, name: &str, text: Vec<u8>) {
        let content = self.cipher.encode(name, text);
        if let Err(error) = content.and_then(|content| write(&self.dir.join(name), &content)) {
            tracing::debug!(name, %error, "cannot write the offline cache");
        }
    }

    fn due(&self) -> Option<Instant> {
        self.collections.lock().values().filter_map(|collection| collection.due).min()
    }

    async fn write(&self, is_due: impl Fn(Instant) -> bool) {
        let mut texts = Vec::new();
        for (name, collection) in &mut *self.collections.lock() {
            if collection.due.is_some_and(&is_due) {
                (collection.due, collection.written) = (None, Some(Instant::now()));
                texts.push((name.clone(), collection.text()));
            }
        }
        // If the key is unavailable, the other files are still written.
        texts.sort_by_key(|(name, _)| names::is_sensitive(name));
        let (dir, cipher) = (self.dir.clone(), self.cipher.clone());
        let written = tokio::task::spawn_blocking(move || {
            let save =
                |(name, text): (String, _)| write(&dir.join(&name), &cipher.encode(&name, text)?);
            texts.into_iter().try_for_each(save)
        });
        match written.await {
            // Whatever that was, it is over: what only it needed need not stay in memory.
            Ok(Ok(())) => skiff_kit::memory::give_back(),
            Ok(Err(error)) => {
                tracing::debug!(%error, "cannot write the offline cache; after a reboot, pods will wait for a server")
            }
            Err(error) => tracing::debug!(%error, "cannot write the offline cache"),
        }
    }

    /// Removes what nobody needs. Returns whether something may be abandoned by the next time.
    fn sweep(&self) -> bool {
        let mut collections = self.collections.lock();
        collections
            .retain(|_, c| c.followers > 0 || c.left.is_some_and(|at| at.elapsed() < ABANDONED));
        let again = collections.values().any(|collection| collection.followers == 0);
        let pods =
            collections.iter().find(|(name, c)| names::is_own_pods(name) && c.written.is_some());
        // Without the node's pods nobody knows what is needed.
        let Some((_, pods)) = pods else { return again };
        let mut needed: HashSet<String> = collections.keys().cloned().collect();
        let mut prefixes = [resource::NODES, resource::RUNTIME_CLASSES]
            .map(|few| names::object(&few, "", ""))
            .to_vec();
        for pod in pods.objects.values() {
            prefixes.push(names::token(pod.uid(), ""));
            needed.extend(pod.parse().iter().flat_map(|pod| self.claims_and_volumes(pod)));
        }
        for file in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            if !needed.contains(&name) && !prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                // A file that stays is tried again with the next sweep.
                let _ = fs::remove_file(file.path());
            }
        }
        again
    }

    fn claims_and_volumes(&self, pod: &Pod) -> Vec<String> {
        let mut files = Vec::new();
        for name in pod.spec.volumes.iter().filter_map(|volume| claim_name(pod, volume)) {
            let file =
                names::object(&resource::PERSISTENT_VOLUME_CLAIMS, &pod.metadata.namespace, &name);
            let text = fs::read(self.dir.join(&file)).unwrap_or_default();
            if let Ok(claim) = PersistentVolumeClaim::from_json(&text) {
                files.push(names::object(
                    &resource::PERSISTENT_VOLUMES,
                    "",
                    &claim.spec.volume_name,
                ));
            }
            files.push(file);
        }
        files
    }
}

impl Follower {
    pub fn listed(&self, resource: &Resource, list: &List) {
        self.change(|collection| {
            collection.has_pods = *resource == resource::PODS;
            let kept = list.items.iter().filter(|object| collection.keeps(object));
            collection.objects = kept.map(|object| (object.key(), object.clone())).collect();
            collection.rest = if *resource == resource::NODES {
                REST_OF_NODES
            } else if names::is_own_pods(&self.name) {
                REST_OF_OWN_PODS
            } else {
                REST
            };
            collection.version.clone_from(&list.resource_version);
            (collection.due, collection.written) = (None, None);
            collection.touch();
        });
    }

    pub fn happened(&self, event: &WatchEvent) {
        self.change(|collection| collection.apply(event));
    }

    fn change(&self, change: impl FnOnce(&mut Collection)) {
        if let Some(collection) = self.shelf.collections.lock().get_mut(&self.name) {
            change(collection);
        }
        self.shelf.changed.notify_one();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.change(|collection| {
            collection.followers -= 1;
            collection.left = Some(Instant::now());
        });
    }
}

impl Collection {
    /// A finished pod does not start after a reboot, and a node may have thousands. Watchers get
    /// them when they list again on their first connection to a server.
    fn keeps(&self, object: &Object) -> bool {
        let is_finished = |pod: Pod| pod.status.has_ended() && mirrored_uid(&pod).is_none();
        let may_be_finished = self.has_pods
            && (object.contains_text("\"Succeeded\"") || object.contains_text("\"Failed\""));
        !(may_be_finished && object.parse().is_ok_and(is_finished))
    }

    fn apply(&mut self, event: &WatchEvent) {
        if self.version.is_empty() {
            return;
        }
        let (old, new) = match event {
            WatchEvent::Bookmark { resource_version, .. } => {
                return resource_version.clone_into(&mut self.version);
            }
            WatchEvent::Added(object) | WatchEvent::Modified(object) if self.keeps(object) => {
                object.resource_version().clone_into(&mut self.version);
                (self.objects.insert(object.key(), object.clone()), Some(object))
            }
            WatchEvent::Added(object)
            | WatchEvent::Modified(object)
            | WatchEvent::Deleted(object) => {
                object.resource_version().clone_into(&mut self.version);
                (self.objects.remove(&object.key()), None)
            }
        };
        if old.is_none() && new.is_none() {
            return;
        }
        // After a crash, old keys would disconnect a peer, or admit a deleted node.
        if self.rest == REST_OF_NODES
            && old.as_ref().and_then(wireguard_key) != new.and_then(wireguard_key)
        {
            (self.due, self.written) = (self.due.map(|due| due.min(Instant::now() + SETTLE)), None);
        }
        self.touch();
    }

    fn touch(&mut self) {
        let soon = Instant::now() + SETTLE;
        let rested = self.written.map_or(soon, |written| written + self.rest);
        self.due = Some(self.due.unwrap_or(soon.max(rested)));
    }

    /// Its version, and below it each object in a line of its own: JSON has no others.
    fn text(&self) -> Vec<u8> {
        let mut text = self.version.clone().into_bytes();
        for (index, object) in self.objects.values().enumerate() {
            text.push(b'\n');
            // A leading space means that another line follows, which reveals a truncated file.
            if index + 1 < self.objects.len() {
                text.push(b' ');
            }
            text.extend_from_slice(&object.json.bytes());
        }
        text
    }
}

fn wireguard_key(node: &Arc<Object>) -> Option<String> {
    node.parse::<Node>().ok()?.metadata.annotations.remove(WIREGUARD_KEY)
}

pub fn list(text: &[u8]) -> Option<List> {
    let mut lines = text.split(|byte| *byte == b'\n');
    if text.is_empty() || lines.clone().next_back()?.starts_with(b" ") {
        return None;
    }
    let resource_version = String::from_utf8(lines.next()?.to_vec()).ok()?;
    let items = lines.map(|line| object(line.trim_ascii_start())).collect::<Option<_>>()?;
    Some(List { items, resource_version, ..List::default() })
}

pub fn object(text: &[u8]) -> Option<Arc<Object>> {
    Object::from_json(Bytes::copy_from_slice(text)).ok().map(Arc::new)
}

fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    file::create_dir_all(file::parent(path))?;
    file::replace(path, text, 0o600, Survives::PowerCut)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_finished_pod_is_dropped_and_causes_no_further_write() {
        let pod = |phase: &str| {
            let metadata = json!({"name": "p", "resourceVersion": "2", "labels": {"a": "Failed"}});
            let pod = json!({"metadata": metadata, "status": {"phase": phase}});
            object(pod.to_string().as_bytes()).expect("a pod")
        };
        let mut pods = Collection { version: "1".into(), has_pods: true, ..Collection::default() };
        let mut apply = |event: WatchEvent| {
            pods.apply(&event);
            (pods.objects.len(), pods.due.take().is_some())
        };
        assert_eq!(apply(WatchEvent::Added(pod("Running"))), (1, true));
        assert_eq!(apply(WatchEvent::Modified(pod("Succeeded"))), (0, true));
        assert_eq!(apply(WatchEvent::Modified(pod("Succeeded"))), (0, false));
        assert_eq!(apply(WatchEvent::Deleted(pod("Succeeded"))), (0, false));
    }

    #[test]
    fn nodes_are_written_early_only_when_a_wireguard_key_changes() {
        let node = |key: &str| {
            let metadata =
                json!({"name": "n", "resourceVersion": "2", "annotations": {WIREGUARD_KEY: key}});
            object(json!({"metadata": metadata}).to_string().as_bytes()).expect("a Node")
        };
        let is_urgent = |event: WatchEvent| {
            let mut nodes = Collection {
                version: "1".into(),
                objects: [(node("a").key(), node("a"))].into(),
                rest: REST_OF_NODES,
                written: Some(Instant::now()),
                ..Collection::default()
            };
            nodes.touch();
            nodes.apply(&event);
            nodes.due.expect("a write is due") <= Instant::now() + SETTLE
        };
        assert!(!is_urgent(WatchEvent::Modified(node("a"))));
        assert!(is_urgent(WatchEvent::Modified(node("b"))));
        assert!(is_urgent(WatchEvent::Deleted(node("a"))));
    }
}
