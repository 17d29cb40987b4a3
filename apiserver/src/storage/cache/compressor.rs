//! Compresses the objects of a large cache against each other.
//!
//! The pods of one ReplicaSet differ in little more than names, addresses and times. One of them
//! stays uncompressed, and is the dictionary for the others.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use skiff_proto::Object;

use crate::storage::entry::Entry;

/// A smaller cache would save a few MiB, and its lists would be slower.
pub const MIN_OBJECTS: usize = 8192;
/// Watchers read an object right after its write, and its next write often follows soon.
const RECENT_WRITES: usize = 1024;
const DICTIONARIES: usize = 1024;
/// Bounds the memory of the dictionaries whose objects are gone.
const MAX_OBJECT_BYTES: usize = 16 << 10;
/// A pending pod is a poor dictionary for a running one, and their sizes tell them apart.
const SIZE_STEP_BYTES: usize = 512;

pub struct Compressor {
    /// The latest dictionary for each group of similar objects, with the hash of the group.
    dictionaries: Box<[(u64, Bytes)]>,
    hasher: RandomState,
    recent: VecDeque<Weak<Entry>>,
}

impl Default for Compressor {
    fn default() -> Self {
        let dictionaries = vec![(0, Bytes::new()); DICTIONARIES].into();
        Self { dictionaries, hasher: RandomState::new(), recent: VecDeque::new() }
    }
}

impl Compressor {
    /// Records a write, and compresses the object of an earlier one.
    pub fn written(&mut self, entry: &Arc<Entry>) {
        if self.recent.len() == RECENT_WRITES
            && let Some(earlier) = self.recent.pop_front().and_then(|entry| entry.upgrade())
        {
            self.compress(&earlier.object);
        }
        self.recent.push_back(Arc::downgrade(entry));
    }

    pub fn compress(&mut self, object: &Object) {
        let json = &object.json;
        if json.len() > MAX_OBJECT_BYTES || !json.is_plain() {
            return;
        }
        let owner = object.index.metadata.owner_references.first();
        let group = owner.map_or(object.namespace(), |owner| &owner.uid);
        let hash = self.hasher.hash_one((group, json.len() / SIZE_STEP_BYTES));
        let slot = &mut self.dictionaries[hash as usize % DICTIONARIES];
        if slot.0 != hash || !json.compress_with(&slot.1) {
            *slot = (hash, json.bytes().into_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::storage::entry::Fields;

    fn entry(owner: &str, number: usize) -> (Arc<Entry>, Bytes) {
        let spec: Vec<_> = (0..200).map(|n| format!("{owner}{}", n * 7919)).collect();
        let metadata = json!({"name": format!("p{number}"), "ownerReferences": [{"uid": owner}]});
        let json = Bytes::from(json!({"metadata": metadata, "spec": spec}).to_string());
        let object = Arc::new(Object::from_json(json.clone()).expect("an object"));
        (Arc::new(Entry { object, revision: 1, fields: Fields::default(), outdated: false }), json)
    }

    #[test]
    fn older_writes_are_compressed_against_the_first_of_their_owner() {
        let mut compressor = Compressor::default();
        let owner = |number| if number < 10 { "a" } else { "b" };
        let entries: Vec<_> = (0..RECENT_WRITES + 20).map(|n| entry(owner(n), n)).collect();
        entries.iter().for_each(|(entry, _)| compressor.written(entry));
        for (number, (entry, json)) in entries.iter().enumerate() {
            assert_eq!(*entry.object.json.bytes(), json);
            assert_eq!(entry.object.json.is_plain(), matches!(number, 0 | 10 | 20..), "{number}");
        }
    }
}
