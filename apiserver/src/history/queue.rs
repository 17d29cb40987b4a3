//! The records that wait to be stored. When there are too many, the namespace and the source that
//! have the most lose theirs, and only those. Pure.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use skiff_kit::fair;
use skiff_proto::model::Change;

use super::key::{KEY_BYTES, Stream};
use super::share;

const MAX_STREAM_BYTES: usize = 128 << 10;
/// It includes `KEY_BYTES` for each stream, so it also bounds the transactions of one write.
const MAX_BYTES: usize = 1 << 20;
/// A full queue shrinks to this, so that a flood does not pay for the choice with each record.
const SHRUNK_BYTES: usize = MAX_BYTES / 4 * 3;
/// The counts of omitted changes: for how many groups, and for how many users in each.
const MAX_COUNTED_GROUPS: usize = 256;
const MAX_COUNTED_USERS: usize = 8;
const MAX_EVENTS: usize = 16;

#[derive(Default)]
pub struct Queue {
    batches: BTreeMap<Stream, Batch>,
    bytes: usize,
    /// Counts the changes that did not fit. The source of each key is a group.
    omitted: BTreeMap<Stream, Vec<Change>>,
    /// The deletions that get an Event.
    events: Vec<Change>,
}

#[derive(Default)]
struct Batch {
    /// The oldest is first.
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
}

fn line(change: &Change) -> Vec<u8> {
    // A model cannot fail to serialize.
    let mut line = serde_json::to_vec(change).unwrap_or_default();
    line.push(b'\n');
    line
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.omitted.is_empty()
    }

    pub fn add(&mut self, stream: Stream, change: &Change) {
        if self.batches.get(&stream).is_some_and(|batch| batch.bytes >= MAX_STREAM_BYTES) {
            return self.count_omitted(stream, change);
        }
        let line = line(change);
        let batch = self.batches.entry(stream).or_default();
        self.bytes += line.len() + if batch.lines.is_empty() { KEY_BYTES } else { 0 };
        batch.bytes += line.len();
        batch.lines.push_back(line);
        if self.bytes > MAX_BYTES {
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        let mut streams = Vec::new();
        let mut records = Vec::new();
        for (stream, batch) in &self.batches {
            for (position, line) in batch.lines.iter().enumerate() {
                let is_last = position + 1 == batch.lines.len();
                let bytes = line.len() + if is_last { KEY_BYTES } else { 0 };
                let tenant = &stream.namespace;
                records.push(fair::Record { tenant, source: &stream.source, bytes });
                streams.push(stream);
            }
        }
        let excess = share::excess(&records, SHRUNK_BYTES);
        let losers = Vec::from_iter(excess.into_iter().map(|at| streams[at].clone()));
        for stream in losers {
            let Some(batch) = self.batches.get_mut(&stream) else { continue };
            let line = batch.lines.pop_front().unwrap_or_default();
            batch.bytes -= line.len();
            self.bytes -= line.len();
            if batch.lines.is_empty() {
                self.batches.remove(&stream);
                self.bytes -= KEY_BYTES;
            }
            if let Ok(change) = serde_json::from_slice(&line) {
                self.count_omitted(stream, &change);
            }
        }
    }

    fn count_omitted(&mut self, mut stream: Stream, change: &Change) {
        stream.source.truncate(share::group(&stream.source).len());
        if self.omitted.len() >= MAX_COUNTED_GROUPS && !self.omitted.contains_key(&stream) {
            return;
        }
        let counts = self.omitted.entry(stream).or_default();
        if let Some(count) = counts.iter_mut().find(|count| count.user == change.user) {
            count.omitted += 1;
        } else if counts.len() < MAX_COUNTED_USERS {
            counts.push(Change {
                time: change.time,
                user: change.user.clone(),
                verb: Change::OMITTED.to_owned(),
                resource: change.resource.clone(),
                namespace: change.namespace.clone(),
                omitted: 1,
                ..Change::default()
            });
        }
    }

    /// The value to store for each stream.
    pub fn values(&self) -> impl Iterator<Item = (&Stream, Bytes)> {
        let mut values: BTreeMap<&Stream, Vec<u8>> = BTreeMap::new();
        for (stream, batch) in &self.batches {
            let value = values.entry(stream).or_default();
            batch.lines.iter().for_each(|line| value.extend_from_slice(line));
        }
        for (stream, counts) in &self.omitted {
            values.entry(stream).or_default().extend(counts.iter().flat_map(line));
        }
        values.into_iter().map(|(stream, value)| (stream, value.into()))
    }

    /// Forgets the records, but not the Events.
    pub fn clear(&mut self) {
        *self = Self { events: self.take_events(), ..Self::default() };
    }

    pub fn add_event(&mut self, deletion: Change) {
        self.events.push(deletion);
        let sources = Vec::from_iter(self.events.iter().map(|event| share::of_user(&event.user)));
        let records = self.events.iter().zip(&sources).map(|(event, source)| fair::Record {
            tenant: &event.namespace,
            source,
            bytes: 1,
        });
        let excess = share::excess(&Vec::from_iter(records), MAX_EVENTS);
        if let Some(position) = excess.first() {
            self.events.remove(*position);
        }
    }

    pub fn take_events(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(namespace: &str, user: &str, name: &str) -> Change {
        let [namespace, user, name] = [namespace, user, name].map(str::to_owned);
        Change { namespace, user, name, ..Change::default() }
    }

    fn add(queue: &mut Queue, source: String, change: &Change) {
        queue.add(Stream { namespace: change.namespace.clone(), incarnation: 1, source }, change);
    }

    fn changes(queue: &Queue) -> Vec<Change> {
        let text = Vec::from_iter(queue.values().map(|(_, value)| value)).concat();
        let changes = serde_json::Deserializer::from_slice(&text).into_iter();
        changes.map(|change| change.expect("a change")).collect()
    }

    #[test]
    fn a_flood_from_many_sources_displaces_only_its_own_records_and_is_counted() {
        let mut queue = Queue::default();
        let quiet = [("bank", "bob"), ("shop", "alice")];
        for number in 0..6000 {
            let name = format!("{number}-{}", "x".repeat(200));
            add(&mut queue, share::of_workload(&name), &change("shop", "node", &name));
            for (namespace, user) in quiet.into_iter().filter(|_| number % 100 == 0) {
                add(&mut queue, share::of_user(user), &change(namespace, user, &name));
            }
            assert!(queue.bytes <= MAX_BYTES);
        }
        assert!(queue.values().count() <= MAX_BYTES / KEY_BYTES);
        let all = changes(&queue);
        let of = |user| all.iter().filter(move |change| change.user == user);
        for (_, user) in quiet {
            assert_eq!(of(user).filter(|change| change.omitted == 0).count(), 60, "{user}");
        }
        assert_eq!(of("node").map(|change| change.omitted.max(1)).sum::<u32>(), 6000);
        queue.clear();
        assert!(queue.is_empty());
    }

    #[test]
    fn a_mass_deletion_displaces_only_its_own_events() {
        let mut queue = Queue::default();
        let flood = |queue: &mut Queue| {
            (0..100).for_each(|n| queue.add_event(change("shop", "robot", &n.to_string())));
        };
        flood(&mut queue);
        queue.add_event(change("bank", "bob", "web"));
        queue.add_event(change("shop", "alice", "web"));
        flood(&mut queue);
        let events = queue.take_events();
        assert_eq!(events.len(), MAX_EVENTS);
        assert_eq!(events.iter().filter(|event| event.name == "web").count(), 2);
    }
}
