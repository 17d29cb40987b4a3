//! The record of a run: the store's commits, who made them, and what clients saw.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use skiff_client::{List, ListOptions, Target, WatchEvent};
use skiff_store::kv::{Event, EventType, Revision};
use skiff_store::testing::random::Digest;

use crate::plan::{Component, Fault, Host};

/// Objects by their key below `/registry/`, such as `deployments.apps/a/web`.
#[derive(Default, Clone)]
pub struct State(pub BTreeMap<String, Arc<Value>>);

impl State {
    pub fn apply(&mut self, change: &Change) {
        match &change.new {
            Some(object) => self.0.insert(change.key.clone(), object.clone()),
            None => self.0.remove(&change.key),
        };
    }

    pub fn list<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.0.range(format!("{prefix}/")..format!("{prefix}0")).map(|(_, object)| &**object)
    }

    pub fn by_uid(&self, uid: &Value) -> Option<&Value> {
        self.0
            .values()
            .map(|object| &**object)
            .find(|o| uid.is_string() && o["metadata"]["uid"] == *uid)
    }
}

/// One request.
pub struct Author {
    pub host: Host,
    pub component: Component,
    /// A controller's service account, or the component's name.
    pub name: String,
    /// Counts the terms of all leaders. Zero for other clients.
    pub term: u64,
    pub subresource: String,
    /// Of the server's watch cache when the request began.
    pub cache_revision: Revision,
    pub acknowledged: AtomicBool,
}

impl Author {
    /// False if the client did not learn that the write had succeeded.
    pub fn is_acknowledged(&self) -> bool {
        self.acknowledged.load(Ordering::SeqCst)
    }
}

pub struct Change {
    pub revision: Revision,
    pub time_ms: u64,
    pub key: String,
    pub old: Option<Arc<Value>>,
    pub new: Option<Arc<Value>>,
    /// With a change of a pod: the UIDs of the pods that had a running container.
    pub running: Vec<String>,
}

impl Change {
    pub fn resource(&self) -> &str {
        self.key.split(['.', '/']).next().unwrap_or_default()
    }

    /// The object after the change, or before its removal.
    pub fn object(&self) -> &Value {
        self.new.as_deref().or(self.old.as_deref()).unwrap_or(&Value::Null)
    }

    /// The changed fields with their new values.
    pub fn fields(&self) -> Vec<String> {
        let mut fields = Vec::new();
        match (&self.old, &self.new) {
            (Some(old), Some(new)) => diff("", old, new, &mut fields),
            (None, _) => fields.push(format!("created, uid={}", self.object()["metadata"]["uid"])),
            (_, None) => fields.push("removed".into()),
        }
        fields
    }

    /// Heartbeats and expiring Events, which a cluster at rest has too.
    pub fn is_periodic(&self) -> bool {
        match self.resource() {
            "leases" => true,
            "events" => self.new.is_none(),
            "nodes" => self.fields().is_empty(),
            _ => false,
        }
    }
}

fn diff(path: &str, old: &Value, new: &Value, fields: &mut Vec<String>) {
    const NOISE: [&str; 4] = ["managedFields", "lastHeartbeatTime", "lastTransitionTime", "type"];
    match new {
        _ if old == new => {}
        Value::Object(map) if !map.is_empty() => {
            let removed = old.as_object().into_iter().flat_map(|old| old.keys());
            let names = map.keys().chain(removed.filter(|name| !map.contains_key(*name)));
            for name in names.filter(|name| !NOISE.contains(&name.as_str())) {
                diff(name, &old[name], &new[name], fields);
            }
        }
        Value::Array(conditions) if path == "conditions" => {
            for new in conditions {
                let old = old.as_array().into_iter().flatten().find(|c| c["type"] == new["type"]);
                let name = new["type"].as_str().unwrap_or_default();
                diff(name, &old.unwrap_or(&Value::Null)["status"], &new["status"], fields);
            }
        }
        _ => fields.push(format!("{path}={:.60}", new.to_string().replace('"', ""))),
    }
}

/// A list or a watch, as the API server delivered it.
pub struct Read {
    pub client: String,
    pub target: Target,
    pub options: ListOptions,
    pub result: ReadResult,
}

pub enum ReadResult {
    /// `minimum` was committed before the request.
    List {
        list: List,
        minimum: Revision,
    },
    Watch(Vec<WatchEvent>),
}

/// A machine of the node group.
#[derive(Clone, Copy)]
pub struct GroupMachine {
    /// Of its `Host::Node`.
    pub index: usize,
    pub requested_ms: u64,
    pub boots_ms: u64,
    /// When its network plugin is ready.
    pub network_ms: u64,
    pub removed_ms: Option<u64>,
}

impl GroupMachine {
    pub fn name(&self) -> String {
        format!("node-{}", self.index)
    }
}

#[derive(Default)]
pub struct History {
    pub revision: Revision,
    pub state: State,
    pub changes: Vec<Change>,
    /// A write has no entry if the API server made it, or crashed during it.
    pub authors: BTreeMap<Revision, Arc<Author>>,
    pub reads: Vec<Read>,
    /// Every fault, with the time in which it was active.
    pub faults: Vec<(Fault, Range<u64>)>,
    /// Every machine that the node group has had.
    pub group: Vec<GroupMachine>,
    /// The revision at which a restored store began.
    pub restored_at: Option<Revision>,
    pub last_write_ms: u64,
    pub digest: Digest,
}

impl History {
    /// The machines that the node group has.
    pub fn machines(&self) -> impl Iterator<Item = &GroupMachine> {
        self.group.iter().filter(|machine| machine.removed_ms.is_none())
    }

    /// Every server reports each commit, and only the first report is recorded.
    pub fn record(&mut self, events: Vec<Event>, time_ms: u64, running: impl Fn() -> Vec<String>) {
        let known = self.revision;
        for Event { kind, kv, .. } in events.into_iter().filter(|e| e.kv.mod_revision > known) {
            self.revision = kv.mod_revision;
            self.digest.number(time_ms << 32 | u64::from(crc32fast::hash(&kv.value)));
            self.digest.add(&kv.key);
            let Some(key) = kv.key.strip_prefix(b"/registry/") else { continue };
            let key = String::from_utf8_lossy(key).into_owned();
            let parse = || Arc::new(serde_json::from_slice(&kv.value).unwrap_or_default());
            let change = Change {
                revision: kv.mod_revision,
                time_ms,
                old: self.state.0.get(&key).cloned(),
                new: (kind == EventType::Put).then(parse),
                running: if key.starts_with("pods/") { running() } else { Vec::new() },
                key,
            };
            if !change.is_periodic() {
                self.last_write_ms = time_ms;
            }
            self.state.apply(&change);
            self.changes.push(change);
        }
    }

    /// Drops what followed the snapshot.
    pub fn restore(&mut self, snapshot: Revision, restored_at: Revision) {
        self.changes.retain(|change| change.revision <= snapshot);
        self.state = State::default();
        self.changes.iter().for_each(|change| self.state.apply(change));
        self.reads.clear();
        (self.revision, self.restored_at) = (restored_at, Some(restored_at));
    }

    pub fn describe(&self, change: &Change) -> String {
        let author = self.authors.get(&change.revision).map_or("unknown".into(), |author| {
            let lost = if author.is_acknowledged() { "" } else { ", unacknowledged" };
            format!("{} on {:?}{lost}", author.name, author.host)
        });
        format!(
            "#{} {} ({author}): {:.240}",
            change.revision,
            change.key,
            change.fields().join(" ")
        )
    }
}
