//! Pins, and the removal of images that are not pinned. Both are labels on containerd's records.
//!
//! Only a record that is labeled as collectable can be removed. Earlier releases and `ctr` set no
//! label, and their imports look exactly like pulls, so such images count as pinned.

use std::collections::{BTreeMap, HashMap};
use std::time::SystemTime;

use containerd_client::services::v1 as api;
use prost_types::FieldMask;
use skiff_registry::stored::StoredImage;
use tonic::Status;

use super::super::connection::{already_exists, ignore_not_found};
use super::{Images, digest_of};
use crate::ports::RuntimeError;

/// The label and value that containerd's CRI plugin uses.
const LABEL_PINNED: &str = "io.cri-containerd.pinned";
const PINNED: &str = "pinned";
pub(super) const LABEL_COLLECTABLE: &str = "skiff.io/collectable";
const COLLECTABLE: &str = "true";
/// An empty lease. Deleting a lease is how a client waits for containerd's garbage collector.
const FLUSH_LEASE: &str = "skiff-flush";

/// Whether garbage collection may remove an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    Pinned,
    Unpinned,
}

impl Retention {
    pub fn of(pin: bool) -> Self {
        if pin { Self::Pinned } else { Self::Unpinned }
    }

    pub fn labels(self) -> HashMap<String, String> {
        let (key, value) = match self {
            Self::Pinned => (LABEL_PINNED, PINNED),
            Self::Unpinned => (LABEL_COLLECTABLE, COLLECTABLE),
        };
        HashMap::from([(key.to_owned(), value.to_owned())])
    }
}

fn is_pinned(record: &api::Image) -> bool {
    let has = |key: &str, value: &str| record.labels.get(key).is_some_and(|found| found == value);
    has(LABEL_PINNED, PINNED) || !has(LABEL_COLLECTABLE, COLLECTABLE)
}

/// One image for each digest. It is pinned if any of its names is.
fn group(records: Vec<api::Image>) -> Vec<StoredImage> {
    let mut images = BTreeMap::new();
    for record in records.into_iter().filter(|record| !digest_of(record).is_empty()) {
        let id = digest_of(&record).to_owned();
        let image = images.entry(id.clone()).or_insert_with(|| StoredImage {
            id,
            names: Vec::new(),
            pinned: false,
            in_use: false,
            updated_at: SystemTime::UNIX_EPOCH,
        });
        let updated_at = record.updated_at.and_then(|time| SystemTime::try_from(time).ok());
        image.updated_at = image.updated_at.max(updated_at.unwrap_or(SystemTime::UNIX_EPOCH));
        image.pinned |= is_pinned(&record);
        image.names.push(record.name);
    }
    images.into_values().collect()
}

impl Images {
    /// The caller fills in `in_use`.
    pub async fn stored(&self) -> Result<Vec<StoredImage>, RuntimeError> {
        self.records().await.map(group)
    }

    /// Pins or unpins all names of an image.
    pub async fn set_pinned(&self, reference: &str, pin: bool) -> Result<(), RuntimeError> {
        let missing = || RuntimeError::NotFound { kind: "image", id: reference.to_owned() };
        let found = self.find(reference).await?.ok_or_else(missing)?;
        let paths = [LABEL_PINNED, LABEL_COLLECTABLE].map(|label| format!("labels.{label}"));
        for record in self.records().await? {
            if digest_of(&record) != digest_of(&found) {
                continue;
            }
            let request = api::UpdateImageRequest {
                image: Some(api::Image { labels: Retention::of(pin).labels(), ..record }),
                update_mask: Some(FieldMask { paths: paths.to_vec() }),
                source_date_epoch: None,
            };
            let updated = self.connection.images().update(self.connection.request(request)).await;
            updated.map_err(|status| self.failed("label image", reference, &status))?;
        }
        Ok(())
    }

    /// Deletes the image's names, unless it has changed since it was listed.
    pub async fn delete_unchanged(&self, image: &StoredImage) -> Result<bool, RuntimeError> {
        let mut records = self.records().await?;
        records.retain(|record| digest_of(record) == image.id);
        let current = group(records.clone());
        if current.first().is_none_or(|current| current != image) {
            return Ok(false);
        }
        for api::Image { name, target, .. } in records {
            // Where containerd knows `target`, a name that has just moved to another image stays.
            let request = api::DeleteImageRequest { name: name.clone(), sync: false, target };
            let deleted = self.connection.images().delete(self.connection.request(request)).await;
            ignore_not_found(deleted)
                .map_err(|status| self.failed("remove image", &name, &status))?;
        }
        Ok(true)
    }

    pub async fn delete_partial_pulls(&self) -> Result<(), Status> {
        super::lease::drop_all_partial(&self.connection).await?;
        self.unpacker.remove_abandoned_scratch().await?;
        self.flush_deletions().await
    }

    /// For an image that was replaced or rejected. containerd deletes only its links to shared layers.
    pub(super) async fn release_shared_layers(&self) {
        if self.unpacker.shares_layers()
            && let Err(status) = self.flush_deletions().await
        {
            tracing::warn!(error = status.message(), "cannot delete unused shared layers");
        }
    }

    /// Returns once containerd has deleted the content and snapshots that nothing refers to.
    pub async fn flush_deletions(&self) -> Result<(), Status> {
        let (leases, id) = (self.connection.leases(), FLUSH_LEASE.to_owned());
        let create = api::CreateRequest { id: id.clone(), labels: HashMap::new() };
        if let Err(status) = leases.create(self.connection.request(create)).await
            && !already_exists(&status)
        {
            return Err(status);
        }
        let delete = api::DeleteRequest { id, sync: true };
        ignore_not_found(leases.delete(self.connection.request(delete)).await)?;
        self.unpacker.collect_store().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use containerd_client::types::Descriptor;

    use super::*;

    fn record(name: &str, digest: &str, labels: HashMap<String, String>) -> api::Image {
        let target = Some(Descriptor { digest: digest.into(), ..Default::default() });
        api::Image { name: name.into(), target, labels, ..Default::default() }
    }

    #[test]
    fn an_image_is_collectable_only_if_all_of_its_names_are() {
        let mut pinned_then_pulled = Retention::Pinned.labels();
        pinned_then_pulled.extend(Retention::Unpinned.labels());
        let images = group(vec![
            record("pulled", "a", Retention::Unpinned.labels()),
            record("unpinned", "a", Retention::Unpinned.labels()),
            record("from-an-earlier-release", "b", HashMap::new()),
            record("also-pulled", "b", Retention::Unpinned.labels()),
            record("pinned-then-pulled", "c", pinned_then_pulled),
        ]);
        let found: Vec<_> = images.iter().map(|one| (one.names.len(), one.pinned)).collect();
        assert_eq!(found, [(2, false), (2, true), (1, true)]);
    }

    #[test]
    fn an_image_with_two_pinned_names_is_pinned() {
        let records = ["first", "second"].map(|name| record(name, "a", Retention::Pinned.labels()));
        assert!(group(records.into())[0].pinned);
    }
}
