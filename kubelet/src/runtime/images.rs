//! Images: records by name, what they mean for this machine, and how they get in (pull, import).
//! Content is immutable, so what was once read of an image is kept by its digest.

mod access;
pub(super) mod archive;
mod builtin;
mod cache;
mod content;
mod download;
mod flush;
mod lease;
pub(super) mod limits;
mod peers;
pub(super) mod pull;
mod retention;
mod unpack;
mod workspace;

use std::collections::HashMap;
use std::sync::Arc;

use containerd_client::services::v1 as api;
use containerd_client::types;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use skiff_kit::panics;
use skiff_registry::client::RegistryError;
use skiff_registry::manifest::{self, ConfigFile, Descriptor, Document};
use skiff_registry::reference::Reference;
use tonic::Status;

use self::retention::Retention;
use super::connection::{Connection, Lease, already_exists, ignore_not_found, is_not_found};
use super::digest_cache::DigestCache;
use crate::host::keyed_mutex::KeyedMutex;
use crate::ports::image_store::Archive;
use crate::ports::{Image, ImageConfig, RegistryAuth, RuntimeError};

/// An image as this machine runs it.
#[derive(Debug)]
pub(super) struct Resolved {
    pub config_digest: String,
    pub layers: Vec<Descriptor>,
    pub diff_ids: Vec<String>,
    /// Names of the layers' snapshots, bottom first.
    pub chain_ids: Vec<String>,
    pub size_bytes: u64,
    pub config: ImageConfig,
}

/// Why an image is not brought in.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error(transparent)]
    Archive(#[from] archive::ArchiveError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("{}", .0.message())]
    Store(#[from] Status),
}

type PullResult = Result<Image, Arc<RuntimeError>>;
type Pull = BoxFuture<'static, PullResult>;

pub(super) struct Images {
    connection: Connection,
    unpacker: unpack::Unpacker,
    resolved: DigestCache<Resolved>,
    /// Pulls under way: the same image is pulled once for everybody who wants it now.
    pulls: Mutex<HashMap<(String, String), WeakShared<Pull>>>,
    blobs: KeyedMutex,
    pull_settings: pull::Settings,
    cache_dir: Option<std::path::PathBuf>,
}

impl Images {
    pub fn new(connection: Connection, snapshotter: &str, config: &super::Config) -> Images {
        Images {
            unpacker: unpack::Unpacker::new(
                connection.clone(),
                snapshotter,
                config.pull.layer_store.clone(),
            ),
            connection,
            resolved: DigestCache::default(),
            pulls: Mutex::default(),
            blobs: KeyedMutex::default(),
            pull_settings: pull::Settings::new(config),
            cache_dir: config.pull.cache_dir.clone(),
        }
    }

    pub async fn list(&self) -> Result<Vec<Image>, RuntimeError> {
        let mut images = Vec::new();
        for record in self.records().await? {
            match self.describe(&record).await {
                Ok(image) => images.push(image),
                Err(status) => {
                    // One broken record must not hide the others.
                    tracing::warn!(
                        image = record.name,
                        why = status.message(),
                        "image cannot be read"
                    );
                }
            }
        }
        Ok(images)
    }

    pub async fn get(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        let Some(record) = self.find(reference).await? else { return Ok(None) };
        let described = self.describe(&record).await.map_err(|status| match status.code() {
            tonic::Code::NotFound | tonic::Code::DataLoss => {
                let fix = "remove the image with `skiff image remove`, and pull or import it again";
                Status::new(status.code(), format!("{}; {fix}", status.message()))
            }
            _ => status,
        });
        let image = described.map_err(|status| self.failed("read image", reference, &status))?;
        Ok(Some(image))
    }

    /// Forgets the image's names; its content goes when nothing else uses it.
    pub async fn remove(&self, reference: &str) -> Result<(), RuntimeError> {
        let Some(found) = self.find(reference).await? else { return Ok(()) };
        let by_digest = reference.contains("sha256:");
        let digest = digest_of(&found).to_owned();
        let names: Vec<String> = match by_digest {
            true => {
                let records = self.records().await?;
                records
                    .into_iter()
                    .filter(|one| digest_of(one) == digest)
                    .map(|one| one.name)
                    .collect()
            }
            false => vec![found.name],
        };
        for name in names {
            let request = api::DeleteImageRequest { name, sync: true, target: None };
            let result = self.connection.images().delete(self.connection.request(request)).await;
            ignore_not_found(result)
                .map_err(|status| self.failed("remove image", reference, &status))?;
        }
        self.unpacker.collect_store().await;
        Ok(())
    }

    pub async fn import(&self, archive: Archive) -> Result<Vec<Image>, RuntimeError> {
        let imported = self.import_with_lease(archive).await;
        self.release_shared_layers().await;
        imported
    }

    async fn import_with_lease(&self, archive: Archive) -> Result<Vec<Image>, RuntimeError> {
        let path = archive.path.clone();
        let failed = |why: TransferError| RuntimeError::Failed {
            operation: format!("import image archive {}", path.display()),
            why: why.to_string(),
        };
        let lease = content::create_lease(&self.connection).await;
        let lease = lease.map_err(|status| failed(status.into()))?;
        let import = Box::pin(self.import_leased(archive, &lease));
        let result = lease::renew_during(&self.connection, &lease, import).await;
        content::delete_lease(&self.connection, &lease).await;
        result.map_err(failed)
    }

    async fn import_leased(
        &self,
        archive: Archive,
        lease: &Lease,
    ) -> Result<Vec<Image>, TransferError> {
        let (retention, is_copy) = (Retention::of(archive.pin), archive.copy_of.is_some());
        let found = archive::read(&self.connection, lease, archive).await?;
        let mut images = Vec::new();
        for (name, target) in found {
            let resolved = self.resolve(&target.digest).await?;
            self.share_layers(resolved.clone()).await;
            // A copy may expand like the import that it comes from, but must not fill the disk.
            self.unpacker.unpack(&resolved, lease, is_copy.then_some(u64::MAX)).await?;
            let mut labels = retention.labels();
            // A copy is not shared, because it would conflict with a newer import on its source.
            if !is_copy {
                labels.insert(peers::LABEL_IMPORTED.to_owned(), target.digest.clone());
            }
            // An image that was imported during a copy is newer than the copy.
            let record = self.register(&name, &target, labels, !is_copy).await?;
            images.push(self.describe(&record).await?);
        }
        Ok(images)
    }

    pub async fn pull(
        self: &Arc<Self>,
        reference: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Image, RuntimeError> {
        let parsed = Reference::parse(reference)?;
        // Only callers with the same credentials may share a result.
        let user = auth.map(|auth| access::keys(auth).join(",")).unwrap_or_default();
        let pull = self.shared_pull((parsed.to_string(), user), || {
            let (images, auth) = (self.clone(), auth.cloned());
            async move {
                // Who waits for it would panic with it.
                let progress = tokio::sync::watch::Sender::default();
                let pulled = panics::caught(images.pull_now(&parsed, auth, &progress)).await;
                let pulled = pulled.unwrap_or_else(|panicked| {
                    panicked.tell("kubelet-pull", &parsed);
                    let (reference, why) = (parsed.to_string(), panicked.to_string());
                    Err(RuntimeError::Pull { reference, why })
                });
                pulled.map_err(Arc::new)
            }
            .boxed()
        });
        pull.await.map_err(|error| copy(&error))
    }

    fn shared_pull(&self, key: (String, String), begin: impl FnOnce() -> Pull) -> Shared<Pull> {
        let mut pulls = self.pulls.lock();
        pulls.retain(|_, pull| pull.upgrade().is_some_and(|pull| pull.peek().is_none()));
        if let Some(running) = pulls.get(&key).and_then(WeakShared::upgrade) {
            return running;
        }
        let pull = begin().shared();
        if let Some(weak) = pull.downgrade() {
            pulls.insert(key, weak);
        }
        pull
    }

    /// The image behind a container's `Image`, its layers unpacked (another program may have brought it).
    pub async fn unpacked(&self, image: &Image) -> Result<Arc<Resolved>, RuntimeError> {
        self.resolve(&image.id)
            .await
            .map_err(|status| self.failed("read image", &image.reference, &status))
    }

    /// For images that were brought by another program and never unpacked.
    pub async fn unpack_again(&self, resolved: &Arc<Resolved>) -> Result<(), Status> {
        let lease = content::create_lease(&self.connection).await?;
        let result = self.unpacker.unpack(resolved, &lease, None).await;
        content::delete_lease(&self.connection, &lease).await;
        result
    }

    async fn register(
        &self,
        name: &str,
        target: &Descriptor,
        labels: HashMap<String, String>,
        may_replace: bool,
    ) -> Result<api::Image, Status> {
        let image = api::Image {
            name: name.to_owned(),
            target: Some(unpack::wire(target)),
            labels,
            ..Default::default()
        };
        let request =
            api::CreateImageRequest { image: Some(image.clone()), source_date_epoch: None };
        match self.connection.images().create(self.connection.request(request)).await {
            Ok(_) => Ok(image),
            Err(status) if already_exists(&status) && may_replace => {
                let request =
                    api::UpdateImageRequest { image: Some(image.clone()), ..Default::default() };
                self.connection.images().update(self.connection.request(request)).await?;
                Ok(image)
            }
            // Another pod may have caused the same copy.
            Err(status) if already_exists(&status) => {
                let existing = self.record_named(name).await?;
                existing.filter(|existing| digest_of(existing) == target.digest).ok_or(status)
            }
            Err(status) => Err(status),
        }
    }

    async fn records(&self) -> Result<Vec<api::Image>, RuntimeError> {
        let request = self.connection.request(api::ListImagesRequest { filters: Vec::new() });
        let answer = self.connection.images().list(request).await;
        Ok(answer.map_err(|s| self.connection.failed("list images", &s))?.into_inner().images)
    }

    /// By name, by digest within a repository, or by bare digest.
    async fn find(&self, reference: &str) -> Result<Option<api::Image>, RuntimeError> {
        if reference.starts_with("sha256:") {
            return Ok(self.records().await?.into_iter().find(|one| digest_of(one) == reference));
        }
        let parsed = Reference::parse(reference)?;
        let request = self.connection.request(api::GetImageRequest { name: parsed.to_string() });
        match self.connection.images().get(request).await {
            Ok(answer) => return Ok(answer.into_inner().image),
            Err(status) if is_not_found(&status) => {}
            Err(status) => return Err(self.failed("get image", reference, &status)),
        }
        let Some(digest) = &parsed.digest else { return Ok(None) };
        let same = |one: &api::Image| {
            digest_of(one) == digest
                && Reference::parse(&one.name)
                    .is_ok_and(|name| name.repository() == parsed.repository())
        };
        Ok(self.records().await?.into_iter().find(same))
    }

    async fn describe(&self, record: &api::Image) -> Result<Image, Status> {
        let digest = digest_of(record);
        let resolved = self.resolve(digest).await?;
        let repository = Reference::parse(&record.name).map(|name| name.repository());
        Ok(Image {
            reference: record.name.clone(),
            id: digest.to_owned(),
            repo_digest: format!("{}@{digest}", repository.unwrap_or_else(|_| record.name.clone())),
            size_bytes: resolved.size_bytes,
            config: resolved.config.clone(),
        })
    }

    async fn resolve(&self, digest: &str) -> Result<Arc<Resolved>, Status> {
        if let Some(known) = self.resolved.get(digest) {
            return Ok(known);
        }
        let (resolved, read_bytes) = self.resolve_now(digest).await?;
        let resolved = Arc::new(resolved);
        self.resolved.put(digest, &resolved, read_bytes);
        Ok(resolved)
    }

    /// With how much of it was read.
    async fn resolve_now(&self, digest: &str) -> Result<(Resolved, usize), Status> {
        let mut digest = digest.to_owned();
        let mut document = self.document(&digest).await?;
        // An index of an archive may hold another index; deeper ones nobody makes.
        for _ in 0..2 {
            let Some(manifests) = &document.manifests else { break };
            let chosen =
                manifest::choose(manifests, manifest::architecture()).ok_or_else(|| {
                    Status::not_found(format!(
                        "no match for platform in manifest {digest}: linux/{}",
                        manifest::architecture()
                    ))
                })?;
            digest = chosen.digest.clone();
            document = self.document(&digest).await?;
        }
        let (Some(config), Some(layers)) = (document.config, document.layers) else {
            return Err(Status::data_loss(format!("{digest} is not an image manifest")));
        };
        let bytes = content::read(&self.connection, &config.digest).await?;
        let file = ConfigFile::parse(&bytes);
        let file = file.map_err(|why| Status::data_loss(why.to_string()))?;
        if file.rootfs.diff_ids.len() != layers.len() {
            return Err(Status::data_loss(format!(
                "{digest} has {} layers, which does not match its image configuration",
                layers.len()
            )));
        }
        let size = layers.iter().fold(config.size, |sum, layer| sum.saturating_add(layer.size));
        let resolved = Resolved {
            config_digest: config.digest,
            chain_ids: manifest::chain_ids(&file.rootfs.diff_ids),
            size_bytes: u64::try_from(size).unwrap_or(0),
            config: file.run_config(),
            diff_ids: file.rootfs.diff_ids,
            layers,
        };
        Ok((resolved, bytes.len()))
    }

    async fn document(&self, digest: &str) -> Result<Document, Status> {
        let bytes = content::read(&self.connection, digest).await?;
        Document::parse(&bytes).map_err(|why| Status::data_loss(format!("{digest}: {why}")))
    }

    fn failed(&self, operation: &str, reference: &str, status: &Status) -> RuntimeError {
        self.connection.failed(format!("{operation} {reference}"), status)
    }
}

fn digest_of(record: &api::Image) -> &str {
    record.target.as_ref().map_or("", |target: &types::Descriptor| target.digest.as_str())
}

/// An error that several waiters get.
fn copy(error: &RuntimeError) -> RuntimeError {
    match error {
        RuntimeError::TimedOut => RuntimeError::TimedOut,
        RuntimeError::NotFound { kind, id } => RuntimeError::NotFound { kind, id: id.clone() },
        RuntimeError::InvalidImageName { reference, why } => {
            RuntimeError::InvalidImageName { reference: reference.clone(), why: why.clone() }
        }
        RuntimeError::Pull { reference, why } => {
            RuntimeError::Pull { reference: reference.clone(), why: why.clone() }
        }
        RuntimeError::RegistryUnreachable { reference, why } => {
            RuntimeError::RegistryUnreachable { reference: reference.clone(), why: why.clone() }
        }
        RuntimeError::Failed { operation, why } => {
            RuntimeError::Failed { operation: operation.clone(), why: why.clone() }
        }
        RuntimeError::Unavailable { address, why } => {
            RuntimeError::Unavailable { address: address.clone(), why: why.clone() }
        }
    }
}
