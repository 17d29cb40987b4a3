//! Keeps a pull from filling the disk. containerd limits neither a download nor what a layer expands to.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use containerd_client::services::v1 as api;
use containerd_client::types::Mount;
use nix::sys::statvfs::statvfs;
use skiff_host::reclaimable;
use tonic::{Code, Status};

use super::super::connection::Connection;

/// A pull leaves this much free, or 2% of a smaller file system.
const RESERVE_BYTES: u64 = 256 << 20;
const RESERVE_INODES: u64 = 10_000;
/// Real layers expand about threefold. gzip reaches 1000, and zstd much more.
const MAX_EXPANSION: u64 = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Unpacking may take this long, plus a second for every `MIN_UNPACK_RATE_BYTES` of the layer.
const UNPACK_BASE_TIMEOUT: Duration = Duration::from_secs(1800);
const MIN_UNPACK_RATE_BYTES: u64 = 100_000;

/// What a pull may still use on a file system.
struct Headroom {
    bytes: u64,
    has_inodes: bool,
}

impl Headroom {
    fn check(&self) -> Result<(), Status> {
        if self.bytes > 0 && self.has_inodes {
            return Ok(());
        }
        let lacking = if self.has_inodes { "disk space" } else { "inodes" };
        Err(Status::resource_exhausted(format!("not enough {lacking} to unpack a layer")))
    }
}

/// Fails if only the reserve is left.
pub(super) fn check_headroom(dir: &Path) -> Result<(), Status> {
    headroom(dir).map_or(Ok(()), |free| free.check())
}

/// `None` if skiff cannot see the directory, as when containerd runs in another mount namespace.
fn headroom(dir: &Path) -> Option<Headroom> {
    let stats = statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.fragment_size());
    let reserve = RESERVE_BYTES.min(bytes(stats.blocks()) / 50);
    (stats.blocks() > 0).then(|| Headroom {
        bytes: bytes(stats.blocks_available()).saturating_sub(reserve),
        // Some file systems have no inode limit, and report zeros.
        has_inodes: stats.files_available() >= RESERVE_INODES.min(stats.files() / 50),
    })
}

/// The directory of containerd's content store.
pub(super) async fn content_dir(connection: &Connection) -> Option<PathBuf> {
    let filters = vec!["type==io.containerd.content.v1".to_owned()];
    let request = connection.request(api::PluginsRequest { filters });
    let plugins = connection.introspection().plugins(request).await.ok()?.into_inner().plugins;
    plugins.iter().find_map(|plugin| plugin.exports.get("root").map(PathBuf::from))
}

/// Fails if a download of this size does not fit. The trash counts as free space, because it shrinks
/// as the download fills the disk.
pub(super) fn check_fits(dir: Option<&Path>, needed_bytes: u64) -> Result<(), Status> {
    let Some(dir) = dir else { return Ok(()) };
    let Some(free) = headroom(dir) else { return Ok(()) };
    let available_bytes = usable_bytes(free.bytes, reclaimable::bytes(dir));
    if needed_bytes <= available_bytes {
        return Ok(());
    }
    Err(Status::resource_exhausted(format!(
        "not enough disk space in {}: {needed_bytes} bytes are needed and {available_bytes} are available",
        dir.display(),
    )))
}

/// A download that has reached the reserve stops, even if the trash has yet to shrink.
fn usable_bytes(free_bytes: u64, trash_bytes: u64) -> u64 {
    if free_bytes == 0 { 0 } else { free_bytes.saturating_add(trash_bytes) }
}

/// True for the errors of this module, and for a full disk.
pub(super) fn is_exceeded(status: &Status) -> bool {
    /// containerd reports ENOSPC only as text.
    const DISK_FULL: &str = "no space left on device";
    status.code() == Code::ResourceExhausted || status.message().contains(DISK_FULL)
}

/// Where a snapshot's new files are written.
pub(super) fn writable_dir(mounts: &[Mount]) -> Option<PathBuf> {
    let mount = mounts.first()?;
    let upper = mount.options.iter().find_map(|option| option.strip_prefix("upperdir="));
    upper.or((mount.r#type == "bind").then_some(mount.source.as_str())).map(PathBuf::from)
}

/// An image's allowance, shared by the layers that are unpacked in parallel.
pub(super) struct Allowance {
    total_bytes: u64,
    used_bytes: AtomicU64,
}

impl Allowance {
    pub fn new(total_bytes: u64) -> Self {
        Self { total_bytes, used_bytes: AtomicU64::new(0) }
    }

    /// Records that a layer has grown to `bytes`. `charged_bytes` counts that layer's part.
    pub fn charge(
        &self,
        compressed_bytes: u64,
        bytes: u64,
        charged_bytes: &AtomicU64,
    ) -> Result<(), Status> {
        let own = UnpackLimit::new(compressed_bytes, 0).allowance_used_bytes(bytes);
        let more = own.saturating_sub(charged_bytes.fetch_max(own, Ordering::Relaxed));
        let others =
            (self.used_bytes.fetch_add(more, Ordering::Relaxed) + more).saturating_sub(own);
        UnpackLimit::new(compressed_bytes, self.total_bytes.saturating_sub(others)).check(bytes)
    }
}

/// The limits for unpacking one layer.
#[derive(Clone, Copy)]
pub(super) struct UnpackLimit {
    compressed_bytes: u64,
    max_bytes: u64,
}

impl UnpackLimit {
    /// The layer may expand to `allowance_bytes`, whatever its compressed size.
    pub fn new(compressed_bytes: u64, allowance_bytes: u64) -> Self {
        let max_bytes = compressed_bytes.saturating_mul(MAX_EXPANSION).max(allowance_bytes);
        Self { compressed_bytes, max_bytes }
    }

    /// How much of the image's allowance the layer has used.
    pub fn allowance_used_bytes(self, unpacked_bytes: u64) -> u64 {
        let within_ratio = unpacked_bytes <= self.compressed_bytes.saturating_mul(MAX_EXPANSION);
        if within_ratio { 0 } else { unpacked_bytes }
    }

    pub fn check(self, unpacked_bytes: u64) -> Result<(), Status> {
        if unpacked_bytes <= self.max_bytes {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "a layer of {} bytes expands to more than {} bytes and may be a decompression bomb; if you trust the image, load it with `skiff image import`",
            self.compressed_bytes, self.max_bytes
        )))
    }

    /// Returns when the layer that is being unpacked into `dir` exceeds a limit.
    pub async fn watch<F>(self, dir: Option<PathBuf>, usage_bytes: impl Fn() -> F) -> Status
    where
        F: Future<Output = Option<u64>>,
    {
        let extra = Duration::from_secs(self.compressed_bytes / MIN_UNPACK_RATE_BYTES);
        let timeout = UNPACK_BASE_TIMEOUT + extra;
        let exceeded = tokio::time::timeout(timeout, self.watch_disk(dir, usage_bytes)).await;
        exceeded.unwrap_or_else(|_| {
            Status::resource_exhausted(format!("a layer was not unpacked within {timeout:?}"))
        })
    }

    async fn watch_disk<F>(self, dir: Option<PathBuf>, usage_bytes: impl Fn() -> F) -> Status
    where
        F: Future<Output = Option<u64>>,
    {
        let measure = || dir.as_deref().and_then(headroom);
        // An upper bound for the layer's size: other programs write to the disk too.
        let mut estimate_bytes = 0;
        let mut previous = measure();
        while let Some(before) = previous {
            tokio::time::sleep(CHECK_INTERVAL).await;
            previous = measure();
            let Some(now) = &previous else { break };
            if let Err(exceeded) = now.check() {
                return exceeded;
            }
            estimate_bytes += before.bytes.saturating_sub(now.bytes);
            // The exact size takes a walk over all files, so it only confirms the estimate.
            if estimate_bytes > self.max_bytes
                && let Some(exact_bytes) = usage_bytes().await
            {
                estimate_bytes = exact_bytes;
                if let Err(exceeded) = self.check(exact_bytes) {
                    return exceeded;
                }
            }
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_layers_share_the_allowance() {
        let (allowance, [first, second, third]) =
            (Allowance::new(1000), [0; 3].map(AtomicU64::new));
        for bytes in [300, 600, 500] {
            allowance.charge(1, bytes, &first).expect("within the allowance");
        }
        allowance.charge(50, 5000, &second).expect("within the ratio");
        allowance.charge(1, 400, &third).expect("the rest of the allowance");
        allowance.charge(1, 401, &third).expect_err("beyond the allowance");
    }

    #[test]
    fn a_download_may_count_on_the_trash_but_not_on_the_reserve() {
        assert_eq!(usable_bytes(10, 20), 30);
        assert_eq!(usable_bytes(0, 20), 0);
        check_fits(Some(Path::new("/")), u64::MAX).expect_err("no disk is that large");
    }
}
