//! Images that pods have as volumes: a view of the topmost layer keeps all of them unpacked, whatever
//! becomes of the image's name.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::SystemTime;

use containerd_client::services::v1::snapshots as snap;
use containerd_client::types::Mount;
use tonic::Status;

use super::connection::{already_exists, ignore_not_found, is_not_found};
use super::{Inner, accounts};
use crate::ports::{Image, RuntimeError};

/// On the view: who holds it.
const LABEL_HOLDER: &str = "skiff.io/holder";

impl Inner {
    pub(super) async fn image_layers(
        &self,
        image: &Image,
        holder: &str,
    ) -> Result<Vec<PathBuf>, RuntimeError> {
        let failed = |status: Status| {
            self.connection.failed(format!("hold image {}", image.reference), &status)
        };
        let resolved = self.images.unpacked(image).await?;
        let top = resolved.chain_ids.last().cloned().unwrap_or_default();
        let key = format!("volume-{holder}-{}", image.id);
        let mounts = match self.view(&key, &top, holder).await {
            Err(status) if already_exists(&status) => self.snapshot_mounts(&key).await,
            Err(status) if is_not_found(&status) => {
                self.images.unpack_again(&resolved).await.map_err(failed)?;
                self.view(&key, &top, holder).await
            }
            other => other,
        };
        let layers = accounts::layers(&mounts.map_err(failed)?);
        Ok(layers.into_iter().map(PathBuf::from).collect())
    }

    async fn view(&self, key: &str, parent: &str, holder: &str) -> Result<Vec<Mount>, Status> {
        let now = prost_types::Timestamp::from(SystemTime::now()).to_string();
        let labels = HashMap::from([
            ("containerd.io/gc.root".to_owned(), now),
            (LABEL_HOLDER.to_owned(), holder.to_owned()),
        ]);
        let request = snap::ViewSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: key.to_owned(),
            parent: parent.to_owned(),
            labels,
        };
        let answer = self.connection.snapshots().view(self.connection.request(request)).await?;
        Ok(answer.into_inner().mounts)
    }

    pub(super) async fn release_images(&self, holder: &str) -> Result<(), RuntimeError> {
        let released = self.remove_views(holder).await;
        released.map_err(|status| {
            self.connection.failed(format!("release the images of {holder}"), &status)
        })
    }

    /// The keys of all views. Each ends with the ID of its image.
    pub(super) async fn image_volume_keys(&self) -> Result<Vec<String>, RuntimeError> {
        let views = self.views(format!("labels.\"{LABEL_HOLDER}\"")).await;
        let views =
            views.map_err(|status| self.connection.failed("list image volumes", &status))?;
        Ok(views.into_iter().map(|view| view.name).collect())
    }

    pub(super) async fn views(&self, filter: String) -> Result<Vec<snap::Info>, Status> {
        let request = snap::ListSnapshotsRequest {
            snapshotter: self.snapshotter.clone(),
            filters: vec![filter],
        };
        let request = self.connection.request(request);
        let mut stream = self.connection.snapshots().list(request).await?.into_inner();
        let mut views = Vec::new();
        while let Some(piece) = stream.message().await? {
            views.extend(piece.info);
        }
        Ok(views)
    }

    async fn remove_views(&self, holder: &str) -> Result<(), Status> {
        for view in self.views(format!("labels.\"{LABEL_HOLDER}\"==\"{holder}\"")).await? {
            let request = snap::RemoveSnapshotRequest {
                snapshotter: self.snapshotter.clone(),
                key: view.name,
            };
            let removed =
                self.connection.snapshots().remove(self.connection.request(request)).await;
            ignore_not_found(removed)?;
        }
        Ok(())
    }
}
