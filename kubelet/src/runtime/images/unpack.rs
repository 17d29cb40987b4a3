//! Layers become snapshots: prepare, apply the layer's archive, commit under the chain id.

use std::collections::HashMap;
use std::sync::Arc;

use containerd_client::services::v1 as api;
use containerd_client::services::v1::snapshots as snap;
use containerd_client::types;
use tonic::Status;

use super::super::connection::{Connection, Lease, already_exists, ignore_not_found, is_not_found};
use super::super::keyed_mutex::KeyedMutex;
use super::super::layer_decoder;
use super::content::unique;
use super::limits::{self, UnpackLimit};
use super::{Resolved, content, flush, lease, manifest};

pub(super) struct Unpacker {
    connection: Connection,
    snapshotter: String,
    /// Two images with a layer in common unpack it once.
    layers: KeyedMutex,
}

impl Unpacker {
    pub fn new(connection: Connection, snapshotter: &str) -> Unpacker {
        Unpacker { connection, snapshotter: snapshotter.to_owned(), layers: KeyedMutex::default() }
    }

    /// Makes sure that the image's top snapshot is there, and that the collector knows it by the image.
    pub async fn unpack(&self, image: &Arc<Resolved>, lease: &Lease) -> Result<(), Status> {
        let Some(top) = image.chain_ids.last() else { return Ok(()) };
        if !self.has_snapshot(top).await? {
            for at in 0..image.chain_ids.len() {
                self.ensure_layer(image, at, lease, None).await?;
            }
        }
        // The image's record comes next. Its blobs may be new even if none of its layers is.
        flush::flush(limits::content_dir(&self.connection).await).await?;
        let label = format!("containerd.io/gc.ref.snapshot.{}", self.snapshotter);
        let labels = HashMap::from([(label, top.clone())]);
        content::set_labels(&self.connection, &image.config_digest, labels).await
    }

    /// Unpacks one layer unless its snapshot exists. The layers below it must be unpacked.
    /// Returns the number of bytes that it has unpacked.
    pub async fn ensure_layer(
        &self,
        image: &Resolved,
        at: usize,
        lease: &Lease,
        limit: Option<UnpackLimit>,
    ) -> Result<u64, Status> {
        let chain_id = &image.chain_ids[at];
        let _only = self.layers.lock(chain_id).await;
        if self.has_snapshot(chain_id).await? {
            // The image that owns it may be removed while this one is incomplete.
            let kind = format!("snapshots/{}", self.snapshotter);
            let resource = api::Resource { id: chain_id.clone(), r#type: kind };
            lease::add_resource(&self.connection, lease.id(), resource).await?;
            if self.has_snapshot(chain_id).await? {
                return Ok(0);
            }
        }
        let layer = wire(&image.layers[at]);
        if layer_decoder::accepts(&image.layers[at]) {
            let media_type = layer_decoder::MEDIA_TYPE.to_owned();
            let layer = types::Descriptor { media_type, ..layer.clone() };
            match self.unpack_layer(image, at, layer, lease, limit).await {
                // An external containerd lacks the decoder, and some layers are mislabeled as gzip.
                Err(status) if !limits::is_exceeded(&status) => {
                    tracing::debug!(error = status.message(), "using containerd's layer decoder");
                }
                result => return result,
            }
        }
        self.unpack_layer(image, at, layer, lease, limit).await
    }

    pub async fn has_snapshot(&self, name: &str) -> Result<bool, Status> {
        let request = snap::StatSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: name.to_owned(),
        };
        match self.connection.snapshots().stat(self.connection.request(request)).await {
            Ok(_) => Ok(true),
            Err(status) if is_not_found(&status) => Ok(false),
            Err(status) => Err(status),
        }
    }

    async fn unpack_layer(
        &self,
        image: &Resolved,
        at: usize,
        layer: types::Descriptor,
        lease: &Lease,
        limit: Option<UnpackLimit>,
    ) -> Result<u64, Status> {
        let chain_id = &image.chain_ids[at];
        let parent = at.checked_sub(1).map_or("", |below| &image.chain_ids[below]);
        let key = format!("{} {chain_id}", unique("extract"));
        let request = snap::PrepareSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: key.clone(),
            parent: parent.to_owned(),
            labels: HashMap::new(),
        };
        let prepared =
            self.connection.snapshots().prepare(self.connection.leased(lease, request)).await?;
        let mounts = prepared.into_inner().mounts;
        let dir = limits::writable_dir(&mounts);
        let apply = async {
            let apply = self.apply(layer, &image.diff_ids[at], mounts, lease);
            let Some(limit) = limit else { return apply.await };
            tokio::select! {
                bytes = apply => bytes.and_then(|bytes| limit.check(bytes).map(|()| bytes)),
                exceeded = limit.watch(dir.clone(), || self.usage_bytes(&key)) => Err(exceeded),
            }
        };
        let applied = flush::flushed(dir.clone(), apply).await;
        let unpacked_bytes = match applied {
            Ok(bytes) => bytes,
            Err(status) => {
                self.remove(&key).await;
                return Err(status);
            }
        };
        let request = snap::CommitSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            name: chain_id.clone(),
            key: key.clone(),
            labels: HashMap::new(),
        };
        match self.connection.snapshots().commit(self.connection.leased(lease, request)).await {
            Err(status) if already_exists(&status) => {
                self.remove(&key).await;
                Ok(unpacked_bytes)
            }
            other => other.map(|_| unpacked_bytes),
        }
    }

    async fn usage_bytes(&self, key: &str) -> Option<u64> {
        let request =
            snap::UsageRequest { snapshotter: self.snapshotter.clone(), key: key.to_owned() };
        let usage = self.connection.snapshots().usage(self.connection.request(request)).await;
        Some(usage.ok()?.into_inner().size.unsigned_abs())
    }

    /// Returns the layer's uncompressed size.
    async fn apply(
        &self,
        layer: types::Descriptor,
        diff_id: &str,
        mounts: Vec<types::Mount>,
        lease: &Lease,
    ) -> Result<u64, Status> {
        let request = api::ApplyRequest { diff: Some(layer), mounts, ..Default::default() };
        let applied = self.connection.diff().apply(self.connection.leased(lease, request)).await?;
        let types::Descriptor { digest: got, size, .. } =
            applied.into_inner().applied.unwrap_or_default();
        if got != diff_id {
            return Err(Status::data_loss(format!(
                "wrong diff id calculated on extraction {got:?}, the image's configuration says {diff_id:?}"
            )));
        }
        Ok(size.unsigned_abs())
    }

    async fn remove(&self, key: &str) {
        let request = snap::RemoveSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: key.to_owned(),
        };
        let result = self.connection.snapshots().remove(self.connection.request(request)).await;
        if let Err(status) = ignore_not_found(result) {
            tracing::warn!(
                snapshot = key,
                why = status.message(),
                "failed to remove a partial snapshot; it is left for garbage collection"
            );
        }
    }
}

pub(super) fn wire(descriptor: &manifest::Descriptor) -> types::Descriptor {
    types::Descriptor {
        media_type: descriptor.media_type.clone(),
        digest: descriptor.digest.clone(),
        size: descriptor.size,
        annotations: HashMap::new(),
    }
}
