//! The registry of one local cluster: an OCI distribution server on plain HTTP.

mod api;
mod error;
mod request;
mod storage;
#[cfg(test)]
mod tests;
mod upload;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use skiff_admin::image::format_bytes;
use skiff_cli::out::print;
use tokio::net::{TcpListener, TcpStream};

use self::api::Api;
use self::error::Error;
use self::storage::{Pruned, Storage};

const MAX_CONNECTIONS: usize = 128;
/// It also ends idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the content of `dir` until it is dropped. It starts no thread before the first request.
pub async fn serve(
    listener: std::net::TcpListener,
    dir: PathBuf,
    cache_dir: Option<PathBuf>,
) -> io::Result<()> {
    let storage = Storage::new(&dir, cache_dir.as_deref());
    storage.prepare()?;
    listener.set_nonblocking(true)?;
    let (api, listener) = (Arc::new(Api::new(storage)), TcpListener::from_std(listener)?);
    let handle = move |stream, _| serve_connection(stream, api.clone());
    match skiff_kit::accept::serve("registry", listener, MAX_CONNECTIONS, handle).await {}
}

async fn serve_connection(stream: TcpStream, api: Arc<Api>) {
    let _ = stream.set_nodelay(true);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service_fn(|request| api.respond(request)));
    // An error means that the client was too slow or has gone.
    let _ = connection.await;
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[derive(Debug, clap::Args)]
pub struct PruneArgs {
    /// Also delete all but this many of the most recently pushed tags of each repository
    #[arg(long, value_name = "COUNT")]
    keep_tags: Option<usize>,
}

/// Deletes the images that have no tag. The registry may be running.
pub fn prune(args: &PruneArgs, dir: &Path) -> anyhow::Result<()> {
    ensure!(dir.exists(), "the cluster has no registry");
    let pruned = Storage::new(dir, None).prune(args.keep_tags.unwrap_or(usize::MAX));
    let Pruned { tags, manifests, bytes } =
        pruned.with_context(|| format!("prune {}", dir.display()))?;
    print(format_args!(
        "deleted tags: {tags}, manifests: {manifests}, size: {}\n",
        format_bytes(bytes)
    ));
    Ok(())
}
