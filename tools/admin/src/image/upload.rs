//! `skiff image import` for other nodes: uploads archives to `nodes/NAME/images`.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use clap::Args;
use futures_util::stream::{self, BoxStream, StreamExt};
use serde::Deserialize;
use skiff_cli::Global;
use skiff_cli::connect::{self, explain};
use skiff_cli::kubeconfig::credentials::Caller;
use skiff_cli::out::{print, tell};
use skiff_client::{Api, ListOptions, RestApi, Target};
use skiff_kubelet::runtime::TarStream;
use skiff_proto::{Selector, resource};
use tokio::io::AsyncReadExt;

use super::{STDIN, mebibytes};

const PARALLEL_UPLOADS: usize = 4;
const CHUNK_BYTES: usize = 256 << 10;
const TERMINAL_REFRESH: Duration = Duration::from_millis(200);
/// Between progress lines if standard error is not a terminal.
const LOG_REFRESH: Duration = Duration::from_secs(5);
const CLEAR_LINE: &str = "\r\x1b[K";

#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct NodeArgs {
    /// Import on every node of the cluster
    #[arg(long)]
    all_nodes: bool,
    /// Import on this node of the cluster. Repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    node: Vec<String>,
    /// Import on the nodes that match this label selector, such as kubernetes.io/arch=arm64
    #[arg(short = 'l', long)]
    selector: Option<String>,
}

impl NodeArgs {
    /// False for an import on the local node.
    pub fn is_set(&self) -> bool {
        self.all_nodes || !self.node.is_empty() || self.selector.is_some()
    }

    async fn names(&self, caller: &Caller) -> anyhow::Result<Vec<String>> {
        let mut names = self.node.clone();
        if names.is_empty() {
            let selector = self.selector.as_deref().unwrap_or_default();
            let options = ListOptions { labels: Selector::parse(selector)?, ..Default::default() };
            let api = RestApi::on(caller.rest()?);
            let nodes = api.list(&Target::all(&resource::NODES, ""), &options).await;
            names.extend(nodes.map_err(explain)?.items.iter().map(|node| node.name().to_owned()));
            ensure!(!names.is_empty(), "no matching nodes found");
        }
        ensure!(!names.contains(&String::new()), "--node must not be empty");
        names.sort();
        names.dedup();
        Ok(names)
    }
}

#[derive(Deserialize)]
struct NodeImages {
    images: Vec<ImportedImage>,
}

#[derive(Deserialize)]
struct ImportedImage {
    name: String,
}

/// Imports every archive on every node, also after a failure. Returns the exit code.
pub async fn import(
    global: &Global,
    nodes: &NodeArgs,
    paths: &[PathBuf],
    pin: bool,
) -> anyhow::Result<i32> {
    let import = async {
        let stdin = paths.contains(&STDIN.into()).then(save_stdin).transpose()?;
        let files =
            paths.iter().map(|path| match stdin.as_ref().filter(|_| path == Path::new(STDIN)) {
                Some(copy) => {
                    (Path::new("stdin"), format!("/proc/self/fd/{}", copy.as_raw_fd()).into())
                }
                None => (path.as_path(), path.clone()),
            });
        let files: Vec<(&Path, PathBuf)> = files.collect();
        let sizes = files.iter().map(|(_, path)| size_of_archive(path));
        let sizes = sizes.collect::<anyhow::Result<Vec<_>>>()?;
        let caller = connect::who(global)?;
        let nodes = nodes.names(&caller).await?;
        let mut failures = 0;
        for ((name, path), size_bytes) in files.iter().zip(sizes) {
            failures += Upload { caller: &caller, name, path, size_bytes, pin }.run(&nodes).await;
        }
        Ok(i32::from(failures > 0))
    };
    let limit = global.request_timeout.and_then(|limit| limit.positive());
    match limit.filter(|limit| !limit.is_zero()) {
        Some(limit) => {
            tokio::time::timeout(limit, import).await.context("--request-timeout expired")?
        }
        None => import.await,
    }
}

/// Copies standard input to a file without a name, because it is read once for each node.
fn save_stdin() -> anyhow::Result<File> {
    const COPY: &str = "copy standard input to a temporary file; TMPDIR sets its directory";
    let mut copy = tempfile::tempfile().context(COPY)?;
    TarStream::open(CopiedStdin(&copy)).context("read standard input")?;
    io::copy(&mut io::stdin(), &mut copy).context(COPY)?;
    Ok(copy)
}

/// Reads standard input, and writes the same bytes to the file.
struct CopiedStdin<'a>(&'a File);

impl Read for CopiedStdin<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = io::stdin().read(buffer)?;
        self.0.write_all(&buffer[..count]).map(|()| count)
    }
}

fn size_of_archive(path: &Path) -> anyhow::Result<u64> {
    let metadata = std::fs::metadata(path).with_context(|| format!("open {}", path.display()))?;
    ensure!(
        metadata.is_file(),
        "{} is not a regular file: the archive is read once for each node",
        path.display()
    );
    Ok(metadata.len())
}

/// One archive on its way to the nodes.
struct Upload<'a> {
    caller: &'a Caller,
    name: &'a Path,
    path: &'a Path,
    size_bytes: u64,
    pin: bool,
}

impl Upload<'_> {
    /// Returns the number of nodes on which the import failed.
    async fn run(&self, nodes: &[String]) -> usize {
        let is_terminal = io::stderr().is_terminal();
        let (period, clear, end) = match is_terminal {
            true => (TERMINAL_REFRESH, CLEAR_LINE, ""),
            false => (LOG_REFRESH, "", "\n"),
        };
        let sent_bytes = Arc::new(AtomicU64::new(0));
        let uploads = nodes.iter().map(|node| {
            let sent_bytes = sent_bytes.clone();
            async move { (node, self.send(node, sent_bytes).await) }
        });
        let mut results = stream::iter(uploads).buffer_unordered(PARALLEL_UPLOADS);
        let mut refresh = tokio::time::interval(period);
        refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut done, mut failures) = (0, 0);
        loop {
            let result = tokio::select! {
                biased;
                _ = refresh.tick() => {
                    let sent_bytes = sent_bytes.load(Ordering::Relaxed);
                    let line = progress(self.size_bytes, sent_bytes, done, nodes.len());
                    tell(format_args!("{clear}{}: {line}{end}", self.file_name()));
                    continue;
                }
                result = results.next() => result,
            };
            tell(format_args!("{clear}"));
            let Some((node, result)) = result else { return failures };
            done += 1;
            match result {
                Ok(images) => {
                    for ImportedImage { name } in images {
                        print(format_args!("imported {} on {node}\n", name.escape_debug()));
                    }
                }
                Err(error) => {
                    failures += 1;
                    tell(format_args!("error: {} on {node}: {error:#}\n", self.file_name()));
                }
            }
        }
    }

    fn file_name(&self) -> String {
        self.name.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    async fn send(&self, node: &str, sent: Arc<AtomicU64>) -> anyhow::Result<Vec<ImportedImage>> {
        let file = tokio::fs::File::open(self.path).await.context("open the archive")?;
        let (node, file_name) = (escape(node), escape(&self.file_name()));
        let path = format!("/api/v1/nodes/{node}/images?fileName={file_name}&pin={}", self.pin);
        // A connection for each node, so that a slow node does not use up the others' window.
        let rest = self.caller.rest()?;
        let response = rest.upload(&path, self.size_bytes, chunks(file, sent)).await;
        let response: NodeImages = serde_json::from_slice(&response.map_err(explain)?)
            .context("decode the server's response")?;
        Ok(response.images)
    }
}

fn escape(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

fn chunks(file: tokio::fs::File, sent: Arc<AtomicU64>) -> BoxStream<'static, io::Result<Bytes>> {
    Box::pin(stream::try_unfold((file, sent), |(mut file, sent)| async move {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        sent.fetch_add(count as u64, Ordering::Relaxed);
        Ok::<_, io::Error>((count > 0).then(|| (chunk.freeze(), (file, sent))))
    }))
}

fn progress(size_bytes: u64, sent_bytes: u64, done: usize, nodes: usize) -> String {
    let total_bytes = size_bytes.saturating_mul(nodes as u64);
    let state = match sent_bytes >= total_bytes {
        true => "unpacking".to_owned(),
        false => format!("sent {} of {}", mebibytes(sent_bytes), mebibytes(total_bytes)),
    };
    format!("{state}, {done} of {nodes} nodes done")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_covers_all_nodes() {
        assert_eq!(progress(2 << 20, 3 << 20, 1, 3), "sent 3.0MiB of 6.0MiB, 1 of 3 nodes done");
        assert_eq!(progress(2 << 20, 6 << 20, 2, 3), "unpacking, 2 of 3 nodes done");
    }
}
