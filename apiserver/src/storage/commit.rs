//! One write of one object: a single transaction that happens only if the object, and what
//! the write relies on, is as it was seen.

mod large;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use skiff_proto::Status;
use skiff_store::kv::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, KeyValue, Kv, LeaseId, Op,
    OpResponse, PutRequest, RangeRequest, Revision, TxnRequest,
};

use super::cache::Hub;
use super::entry::{Entry, Prepared};
use crate::storage::{Guard, KeyWrite, error};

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

pub(super) async fn commit(kv: &dyn Kv, hub: &Hub, write: Write) -> Result<Outcome, Status> {
    let request = if large::is_needed(&write) {
        large::transaction(&write, &large::read_guarded_prefixes(kv, &write).await?)
    } else {
        transaction(&write)
    };
    let announced = write.object.as_ref().map(|object| hub.announce(&write.key, object));
    let answer = kv.txn(request).await.map_err(error::status)?;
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

fn transaction(write: &Write) -> TxnRequest {
    let guards = write.guards.iter();
    TxnRequest {
        compare: std::iter::once(unchanged(&write.key, write.expected))
            .chain(guards.clone().map(|g| unchanged(&g.key, g.revision)))
            .collect(),
        success: std::iter::once(object_op(write)).chain(write.more.iter().map(key_op)).collect(),
        failure: std::iter::once(read(&write.key)).chain(guards.map(|g| read(&g.key))).collect(),
    }
}

fn unchanged(key: &Bytes, revision: Revision) -> Compare {
    Compare {
        range: KeyRange::One(key.clone()),
        target: CompareTarget::Mod(revision),
        result: CompareResult::Equal,
    }
}

fn read(key: &Bytes) -> Op {
    Op::Range(RangeRequest::new(KeyRange::One(key.clone())))
}

fn object_op(write: &Write) -> Op {
    match &write.object {
        Some(object) => put(write.key.clone(), object.value.clone(), write.lease),
        None => delete(write.key.clone()),
    }
}

fn key_op(write: &KeyWrite) -> Op {
    match write {
        KeyWrite::Put(key, value) => put(key.clone(), value.clone(), 0),
        KeyWrite::Delete(key) => delete(key.clone()),
    }
}

fn put(key: Bytes, value: Bytes, lease: LeaseId) -> Op {
    Op::Put(PutRequest {
        key,
        value,
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn delete(key: Bytes) -> Op {
    Op::Delete(DeleteRequest { range: KeyRange::One(key), prev_kv: false })
}
