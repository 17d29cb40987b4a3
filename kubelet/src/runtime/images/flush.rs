//! Writes image data to disk before containerd records it. containerd syncs its records, but
//! neither unpacked layers nor the names of blobs, so a power cut would leave a complete record of
//! empty files.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use skiff_kit::edge;
use tonic::Status;

/// Between two flushes while a layer is unpacked, so that little is left for the last one.
const PAUSE: Duration = Duration::from_millis(500);

/// Flushes the file system of one of containerd's directories. If the directory is unknown, or in
/// another mount namespace, it flushes all file systems.
pub(super) async fn flush(dir: Option<PathBuf>) -> Result<(), Status> {
    let flush = move || match dir.map(|dir| skiff_host::disk::sync(&dir)) {
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => Err(error),
        Some(Ok(())) => Ok(()),
        Some(Err(_)) | None => {
            nix::unistd::sync();
            Ok(())
        }
    };
    let flushed = edge::blocking("containerd", "images".to_owned(), flush).await.flatten();
    flushed.map_err(|error| Status::internal(format!("write the image to disk: {error}")))
}

/// Runs `work`, which writes to `dir`, and flushes periodically if `has_written` returns true.
pub(super) async fn during<T>(
    dir: Option<PathBuf>,
    has_written: impl Fn() -> bool,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    // The kernel reports a write error only once, so none of them may be dropped.
    let done = tokio_util::sync::CancellationToken::new();
    let flushing = async {
        while tokio::time::timeout(PAUSE, done.cancelled()).await.is_err() {
            if has_written() && dir.as_ref().is_some_and(|dir| dir.exists()) {
                flush(dir.clone()).await?;
            }
        }
        Ok(())
    };
    let work = async { work.await.inspect(|_| done.cancel()) };
    tokio::try_join!(work, flushing).map(|(result, ())| result)
}
