//! Reads all objects of a resource from the store. Parsing them is most of a large cluster's
//! startup time, so several pages are parsed at once.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use skiff_kinds::KindRef;
use skiff_proto::Status;
use skiff_store::kv::{KeyRange, KeyValue, Kv, RangeRequest};

use super::compressor::{self, Compressor};
use super::hub::prefix_end;
use super::resource::{Now, ResourceCache, Update};
use crate::storage::codec::Codec;
use crate::storage::{error, key};

/// Bounds one response of the store.
const PAGE_OBJECTS: i64 = 1000;
/// Bounds the pages that are in memory as stored bytes.
const PARALLEL_PAGES: usize = 4;

/// Returns the objects in the store's order, and the revision at which they were read.
pub async fn list(
    kv: &dyn Kv,
    codec: &Arc<Codec>,
    cache: &ResourceCache,
) -> Result<(Vec<Update>, i64), Status> {
    let prefix = Bytes::from(cache.prefix.clone());
    let end = prefix_end(&prefix);
    let (mut start, mut revision, mut count) = (prefix, 0, 0);
    let (mut objects, mut tasks) = (Vec::new(), VecDeque::new());
    let last_page = loop {
        let mut request = RangeRequest::new(KeyRange::Between(start, end.clone()));
        (request.revision, request.limit) = (revision, PAGE_OBJECTS);
        let mut page = kv.range(request).await.map_err(error::status)?;
        if revision == 0 {
            revision = page.revision;
        }
        for stored in &mut page.kvs {
            codec.keyring.decrypt(kv, stored).await?;
        }
        count += page.kvs.len();
        let last_key = page.kvs.last().filter(|_| page.more).map(|last| last.key.clone());
        let compress = count >= compressor::MIN_OBJECTS;
        let parse = parse_page(codec.clone(), cache.kind.clone(), page.kvs, compress);
        let Some(last_key) = last_key else { break parse.await };
        start = Bytes::from([&last_key[..], b"\0"].concat());
        tasks.push_back(skiff_kit::spawn(parse));
        if tasks.len() == PARALLEL_PAGES
            && let Some(task) = tasks.pop_front()
        {
            objects.extend(task.await.map_err(Status::internal)?);
        }
    };
    for task in tasks {
        objects.extend(task.await.map_err(Status::internal)?);
    }
    objects.extend(last_page);
    Ok((objects, revision))
}

async fn parse_page(
    codec: Arc<Codec>,
    kind: KindRef,
    page: Vec<KeyValue>,
    compress: bool,
) -> Vec<Update> {
    let mut compressor = compress.then(Compressor::default);
    let mut updates = Vec::with_capacity(page.len());
    for stored in page {
        let Some((_, path)) = key::split(&stored.key) else { continue };
        let now = parse(&codec, &kind, path, &stored);
        // At once, so that the next object reuses the memory.
        if let (Some(compressor), Now::Object(entry)) = (&mut compressor, &now) {
            compressor.compress(&entry.object);
        }
        updates.push(Update { path: path.into(), revision: stored.mod_revision, now });
        // Requests for other resources must not wait for a whole page.
        tokio::task::consume_budget().await;
    }
    updates
}

/// Logs the reason if the stored value is not an object.
pub fn parse(codec: &Codec, kind: &KindRef, path: &str, stored: &KeyValue) -> Now {
    match codec.decode(kind, path, &stored.value, stored.mod_revision) {
        Ok(entry) => Now::Object(entry),
        Err(error) => {
            tracing::error!(
                revision = stored.mod_revision,
                "{error}; the object stays as it is until it is repaired or deleted"
            );
            Now::Unreadable(error.why.into())
        }
    }
}
