//! Fits a write with many keys, such as a Service with 1,000 node ports, into one transaction.
//!
//! By default etcd allows 128 operations. It counts the longest list (compares, success or failure)
//! of a transaction, and adds the counts along each path of nested transactions. So:
//!
//! - Writes become a tree of nested transactions.
//! - Guards cannot be split that way, because all of them must hold. Many guards under one prefix
//!   are checked against a read of the prefix instead, and a single compare requires that no key
//!   under the prefix was written after that read.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use skiff_proto::Status;
use skiff_store::kv::{
    Compare, CompareResult, CompareTarget, KeyRange, Kv, Op, RangeRequest, RangeResponse, Revision,
    TxnRequest,
};

use super::{Write, key_op, read, unchanged};
use crate::storage::{KeyWrite, error};

/// The default of etcd's `--max-txn-ops`, and the limit of the embedded store.
const MAX_TXN_OPS: usize = 128;
/// Operations per nested transaction. Four levels fit the limit and hold 810,000 writes.
const FAN_OUT: usize = 30;
/// A prefix with more guards gets one compare. A write has guards under at most five prefixes
/// (namespace, CRD, quotas, cluster IPs, node ports), so its compares stay below `FAN_OUT`.
const MAX_GUARDS_PER_PREFIX: usize = 4;

pub fn is_needed(write: &Write) -> bool {
    // The object itself takes one operation, and a fence up to two.
    write.guards.len().max(write.more.len()) + 2 >= MAX_TXN_OPS
}

/// The keys under each prefix that has too many guards.
pub async fn read_guarded_prefixes(
    kv: &dyn Kv,
    write: &Write,
) -> Result<BTreeMap<Bytes, RangeResponse>, Status> {
    let mut counts: HashMap<Bytes, usize> = HashMap::new();
    for guard in &write.guards {
        *counts.entry(prefix_of(&guard.key)).or_default() += 1;
    }
    let mut prefixes = BTreeMap::new();
    for (prefix, count) in counts {
        if count > MAX_GUARDS_PER_PREFIX {
            let keys = kv.range(keys_under(&prefix)).await.map_err(error::status)?;
            prefixes.insert(prefix, keys);
        }
    }
    Ok(prefixes)
}

pub fn transaction(
    write: &Write,
    object: Op,
    prefixes: &BTreeMap<Bytes, RangeResponse>,
) -> TxnRequest {
    let (grouped, single): (Vec<_>, Vec<_>) =
        write.guards.iter().partition(|guard| prefixes.contains_key(&prefix_of(&guard.key)));
    let grouped: HashMap<&Bytes, Revision> =
        grouped.into_iter().map(|guard| (&guard.key, guard.revision)).collect();
    let stored = prefixes.values().flat_map(|keys| &keys.kvs);
    let stored: HashMap<&Bytes, Revision> = stored.map(|kv| (&kv.key, kv.mod_revision)).collect();
    let guards_hold =
        grouped.iter().all(|(key, revision)| stored.get(key).unwrap_or(&0) == revision);

    let mut compare = vec![unchanged(&write.key, write.expected)];
    let mut failure = vec![read(&write.key)];
    for guard in single {
        compare.push(unchanged(&guard.key, guard.revision));
        failure.push(read(&guard.key));
    }
    for (prefix, keys) in prefixes {
        // No revision is below 0: the transaction fails, and reports the current keys as usual.
        let bound = if guards_hold { keys.revision + 1 } else { 0 };
        let (range, target) = (KeyRange::Prefix(prefix.clone()), CompareTarget::Mod(bound));
        compare.push(Compare { range, target, result: CompareResult::Less });
        failure.push(Op::Range(keys_under(prefix)));
    }

    let more = write.more.iter().map(|other| {
        let (KeyWrite::Put(key, _) | KeyWrite::Delete(key)) = other;
        match grouped.get(key) {
            // A compare of a prefix does not see deletions. A deleted quota must not come back.
            Some(&revision) if revision > 0 => {
                nested(vec![unchanged(key, revision)], vec![key_op(other)])
            }
            _ => key_op(other),
        }
    });
    let mut success: Vec<Op> = std::iter::once(object).chain(more).collect();
    while success.len() > FAN_OUT {
        success = success.chunks(FAN_OUT).map(|ops| nested(Vec::new(), ops.to_vec())).collect();
    }
    TxnRequest { compare, success, failure }
}

fn nested(compare: Vec<Compare>, success: Vec<Op>) -> Op {
    Op::Txn(TxnRequest { compare, success, failure: Vec::new() })
}

/// The key up to and including its last slash.
fn prefix_of(key: &Bytes) -> Bytes {
    key.slice(..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1))
}

fn keys_under(prefix: &Bytes) -> RangeRequest {
    RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::Prefix(prefix.clone())) }
}

#[cfg(test)]
mod tests {
    use skiff_store::Store;

    use super::*;
    use crate::storage::Guard;

    /// Another server writes between the read of the prefix and the transaction.
    #[tokio::test]
    async fn a_concurrent_put_fails_the_write_and_a_concurrent_delete_is_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let store =
            Store::open(skiff_store::Config::new("test", dir.path())).await.expect("a store");
        let run = async |request| store.txn(request).await.expect("a response");
        let only = |write| TxnRequest { success: vec![key_op(&write)], ..TxnRequest::default() };
        let key = |n: usize| Bytes::from(format!("/many/{n}"));
        let put = |n: usize| KeyWrite::Put(key(n), "value".into());
        let plan = async |revision| {
            let guard = |n| Guard { key: key(n), revision: if n == 0 { revision } else { 0 } };
            let (guards, more) = ((0..200).map(guard).collect(), (0..200).map(put).collect());
            let write =
                Write { key: "/object".into(), expected: 0, object: None, lease: 0, guards, more };
            transaction(
                &write,
                crate::storage::commit::delete(write.key.clone()),
                &read_guarded_prefixes(&*store, &write).await.expect("keys"),
            )
        };
        let revision = run(only(put(0))).await.revision;

        let planned = plan(revision).await;
        run(only(put(199))).await;
        assert!(!run(planned).await.succeeded);
        run(only(KeyWrite::Delete(key(199)))).await;

        let planned = plan(revision).await;
        run(only(KeyWrite::Delete(key(0)))).await;
        assert!(run(planned).await.succeeded);
        let keys = store.range(keys_under(&"/many/".into())).await.expect("keys").kvs;
        assert_eq!((keys.len(), &keys[0].key), (199, &key(1)));
        store.shutdown().await;
    }
}
