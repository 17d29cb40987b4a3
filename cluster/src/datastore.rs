//! Keeps skiff out of an external etcd that holds another Kubernetes cluster. Both use `/registry/`,
//! but with different keys and encodings, so they would damage each other's data. Also notices when
//! that etcd is restored under a running server.

use std::time::Duration;

use skiff_apiserver::storage::key::ROOT;
use skiff_kit::backoff::Backoff;
use skiff_store::kv::{
    KeyRange, KeyValue, Kv, KvError, Op, PutRequest, RangeRequest, Revision, TxnRequest,
};

/// Written to an empty datastore before any object, so that an interrupted first start can continue.
const MARKER: &str = "/skiff/datastore";
const REVISION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Prefixes that only skiff uses. Every release writes to all of them at its first start.
const SKIFF_PREFIXES: [&str; 3] = [
    "/skiff/",
    "/registry/clusterroles.rbac.authorization.k8s.io/",
    "/registry/priorityclasses.scheduling.k8s.io/",
];
/// Prefixes that kube-apiserver uses and skiff does not.
const KUBERNETES_PREFIXES: [&str; 6] = [
    "/registry/clusterroles/",
    "/registry/priorityclasses/",
    "/registry/apiregistration.k8s.io/",
    "/registry/deployments/",
    "/registry/masterleases/",
    "/registry/minions/",
];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the datastore holds data of another Kubernetes cluster: skiff did not write the key {key} \
     ({encoding}). Nothing was changed. skiff cannot share or take over that data: set \
     --datastore-endpoint to an etcd without keys under {ROOT}, or omit it to use the embedded \
     store, and then apply your manifests"
)]
pub struct ForeignData {
    key: String,
    encoding: &'static str,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the datastore's revision went back from {before} to {now}, so etcd was restored or emptied \
     and this server's caches are wrong: start skiff again"
)]
pub struct Reverted {
    before: Revision,
    now: Revision,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Contents {
    Empty,
    Skiff,
}

/// Only reads. Waits until the datastore responds.
pub async fn check(kv: &dyn Kv) -> Result<Contents, ForeignData> {
    let mut backoff = backoff();
    loop {
        match inspect(kv).await {
            Ok(contents) => return contents,
            Err(error) => tracing::warn!(%error, "cannot read the datastore, retrying"),
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Marks an empty datastore as skiff's. Waits until it accepts the write.
pub async fn claim(kv: &dyn Kv) {
    let mut backoff = backoff();
    while let Err(error) = kv.txn(put(MARKER, b"skiff")).await {
        tracing::warn!(%error, "cannot write to the datastore, retrying");
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Returns when the datastore's revision goes back. etcd does not report that: a watch from a later
/// revision just waits.
pub async fn reverted(kv: &dyn Kv) -> Reverted {
    let read = || async {
        let found = kv.range(RangeRequest::new(KeyRange::One(MARKER.into()))).await;
        found.ok().map(|found| found.revision)
    };
    first_decrease(read).await
}

async fn first_decrease<F: Future<Output = Option<Revision>>>(
    mut read: impl FnMut() -> F,
) -> Reverted {
    let mut before = 0;
    loop {
        match read().await {
            Some(now) if now < before => return Reverted { before, now },
            Some(now) => before = now,
            None => {}
        }
        tokio::time::sleep(REVISION_CHECK_INTERVAL).await;
    }
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(200), Duration::from_secs(10))
}

async fn inspect(kv: &dyn Kv) -> Result<Result<Contents, ForeignData>, KvError> {
    // Even beside skiff's keys: earlier releases started on any etcd.
    if let Some(found) = first(kv, &KUBERNETES_PREFIXES).await? {
        return Ok(Err(foreign(&found)));
    }
    // In this order, because another server may be starting on the same empty datastore.
    let object = first(kv, &[ROOT]).await?;
    Ok(match (object, first(kv, &SKIFF_PREFIXES).await?) {
        (_, Some(_)) => Ok(Contents::Skiff),
        (Some(object), None) => Err(foreign(&object)),
        (None, None) => Ok(Contents::Empty),
    })
}

async fn first(kv: &dyn Kv, prefixes: &[&'static str]) -> Result<Option<KeyValue>, KvError> {
    for prefix in prefixes {
        let request =
            RangeRequest { limit: 1, ..RangeRequest::new(KeyRange::Prefix((*prefix).into())) };
        if let Some(found) = kv.range(request).await?.kvs.pop() {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn foreign(found: &KeyValue) -> ForeignData {
    let encoding = match &found.value[..] {
        [b'k', b'8', b's', 0, ..] => "Kubernetes protobuf",
        [b'k', b'8', b's', b':', ..] => "encrypted by kube-apiserver",
        [b'{', ..] => "JSON",
        _ => "unknown encoding",
    };
    ForeignData { key: found.key.escape_ascii().to_string(), encoding }
}

fn put(key: &'static str, value: &'static [u8]) -> TxnRequest {
    let put = PutRequest::new(key, value);
    TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }
}

#[cfg(test)]
mod tests {
    use skiff_store::kv::DeleteRequest;
    use skiff_store::{Config, Store};

    use super::*;

    const NAMESPACE: &str = "/registry/namespaces/default";
    const SKIFF_ROLE: &str = "/registry/clusterroles.rbac.authorization.k8s.io/view";

    #[tokio::test(start_paused = true)]
    async fn a_lower_revision_after_an_outage_is_a_restore() {
        let mut revisions = [Some(5), Some(5), None, Some(9), None, None, Some(7)].into_iter();
        let read = || std::future::ready(revisions.next().expect("no read after the decrease"));
        assert_eq!(first_decrease(read).await, Reverted { before: 9, now: 7 });
    }

    #[tokio::test]
    async fn only_an_empty_datastore_or_one_of_skiff_is_accepted() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(Config::new("test", dir.path())).await.expect("a store");
        let with = async |keys: &[(&'static str, &'static [u8])]| {
            let all = DeleteRequest { range: KeyRange::From("\0".into()), prev_kv: false };
            let clear = TxnRequest { success: vec![Op::Delete(all)], ..TxnRequest::default() };
            store.txn(clear).await.expect("cleared");
            for (key, value) in keys {
                store.txn(put(key, value)).await.expect("written");
            }
            check(&*store).await
        };
        let foreign = |key: &str, encoding| Err(ForeignData { key: key.into(), encoding });

        let secret = "/registry/secrets/default/s";
        assert_eq!(
            with(&[(NAMESPACE, b"k8s\0\n")]).await,
            foreign(NAMESPACE, "Kubernetes protobuf")
        );
        assert_eq!(with(&[(NAMESPACE, b"{}")]).await, foreign(NAMESPACE, "JSON"));
        let encrypted = with(&[(secret, b"k8s:enc:aescbc:v1:key1:x")]).await;
        assert_eq!(encrypted, foreign(secret, "encrypted by kube-apiserver"));
        let node = "/registry/minions/n1";
        assert_eq!(with(&[(SKIFF_ROLE, b"{}"), (node, b"{}")]).await, foreign(node, "JSON"));

        // A store of an earlier release has no marker, and one damaged object does not close it.
        assert_eq!(with(&[(SKIFF_ROLE, b"{}"), (NAMESPACE, b"k8s\0")]).await, Ok(Contents::Skiff));
        assert_eq!(
            with(&[("/calico/a", b"1"), ("/registry-b/c", b"2")]).await,
            Ok(Contents::Empty)
        );
        claim(&*store).await;
        store.txn(put(NAMESPACE, b"{}")).await.expect("written");
        assert_eq!(check(&*store).await, Ok(Contents::Skiff));
        store.shutdown().await;
    }
}
