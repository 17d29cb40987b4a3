//! Checks whether the store accepts writes, without changing its contents.

use bytes::Bytes;
use skiff_proto::Status;
use skiff_store::kv::{
    Compare, CompareResult, CompareTarget, KeyRange, Kv, Op, PutRequest, TxnRequest,
};

const KEY: Bytes = Bytes::from_static(b"/skiff/write-probe");

/// Sends a put under a condition that is never true. Both the embedded store and etcd check
/// quorum, free space and alarms before they evaluate the condition.
pub async fn check_writes(kv: &dyn Kv) -> Result<(), Status> {
    let never = Compare {
        range: KeyRange::One(KEY),
        target: CompareTarget::Version(0),
        result: CompareResult::Less,
    };
    let put = Op::Put(PutRequest::new(KEY, Bytes::new()));
    let probe = TxnRequest { compare: vec![never], success: vec![put], failure: Vec::new() };
    kv.txn(probe).await.map(drop).map_err(super::error::status)
}
