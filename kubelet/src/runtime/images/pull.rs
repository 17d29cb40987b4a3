//! One pull: resolves the name, unpacks the layers while it downloads them, and records the image.

use std::sync::Arc;

use containerd_client::services::v1 as api;
use futures_util::FutureExt;
use prost_types::FieldMask;
use skiff_registry::client::{Manifests, Registry, RegistryError};
use skiff_registry::config_file::{Loaded, RegistriesFile};
use skiff_registry::manifest::{Descriptor, sha256};
use skiff_registry::options::{LayerProgress, PullOptions, PullProgress};
use skiff_registry::reference::Reference;
use tokio::sync::watch;
use tonic::Status;

use super::super::connection::{Lease, already_exists, is_not_found};
use super::super::{Config, Containerd};
use super::cache::PullCache;
use super::download::Downloader;
use super::retention::{LABEL_COLLECTABLE, Retention};
use super::workspace::Feed;
use super::{Images, TransferError, access, builtin, content, digest_of, lease, limits, unpack};
use crate::ports::image_store::LastKnownImage;
use crate::ports::{Image, RegistryAuth, RuntimeError};

pub(super) struct Settings {
    options: PullOptions,
    file: Arc<RegistriesFile>,
}

impl Settings {
    pub fn new(config: &Config) -> Self {
        let file = RegistriesFile::new(&config.pull.registries_file, &config.data_dir);
        Self { options: config.pull.clone(), file: Arc::new(file) }
    }

    async fn load(&self) -> Result<Loaded, String> {
        let file = self.file.clone();
        let loaded = tokio::task::spawn_blocking(move || file.load()).await;
        loaded.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

/// The inputs of one pull.
struct Request<'a> {
    name: String,
    registry: Registry<'a>,
    auth: Option<&'a RegistryAuth>,
    cache: Option<PullCache>,
    progress: &'a watch::Sender<PullProgress>,
}

impl Containerd {
    /// Like `Runtime::pull` without a pull secret, and publishes its progress.
    pub async fn pull_with_progress(
        &self,
        reference: &str,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        self.inner.images.pull_now(&Reference::parse(reference)?, None, progress).await
    }

    /// Reads `registries.yaml` before the first pull needs it, and logs its problems.
    pub fn check_registries_file(&self) {
        if let Err(error) = self.inner.images.pull_settings.file.load() {
            tracing::error!(%error, "image pulls fail until the registry configuration is fixed");
        }
    }
}

impl Images {
    pub(super) async fn pull_now(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        let failed = |why: String| RuntimeError::Pull {
            reference: reference.to_string(),
            why: format!("failed to pull and unpack image \"{reference}\": {why}"),
        };
        if reference.to_string() == builtin::NAME {
            let archive = builtin::archive().map_err(|error| failed(error.to_string()))?;
            let mut images = Box::pin(self.import(archive)).await?;
            return images.pop().ok_or_else(|| failed("the archive has no image".to_owned()));
        }
        let Loaded { registries, warnings } = self.pull_settings.load().await.map_err(failed)?;
        progress.send_modify(|progress| progress.warnings.clone_from(&warnings));
        let auth = auth.as_ref();
        let registry = Registry::new(reference, &registries, &self.pull_settings.options, auth);
        let cache = self.pull_cache(&registry);
        let request = Request { name: reference.to_string(), registry, auth, cache, progress };
        let pulled = self.pull_from(&request).await;
        if let Some(cache) = &request.cache {
            match &pulled {
                Ok(image) => {
                    let digest = request.registry.may_cache_name().then_some(&*image.id);
                    cache.set_last_known(digest).await;
                }
                Err(TransferError::Registry(error)) if error.is_rejected() => {
                    cache.set_last_known(None).await;
                }
                Err(_) => {}
            }
        }
        pulled.map_err(|error| {
            let notes: String = warnings.iter().map(|note| format!(" (note: {note})")).collect();
            match (failed(format!("{error}{notes}")), error) {
                (RuntimeError::Pull { reference, why }, TransferError::Registry(error))
                    if request.cache.is_some() && error.is_unreachable() =>
                {
                    RuntimeError::RegistryUnreachable { reference, why }
                }
                (error, _) => error,
            }
        })
    }

    async fn pull_from(&self, request: &Request<'_>) -> Result<Image, TransferError> {
        let record = self.complete_record(&request.name).await?;
        let cached = match (&record, &request.cache) {
            (None, Some(cache)) => cache.last_known().await.map(|known| known.manifests),
            _ => None,
        };
        let cached_digest = cached.as_ref().map(|manifests| &*manifests.target.digest);
        let resolved = request.registry.resolve(record.as_ref().map(digest_of).or(cached_digest));
        match (resolved.await?, cached, record) {
            (Some(manifests), ..) => self.install(request, &manifests, false).await,
            (None, Some(manifests), _) => self.install(request, &manifests, true).await,
            (None, None, record) => {
                let record = record.ok_or_else(|| Status::internal("the image has no record"))?;
                self.grant_access(&record, request.auth).await?;
                Ok(self.describe(&record).await?)
            }
        }
    }

    pub async fn load_last_known(
        &self,
        name: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Option<LastKnownImage>, RuntimeError> {
        let reference = Reference::parse(name)?;
        let name = reference.to_string();
        let failed = |why: String| RuntimeError::Pull { reference: name.clone(), why };
        let Loaded { registries, .. } = self.pull_settings.load().await.map_err(failed)?;
        let registry = Registry::new(&reference, &registries, &self.pull_settings.options, auth);
        let Some(cache) = self.pull_cache(&registry) else { return Ok(None) };
        let known = cache.last_known().await.filter(|known| known.is_complete);
        let Some(known) = known else { return Ok(None) };
        let image = match self.get(&name).await? {
            Some(image) if image.id == known.manifests.target.digest => image,
            Some(_) => return Ok(None),
            None => {
                let (cache, progress) = (Some(cache), &watch::Sender::default());
                let request = Request { name: name.clone(), registry, auth, cache, progress };
                let installed = self.install(&request, &known.manifests, true).await;
                installed.map_err(|error| failed(error.to_string()))?
            }
        };
        Ok(Some(LastKnownImage { image, age: known.resolved_at.elapsed().unwrap_or_default() }))
    }

    /// Fetches and unpacks the image's blobs, and gives it its name.
    async fn install(
        &self,
        request: &Request<'_>,
        manifests: &Manifests,
        is_last_known: bool,
    ) -> Result<Image, TransferError> {
        let name = &request.name;
        let lease = content::create_lease(&self.connection).await?;
        let work = async {
            self.download_and_unpack(request, manifests, is_last_known, &lease).await?;
            let record = self.register_pulled(name, &manifests.target, request.auth).await?;
            Ok::<_, TransferError>(self.describe(&record).await?)
        };
        let result = lease::renew_during(&self.connection, &lease, Box::pin(work)).await;
        if let Some(cache) = &request.cache {
            cache.trim().await;
        }
        match &result {
            Err(error) if !exceeds_limit(error) => {
                lease::keep_partial(&self.connection, &lease, name).await;
            }
            _ => {
                content::delete_lease(&self.connection, &lease).await;
                lease::drop_partial(&self.connection, name).await;
                self.release_shared_layers().await;
            }
        }
        result
    }

    async fn download_and_unpack(
        &self,
        Request { registry, cache, progress, .. }: &Request<'_>,
        manifests: &Manifests,
        is_last_known: bool,
        lease: &Lease,
    ) -> Result<(), TransferError> {
        let store = self.unpacker.open_store().await;
        let cache = cache.as_ref().zip(store).map(|(cache, store)| cache.blobs(store));
        for (bytes, labels) in &manifests.documents {
            content::write_document(&self.connection, lease, bytes.to_vec(), labels.clone())
                .await?;
            if let Some(cache) = cache.as_ref().filter(|_| registry.may_cache_name()) {
                cache.save(&sha256(bytes)).await;
            }
        }
        let downloader = Downloader {
            connection: &self.connection,
            lease,
            locks: &self.blobs,
            content_dir: limits::content_dir(&self.connection).await,
            registry,
            first_endpoint: manifests.endpoint,
            cache,
            is_last_known,
        };
        downloader.download(&manifests.config, &|_| {}, &mut Feed::default()).await?;
        let image = self.resolve(&manifests.target.digest).await?;
        let layer = |layer: &Descriptor| LayerProgress {
            size_bytes: layer.size.unsigned_abs(),
            ..Default::default()
        };
        progress.send_modify(|progress| progress.layers = image.layers.iter().map(layer).collect());

        let (downloader, image) = (&downloader, &image);
        let download = |at: usize, mut feed| async move {
            let report =
                |bytes| progress.send_modify(|all| all.layers[at].downloaded_bytes = bytes);
            downloader.download(&image.layers[at], &report, &mut feed).await?;
            Ok::<_, TransferError>(feed)
        };
        let source = unpack::Source {
            registry: registry.domain(),
            fetch: &|at, feed| download(at, feed).boxed(),
            on_unpacked: &|at| progress.send_modify(|all| all.layers[at].unpacked = true),
            allowance_bytes: Some(self.pull_settings.options.unpack_allowance_bytes),
        };
        self.unpacker.unpack_from(image, lease, &source).await?;
        // All snapshots exist, so this only links them to the image.
        Ok(self.unpacker.unpack(image, lease, None).await?)
    }

    /// The record with this name, if its image is ready to run.
    async fn complete_record(&self, name: &str) -> Result<Option<api::Image>, Status> {
        let Some(record) = self.record_named(name).await? else { return Ok(None) };
        let Ok(image) = self.resolve(digest_of(&record)).await else { return Ok(None) };
        let unpacked = match image.chain_ids.last() {
            Some(top) => self.unpacker.has_snapshot(top).await?,
            None => true,
        };
        Ok(unpacked.then_some(record))
    }

    pub(super) async fn record_named(&self, name: &str) -> Result<Option<api::Image>, Status> {
        let request = self.connection.request(api::GetImageRequest { name: name.to_owned() });
        match self.connection.images().get(request).await {
            Ok(response) => Ok(response.into_inner().image),
            Err(status) if is_not_found(&status) => Ok(None),
            Err(status) => Err(status),
        }
    }

    async fn register_pulled(
        &self,
        name: &str,
        target: &Descriptor,
        auth: Option<&RegistryAuth>,
    ) -> Result<api::Image, Status> {
        let label = Some(access::label_after_pull(None, auth)).filter(|label| !label.is_empty());
        let mut labels = Retention::Unpinned.labels();
        labels.extend(label.map(|label| (access::LABEL.to_owned(), label)));
        let record = api::Image {
            name: name.to_owned(),
            target: Some(unpack::wire(target)),
            labels,
            ..Default::default()
        };
        let (images, image) = (self.connection.images(), Some(record.clone()));
        let request = api::CreateImageRequest { image: image.clone(), source_date_epoch: None };
        match images.create(self.connection.request(request)).await {
            Err(status) if already_exists(&status) => {}
            created => return created.map(|_| record),
        }
        if let Some(existing) = self.record_named(name).await?
            && digest_of(&existing) == target.digest
        {
            self.grant_access(&existing, auth).await?;
            return Ok(existing);
        }
        let update_mask = Some(pulled_fields());
        let request = api::UpdateImageRequest { image, update_mask, ..Default::default() };
        images.update(self.connection.request(request)).await.map(|_| record)
    }

    /// Records that the image can be pulled again, and that the registry has accepted these
    /// credentials. Writes nothing if both are known.
    async fn grant_access(
        &self,
        record: &api::Image,
        auth: Option<&RegistryAuth>,
    ) -> Result<(), Status> {
        let label = access::label_after_pull(Some(access_label(record)), auth);
        if label == access_label(record) && record.labels.contains_key(LABEL_COLLECTABLE) {
            return Ok(());
        }
        // With the target, so that the label cannot land on a newer image of the same name.
        let mut labels = Retention::Unpinned.labels();
        labels.insert(access::LABEL.to_owned(), label);
        let request = api::UpdateImageRequest {
            image: Some(api::Image { labels, ..record.clone() }),
            update_mask: Some(pulled_fields()),
            ..Default::default()
        };
        self.connection.images().update(self.connection.request(request)).await.map(drop)
    }

    pub async fn accessible(
        &self,
        image: &Image,
        credentials: &[RegistryAuth],
    ) -> Result<bool, RuntimeError> {
        let record = self.record_named(&image.reference).await;
        let record =
            record.map_err(|status| self.failed("get image", &image.reference, &status))?;
        Ok(record.is_some_and(|record| {
            digest_of(&record) == image.id && access::allows(access_label(&record), credentials)
        }))
    }
}

/// What a pull changes in an existing record. The record keeps an explicit pin.
fn pulled_fields() -> FieldMask {
    let labels = [LABEL_COLLECTABLE, access::LABEL].map(|label| format!("labels.{label}"));
    FieldMask { paths: labels.into_iter().chain(["target".to_owned()]).collect() }
}

fn access_label(record: &api::Image) -> &str {
    record.labels.get(access::LABEL).map_or("", String::as_str)
}

/// Such a pull keeps nothing, because its data is what fills the disk.
fn exceeds_limit(error: &TransferError) -> bool {
    match error {
        TransferError::Store(status)
        | TransferError::Registry(RegistryError::Store { why: status, .. }) => {
            limits::is_exceeded(status)
        }
        _ => false,
    }
}
