//! Downloads a blob into containerd's content store, and resumes interrupted transfers.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Instant;

use http::{Method, Response, StatusCode, header};
use hyper::body::{Body, Incoming};
use skiff_layer::blob::Check;
use skiff_registry::client::{Failures, Registry, RegistryError};
use skiff_registry::endpoint::{Client, Fetch};
use skiff_registry::error::HttpError;
use skiff_registry::manifest::Descriptor;
use skiff_registry::retry;
use tonic::{Code, Status};

use super::cache::{Blobs, Presence};
use super::content::Writer;
use super::limits;
use super::workspace::Feed;
use crate::host::keyed_mutex::KeyedMutex;
use crate::runtime::connection::{Connection, Lease};

/// Less than this is no progress, so a trickle of bytes cannot keep a pull alive.
const MIN_PROGRESS_BYTES: u64 = 16 << 10;
const MAX_ATTEMPTS_WITHOUT_PROGRESS: u32 = 3;
const SPACE_CHECK_INTERVAL_BYTES: u64 = 8 << 20;

/// Receives the number of bytes that are stored so far.
type Report<'a> = &'a (dyn Fn(u64) + Sync);

pub(super) struct Downloader<'a> {
    pub connection: &'a Connection,
    pub lease: &'a Lease,
    /// By registry and digest, so that images with a common layer download it once. Any registry can
    /// name any digest, so a download never waits for another registry.
    pub locks: &'a KeyedMutex,
    pub content_dir: Option<PathBuf>,
    pub registry: &'a Registry<'a>,
    /// The endpoints before this one did not have the manifest.
    pub first_endpoint: usize,
    pub cache: Option<Blobs>,
    /// This image was pulled from these endpoints before, so they have served its blobs.
    pub is_last_known: bool,
}

impl Downloader<'_> {
    pub async fn download(
        &self,
        blob: &Descriptor,
        report: Report<'_>,
        feed: &mut Feed,
    ) -> Result<(), RegistryError> {
        let _only = self.locks.lock(&format!("{} {}", self.registry.domain(), blob.digest)).await;
        let Some(cache) = &self.cache else { return self.fetch(blob, report, feed).await };
        let _first = cache.lock(blob).await;
        let check = if feed.is_read() { Check::Full } else { Check::Quick };
        let Presence { on_node, in_cache } = cache.locate(&blob.digest, check).await;
        let may_restore =
            in_cache && !on_node && (self.is_last_known || self.is_served(blob).await);
        if may_restore {
            cache.restore(&blob.digest).await;
        }
        self.fetch(blob, report, feed).await?;
        if may_restore {
            // containerd may have collected the file before it recorded it.
            cache.restore(&blob.digest).await;
        }
        // The node may have the blob from a pull with other credentials.
        if !in_cache
            && (!on_node || self.is_served(blob).await)
            && self.registry.may_cache_content()
        {
            cache.save(&blob.digest).await;
        }
        Ok(())
    }

    async fn is_served(&self, blob: &Descriptor) -> bool {
        let path = &format!("blobs/{}", blob.digest);
        let fetch = Fetch { method: Method::HEAD, path, accept: "*/*", offset: 0, max_attempts: 1 };
        self.registry.clients[self.first_endpoint].fetch(&fetch).await.is_ok()
    }

    /// Sends no request if containerd has the blob.
    async fn fetch(
        &self,
        blob: &Descriptor,
        report: Report<'_>,
        feed: &mut Feed,
    ) -> Result<(), RegistryError> {
        let mut failures = Failures::default();
        for client in &self.registry.clients[self.first_endpoint..] {
            match self.download_from(client, blob, report, feed).await {
                Ok(()) => {
                    failures.log(self.registry.reference);
                    report(blob.size.unsigned_abs());
                    return Ok(());
                }
                Err(error @ RegistryError::Store { .. }) => return Err(error),
                Err(error) => failures.add(client, error),
            }
        }
        Err(RegistryError::Copy { digest: blob.digest.clone(), why: failures })
    }

    async fn download_from(
        &self,
        client: &Client<'_>,
        blob: &Descriptor,
        report: Report<'_>,
        feed: &mut Feed,
    ) -> Result<(), RegistryError> {
        // This also adds a blob that is already stored to the lease.
        let domain = self.registry.domain();
        let writer =
            Writer::resume(self.connection, self.lease, domain, &blob.digest, blob.size).await;
        let mut writer = writer.map_err(|status| store_error(blob, status))?;
        let error = match self.copy(client, blob, &mut writer, report, feed).await {
            Err(error) => error,
            Ok(()) => match writer.commit(self.connection, HashMap::new()).await {
                Ok(_) => return Ok(()),
                Err(status) if status.code() == Code::FailedPrecondition => {
                    RegistryError::Corrupt(status)
                }
                Err(status) => store_error(blob, status),
            },
        };
        match error {
            RegistryError::Http(_) | RegistryError::Denied(_) | RegistryError::NotFound(_) => {
                writer.suspend().await;
            }
            _ => writer.discard(self.connection).await,
        }
        Err(error)
    }

    /// Requests the rest of the blob for as long as that makes progress.
    async fn copy(
        &self,
        client: &Client<'_>,
        blob: &Descriptor,
        writer: &mut Writer,
        report: Report<'_>,
        feed: &mut Feed,
    ) -> Result<(), RegistryError> {
        let mut without_progress = 0;
        while !writer.present() && writer.offset() < blob.size.unsigned_abs() {
            let before = writer.offset();
            let Err(error) = self.copy_once(client, blob, writer, report, feed).await else {
                break;
            };
            let progressed = writer.offset() - before >= MIN_PROGRESS_BYTES;
            without_progress = if progressed { 0 } else { without_progress + 1 };
            match error {
                RegistryError::Http(HttpError::Body { .. })
                    if without_progress < MAX_ATTEMPTS_WITHOUT_PROGRESS => {}
                RegistryError::Http(HttpError::Stalled { .. }) if progressed => {}
                _ => return Err(error),
            }
            tracing::debug!(%error, offset = writer.offset(), "resuming a download");
            tokio::time::sleep(retry::FIRST_DELAY * without_progress).await;
        }
        Ok(())
    }

    async fn copy_once(
        &self,
        client: &Client<'_>,
        blob: &Descriptor,
        writer: &mut Writer,
        report: Report<'_>,
        feed: &mut Feed,
    ) -> Result<(), RegistryError> {
        let size = blob.size.unsigned_abs();
        let check_space = |offset: u64| {
            limits::check_fits(self.content_dir.as_deref(), size - offset)
                .map_err(|status| store_error(blob, status))
        };
        let offset = writer.offset();
        check_space(offset)?;
        let path = format!("blobs/{}", blob.digest);
        let max_attempts = retry::MAX_ATTEMPTS;
        let fetch = Fetch { method: Method::GET, path: &path, accept: "*/*", offset, max_attempts };
        let response = client.fetch(&fetch).await.map_err(|error| self.registry.explain(error))?;
        let mut position = start_of(&response, offset, size)?;
        let (url, mut body) = (client.endpoint.url(&path), response.into_body());

        let stall_timeout = self.registry.options.stall_timeout;
        let (mut time_left, mut progress_at, mut checked_at) = (stall_timeout, position, offset);
        while position < size {
            // Only the wait for the registry counts, not the wait for the disk.
            let started = Instant::now();
            let chunk = client.next_chunk(&url, &mut body, time_left).await?;
            time_left = time_left.saturating_sub(started.elapsed());
            // A registry that ignores the range repeats what is already stored.
            let repeated = usize::try_from(writer.offset() - position).unwrap_or(usize::MAX);
            position += chunk.len() as u64;
            if position > size {
                return Err(RegistryError::OtherSize { sent: position, declared: size });
            }
            let new = chunk.slice(repeated.min(chunk.len())..);
            feed.push(writer.offset(), new.clone()).await;
            writer.write(&new).await.map_err(|status| store_error(blob, status))?;
            if writer.present() {
                break;
            }
            report(writer.offset());
            if position - progress_at >= MIN_PROGRESS_BYTES {
                (time_left, progress_at) = (stall_timeout, position);
            }
            if writer.offset() - checked_at >= SPACE_CHECK_INTERVAL_BYTES {
                checked_at = writer.offset();
                check_space(checked_at)?;
            }
        }
        Ok(())
    }
}

fn store_error(blob: &Descriptor, why: Status) -> RegistryError {
    RegistryError::Store { digest: blob.digest.clone(), why }
}

/// The position in the blob at which the response starts. It is never after `offset`.
fn start_of(response: &Response<Incoming>, offset: u64, size: u64) -> Result<u64, RegistryError> {
    if response.status() == StatusCode::PARTIAL_CONTENT {
        let range = response.headers().get(header::CONTENT_RANGE);
        let start = range.and_then(|range| {
            range.to_str().ok()?.strip_prefix("bytes ")?.split_once('-')?.0.parse::<u64>().ok()
        });
        return start.filter(|start| *start <= offset).ok_or(RegistryError::OtherRange);
    }
    match response.body().size_hint().exact() {
        Some(sent) if sent != size => Err(RegistryError::OtherSize { sent, declared: size }),
        _ => Ok(0),
    }
}
