//! One write of one object: a single transaction that happens only if the object, and what
//! the write relies on, is as it was seen.

mod large;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use skiff_proto::Status;
use skiff_store::kv::{
    Compare, DeleteRequest, KeyRange, KeyValue, Kv, LeaseId, Op, OpResponse, PutRequest,
    RangeRequest, Revision, TxnRequest,
};

use super::cache::Hub;
use super::encryption::Keyring;
use super::entry::{Entry, Prepared};
use crate::storage::{Guard, KeyWrite, fence};

/// Attempts to write a Secret while the encryption state changes. One rotation changes it four times.
const MAX_KEY_CHANGES: usize = 8;

#[derive(Debug)]
pub struct Write {
    pub key: Bytes,
    /// The object's revision as it was seen; 0: it must not exist.
    pub expected: Revision,
    /// `None`: removes the object.
    pub object: Option<Arc<Prepared>>,
    pub lease: LeaseId,
    pub guards: Vec<Guard>,
    pub more: Vec<KeyWrite>,
}

impl Write {
    pub(super) fn value(&self) -> Option<Bytes> {
        self.object.as_ref().map(|object| object.value.clone())
    }
}

#[derive(Debug)]
pub enum Outcome {
    Done {
        revision: Revision,
        /// The object as written.
        entry: Option<Arc<Entry>>,
    },
    /// Nothing was written: this is how the object and the guards are.
    Lost { object: Option<KeyValue>, guards: Vec<Option<KeyValue>> },
}

/// Commits a Secret with the cluster's current encryption key, if there is one.
pub(super) async fn secret(
    kv: &dyn Kv,
    hub: &Hub,
    keyring: &Keyring,
    write: &mut Write,
    fence: &[Compare],
) -> Result<Outcome, Status> {
    let mut keys = keyring.keys();
    for _ in 0..MAX_KEY_CHANGES {
        let value = write.value().map(|json| keys.encrypt(&write.key, json));
        let value = value.transpose().map_err(Status::internal)?;
        write.guards.push(keys.guard());
        let outcome = commit(kv, hub, write, value, fence).await;
        write.guards.pop();
        let mut outcome = outcome?;
        if let Outcome::Lost { object, guards } = &mut outcome {
            if guards.pop().flatten().map_or(0, |state| state.mod_revision) != keys.revision {
                keys = keyring.catch_up(kv).await?;
                continue;
            }
            if let Some(object) = object {
                keyring.decrypt(kv, object).await?;
            }
        }
        return Ok(outcome);
    }
    Err(Status::unavailable("the Secrets encryption key changed during the write: try again"))
}

/// `value` is what the store keeps of the object.
pub(super) async fn commit(
    kv: &dyn Kv,
    hub: &Hub,
    write: &Write,
    value: Option<Bytes>,
    fence: &[Compare],
) -> Result<Outcome, Status> {
    let object = match value {
        Some(value) => put(write.key.clone(), value, write.lease),
        None => delete(write.key.clone()),
    };
    let request = if large::is_needed(write) {
        large::transaction(write, object, &large::read_guarded_prefixes(kv, write).await?)
    } else {
        transaction(write, object)
    };
    let announced = write.object.as_ref().map(|object| hub.announce(&write.key, object));
    let answer = fence::txn(kv, request, fence).await?;
    if answer.succeeded {
        let entry = write.object.as_ref().map(|object| object.entry(answer.revision));
        drop(announced);
        return Ok(Outcome::Done { revision: answer.revision, entry });
    }
    let found = answer.responses.into_iter().flat_map(|response| match response {
        OpResponse::Range(range) => range.kvs,
        _ => Vec::new(),
    });
    // The object is read first, and with its value: a later read of its prefix must not replace it.
    let found: HashMap<Bytes, KeyValue> = found.rev().map(|kv| (kv.key.clone(), kv)).collect();
    let guards = write.guards.iter().map(|guard| found.get(&guard.key).cloned()).collect();
    Ok(Outcome::Lost { object: found.get(&write.key).cloned(), guards })
}

fn transaction(write: &Write, object: Op) -> TxnRequest {
    let guards = write.guards.iter();
    TxnRequest {
        compare: std::iter::once(unchanged(&write.key, write.expected))
            .chain(guards.clone().map(|g| unchanged(&g.key, g.revision)))
            .collect(),
        success: std::iter::once(object).chain(write.more.iter().map(key_op)).collect(),
        failure: std::iter::once(read(&write.key)).chain(guards.map(|g| read(&g.key))).collect(),
    }
}

pub(super) fn unchanged(key: &Bytes, revision: Revision) -> Compare {
    Compare::unchanged(key.clone(), revision)
}

fn read(key: &Bytes) -> Op {
    Op::Range(RangeRequest::new(KeyRange::One(key.clone())))
}

fn key_op(write: &KeyWrite) -> Op {
    match write {
        KeyWrite::Put(key, value) => put(key.clone(), value.clone(), 0),
        KeyWrite::Delete(key) => delete(key.clone()),
    }
}

fn put(key: Bytes, value: Bytes, lease: LeaseId) -> Op {
    Op::Put(PutRequest { lease, ..PutRequest::new(key, value) })
}

fn delete(key: Bytes) -> Op {
    Op::Delete(DeleteRequest { range: KeyRange::One(key), prev_kv: false })
}
