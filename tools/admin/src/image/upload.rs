//! `skiff image import` for other nodes: uploads archives to `nodes/NAME/images`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use serde::Deserialize;
use skiff_cli::Global;
use skiff_cli::connect::{self, explain};
use skiff_cli::kubeconfig::credentials::Caller;
use skiff_cli::out::{print, tell};
use skiff_proto::phrases::released::is_missing_stored_blob;
use skiff_registry::archive::TarStream;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use super::layers::{self, Layer, Part};
use super::remote::{self, NodeArgs, escape};
use super::{STDIN, engine, mebibytes, warn_if_latest};

const PARALLEL_UPLOADS: usize = 4;
const CHUNK_BYTES: usize = 256 << 10;
const TERMINAL_REFRESH: Duration = Duration::from_millis(200);
/// Between progress lines if standard error is not a terminal.
const LOG_REFRESH: Duration = Duration::from_secs(5);
const CLEAR_LINE: &str = "\r\x1b[K";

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
    let stdin = paths.contains(&STDIN.into()).then(save_stdin).transpose()?;
    let path_of = |file: &File| PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let (mut files, mut saved) = (Vec::new(), Vec::new());
    for name in paths {
        let (name, path) = match (&stdin, engine::image_name(name)) {
            (Some(copy), _) if name == Path::new(STDIN) => (Path::new("stdin"), path_of(copy)),
            (_, Some(image)) => {
                saved.push(engine::save(&image)?);
                (name.as_path(), path_of(&saved[saved.len() - 1]))
            }
            _ => (name.as_path(), name.clone()),
        };
        files.push((name, size_of_archive(&path)?, path));
    }
    let caller = &connect::who(global)?;
    let nodes = nodes.names(caller).await?;
    let mut failures = 0;
    for &(name, size_bytes, ref path) in &files {
        // The node reports what is wrong with an archive.
        let layers = layers::find(path).unwrap_or_default();
        let total_bytes = AtomicU64::new(size_bytes.saturating_mul(nodes.len() as u64));
        let upload = Upload { caller, name, path, size_bytes, layers, total_bytes, pin };
        failures += upload.run(&nodes).await;
    }
    Ok(i32::from(failures > 0))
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
    layers: Vec<Layer>,
    /// For all nodes, without the layers that they are known to have.
    total_bytes: AtomicU64,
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
        let (mut done, mut failures, mut names) = (0, 0, BTreeSet::<String>::new());
        loop {
            let result = tokio::select! {
                biased;
                _ = refresh.tick() => {
                    let sent_bytes = sent_bytes.load(Ordering::Relaxed);
                    let total_bytes = self.total_bytes.load(Ordering::Relaxed);
                    let line = progress(total_bytes, sent_bytes, done, nodes.len());
                    tell(format_args!("{clear}{}: {line}{end}", self.file_name()));
                    continue;
                }
                result = results.next() => result,
            };
            tell(format_args!("{clear}"));
            let Some((node, result)) = result else {
                let all_bytes = self.size_bytes.saturating_mul(nodes.len() as u64);
                let saved_bytes = all_bytes - self.total_bytes.load(Ordering::Relaxed);
                if saved_bytes > 0 {
                    let (name, size) = (self.file_name(), mebibytes(saved_bytes));
                    tell(format_args!("{name}: skipped {size} of layers that the nodes have\n"));
                }
                names.iter().for_each(|name| warn_if_latest(name));
                return failures;
            };
            done += 1;
            match result {
                Ok(images) => {
                    for ImportedImage { name } in images {
                        print(format_args!("imported {} on {node}\n", name.escape_debug()));
                        names.insert(name);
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
        let mut stored: Vec<_> = self.layers.iter().map(|layer| layer.digest.clone()).collect();
        if !stored.is_empty() {
            // A node of an earlier release gets all layers.
            let response = remote::call(self.caller, node, "findBlobs", &stored).await;
            stored = response.unwrap_or_default().blobs;
        }
        let parts = layers::plan(self.size_bytes, &self.layers, &stored);
        let saved_bytes = self.size_bytes - parts.iter().map(Part::size_bytes).sum::<u64>();
        self.total_bytes.fetch_sub(saved_bytes, Ordering::Relaxed);
        match self.send_parts(node, parts, sent.clone()).await {
            // The node has deleted a layer in the meantime.
            Err(error) if saved_bytes > 0 && is_missing_stored_blob(&error.to_string()) => {
                self.total_bytes.fetch_add(saved_bytes, Ordering::Relaxed);
                self.send_parts(node, vec![Part::File(0..self.size_bytes)], sent).await
            }
            result => result,
        }
    }

    async fn send_parts(
        &self,
        node: &str,
        parts: Vec<Part>,
        sent: Arc<AtomicU64>,
    ) -> anyhow::Result<Vec<ImportedImage>> {
        let size_bytes = parts.iter().map(Part::size_bytes).sum();
        let file = self.path.to_owned();
        let content = stream::iter(parts).then(move |part| read(file.clone(), part)).try_flatten();
        let count = move |chunk: &Bytes| _ = sent.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        let (node, file_name) = (escape(node), escape(&self.file_name()));
        let path = format!("/api/v1/nodes/{node}/images?fileName={file_name}&pin={}", self.pin);
        // A connection for each node, so that a slow node does not use up the others' window.
        let rest = self.caller.rest()?;
        let response = rest.upload(&path, size_bytes, content.inspect_ok(count).boxed()).await;
        let response: NodeImages = serde_json::from_slice(&response.map_err(explain)?)
            .context("decode the server's response")?;
        Ok(response.images)
    }
}

async fn read(path: PathBuf, part: Part) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
    let range = match part {
        Part::Bytes(bytes) => return Ok(stream::iter([Ok(bytes)]).boxed()),
        Part::File(range) => range,
    };
    let mut file = tokio::fs::File::open(path).await?;
    file.seek(SeekFrom::Start(range.start)).await?;
    Ok(ReaderStream::with_capacity(file.take(range.end - range.start), CHUNK_BYTES).boxed())
}

fn progress(total_bytes: u64, sent_bytes: u64, done: usize, nodes: usize) -> String {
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
        assert_eq!(progress(6 << 20, 3 << 20, 1, 3), "sent 3.0MiB of 6.0MiB, 1 of 3 nodes done");
        assert_eq!(progress(6 << 20, 6 << 20, 2, 3), "unpacking, 2 of 3 nodes done");
    }
}
