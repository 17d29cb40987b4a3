//! Blocking calls to the API server, and through `nodes/NAME/volumes` to kubelets (`kubelet/src/server/volumes.rs`).

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use serde::Deserialize;
use serde_json::Value;
use skiff_archive::Sink;
use skiff_client::grpc::{GrpcApi, Said, Server};
use skiff_client::rest::{Answer, Rest};
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::json::Model;
use skiff_proto::model::Pod;
use skiff_proto::{Resource, Status, resource};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::BackupError;
use super::plan::Volume;

const DEFAULT_API_PORT: u16 = 6443;
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Erasing a large volume takes long, and so may the grace period of a pod.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The error of a kubelet of release 7d97b04 for a query that it does not know.
const UNKNOWN_PARAMETER: &str = "expected one of the parameters read,";
/// The error of later releases.
const UNSUPPORTED_MOVE: &str = "does not support the parameter move-";
const UNSUPPORTED_SCAN: &str = "does not support the parameter scan";
/// The line with which a kubelet rejects a second hold of a pod.
const POD_IS_BUSY: &str = "another backup is using the pod: try again when it has finished";
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 8;
const MAX_HOLD_WARNINGS: usize = 8;
const MAX_LINE_BYTES: usize = 64 << 10;

pub struct Cluster {
    pub(super) api: Arc<dyn Api>,
    rest: Rest,
    runtime: Handle,
    interrupt: CancellationToken,
    /// See [`Self::for_at_most`].
    _timer: Option<AbortOnDropHandle<()>>,
}

/// A pod whose pre-hook has run, and which is frozen if it asked for that. Dropping this resumes it.
pub struct Hold {
    pod: String,
    id: String,
    lines: Lines,
    warnings: Vec<String>,
}

/// A node's response that consists of lines.
pub struct Lines {
    node: String,
    response: Answer,
    received: Vec<u8>,
}

impl Cluster {
    /// Connects as the administrator of the server with this data directory. A kubeconfig may be another cluster's.
    pub fn connect(data_dir: &Path, interrupt: CancellationToken) -> Result<Self, BackupError> {
        let failed = |why: String| BackupError::Connect(data_dir.to_owned(), why);
        let read = |file: &str| {
            let text = std::fs::read_to_string(data_dir.join(file));
            text.map_err(|error| failed(format!("read {file}: {error}")))
        };
        let record = serde_json::from_str::<Value>(&read("cluster.json").unwrap_or_default());
        let address = record.and_then(|record| SocketAddr::deserialize(&record["address"])).ok();
        let port = address.map_or(DEFAULT_API_PORT, |address| address.port());
        let mut server = Server {
            url: format!("https://{}", SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)),
            ca_pem: read("tls/cluster-ca.crt")?,
            cert_pem: read("tls/admin.crt")?,
            key_pem: read("tls/admin.key")?,
            tls_name: "kubernetes".to_owned(),
        };
        let runtime = Handle::current();
        let mut api = runtime.block_on(GrpcApi::connect(&server));
        // With `--bind-address`, the server does not listen on loopback.
        if let (Err(_), Some(address)) = (&api, address) {
            server.url = format!("https://{address}");
            api = runtime.block_on(GrpcApi::connect(&server));
        }
        let api = api.map_err(|error| failed(error.to_string()))?;
        let rest =
            Rest::new(&server, &Said::default()).map_err(|error| failed(error.to_string()))?;
        Ok(Self::new(api, rest, interrupt))
    }

    pub fn new(api: Arc<dyn Api>, rest: Rest, interrupt: CancellationToken) -> Self {
        Self { api, rest, runtime: Handle::current(), interrupt, _timer: None }
    }

    /// The same cluster, whose calls are also interrupted once `limit` has passed.
    pub(super) fn for_at_most(&self, limit: Duration) -> Self {
        let interrupt = self.interrupt.child_token();
        let token = interrupt.clone();
        let timer = self.runtime.spawn(async move {
            tokio::time::sleep(limit).await;
            token.cancel();
        });
        Self {
            api: self.api.clone(),
            rest: self.rest.clone(),
            runtime: self.runtime.clone(),
            interrupt,
            _timer: Some(AbortOnDropHandle::new(timer)),
        }
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.interrupt.is_cancelled()
    }

    pub(super) fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T, BackupError> {
        self.runtime
            .block_on(self.interrupt.run_until_cancelled(work))
            .ok_or(BackupError::Interrupted)
    }

    /// Also after an interrupt, to undo something.
    pub(super) fn finish<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub(super) fn list<T: Model>(
        &self,
        resource: &Resource,
        namespace: &str,
    ) -> Result<Vec<T>, BackupError> {
        let list =
            self.wait(self.api.list(&Target::all(resource, namespace), &ListOptions::default()))??;
        list.items.iter().map(|item| Ok(item.parse().map_err(io::Error::from)?)).collect()
    }

    pub(super) fn get<T: Model>(&self, target: &Target) -> Result<Option<T>, BackupError> {
        match self.wait(self.api.get(target))? {
            Err(status) if status.is_not_found() => Ok(None),
            object => Ok(Some(object?.parse().map_err(io::Error::from)?)),
        }
    }

    pub(super) fn nodes(&self) -> Result<Vec<String>, BackupError> {
        let nodes = self.list::<skiff_proto::model::PartialObjectMetadata>(&resource::NODES, "")?;
        Ok(nodes.into_iter().map(|node| node.metadata.name).collect())
    }

    fn post(&self, node: &str, query: &str) -> Result<Answer, BackupError> {
        self.post_with(node, query, Bytes::new())
    }

    fn post_with(&self, node: &str, query: &str, body: Bytes) -> Result<Answer, BackupError> {
        let kind = if body.is_empty() { "" } else { "application/octet-stream" };
        let send =
            async { self.rest.send("POST", &path(node, query), kind, body).await?.checked().await };
        self.wait(unless_stalled(send))?.map_err(on_node(node))
    }

    /// Sends a request, and returns the text of its response.
    pub(super) async fn call(
        &self,
        node: &str,
        query: &str,
        timeout: Duration,
    ) -> Result<Bytes, BackupError> {
        let path = path(node, query);
        let response =
            tokio::time::timeout(timeout, self.rest.ask("POST", &path, "", Bytes::new())).await;
        let timed_out = |_| Status::unavailable(format!("no response within {timeout:?}"));
        response.map_err(timed_out).flatten().map_err(|status| match status.to_string() {
            text if text.contains(UNKNOWN_PARAMETER) || text.contains(UNSUPPORTED_MOVE) => {
                let lacks =
                    if query.starts_with("move-") { "cannot move volumes" } else { "has no trash" };
                BackupError::Node(node.to_owned(), format!("its release {lacks}: upgrade it"))
            }
            _ => on_node(node)(status),
        })
    }

    /// Sends a request that changes something. It ignores an interrupt, which would hide the outcome.
    pub(super) fn request(&self, node: &str, query: &str) -> Result<String, BackupError> {
        let response = self.finish(self.call(node, query, CHANGE_TIMEOUT))?;
        Ok(printable(&String::from_utf8_lossy(&response)))
    }

    pub(super) fn lines(&self, node: &str, query: &str) -> Result<Lines, BackupError> {
        Ok(Lines { node: node.to_owned(), response: self.post(node, query)?, received: Vec::new() })
    }

    /// Sends a request periodically until the result is dropped, and ignores its errors.
    pub(super) fn repeat(&self, node: &str, query: &str) -> AbortOnDropHandle<()> {
        let (rest, path) = (self.rest.clone(), path(node, query));
        AbortOnDropHandle::new(self.runtime.spawn(async move {
            loop {
                tokio::time::sleep(REPEAT_INTERVAL).await;
                let request = rest.ask("POST", &path, "", Bytes::new());
                let _ = tokio::time::timeout(REPEAT_INTERVAL, request).await;
            }
        }))
    }

    /// The archive of a volume or of its reflinked copy, without the contents of the files that have these
    /// `versions`. `None` if the node's release lacks this request.
    pub(super) fn scan(
        &self,
        volume: &Volume,
        copy_id: Option<&str>,
        versions: Bytes,
    ) -> Result<Option<Download<'_>>, BackupError> {
        let copy = copy_id.map(|id| format!("/{id}")).unwrap_or_default();
        match self.post_with(
            volume.node(),
            &format!("scan={}{copy}", volume.volume.metadata.name),
            versions,
        ) {
            Err(BackupError::Node(_, text))
                if text.contains(UNKNOWN_PARAMETER) || text.contains(UNSUPPORTED_SCAN) =>
            {
                Ok(None)
            }
            response => {
                Ok(Some(Download { cluster: self, response: response?, chunk: Bytes::new() }))
            }
        }
    }

    /// Has the node make a copy that lasts until the result is dropped. `None` if it cannot, for whatever reason.
    pub(super) fn reflink(&self, volume: &Volume, id: &str) -> Option<Lines> {
        let mut lines = self
            .lines(volume.node(), &format!("reflink={}/{id}", volume.volume.metadata.name))
            .ok()?;
        (self.wait(lines.next()).ok()?.ok()? == "copied").then_some(lines)
    }

    pub(super) fn download(&self, node: &str, query: &str) -> Result<Download<'_>, BackupError> {
        Ok(Download { cluster: self, response: self.post(node, query)?, chunk: Bytes::new() })
    }

    /// Replaces the data of a volume. The node changes nothing unless `produce` succeeds. Returns lines for the user.
    pub(super) fn write(
        &self,
        (node, volume): (&str, &str),
        produce: impl FnOnce(&mut dyn Sink) -> Result<(), skiff_archive::Error>,
    ) -> Result<Vec<String>, BackupError> {
        let (mut input, mut output) = io::pipe()?;
        let (encoded, response) = std::thread::scope(|scope| {
            let upload =
                scope.spawn(move || self.send(node, &format!("write={volume}"), &mut input));
            let encoded = skiff_archive::encode(&mut output, produce);
            drop(output);
            (encoded, upload.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        match encoded {
            // The node has stopped reading, and its response says why.
            Ok(()) | Err(skiff_archive::Error::Output(_)) => {
                Ok(response?.lines().map(printable).collect())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the text of the response.
    pub(super) fn upload(
        &self,
        node: &str,
        query: &str,
        archive: &mut dyn Read,
    ) -> Result<String, BackupError> {
        Ok(printable(&self.send(node, query, archive)?))
    }

    fn send(&self, node: &str, query: &str, archive: &mut dyn Read) -> Result<String, BackupError> {
        let (sender, mut chunks) = mpsc::channel(QUEUED_CHUNKS);
        let body = futures_util::stream::poll_fn(move |cx| chunks.poll_recv(cx)).boxed();
        let (rest, path) = (self.rest.clone(), path(node, query));
        let upload = self.runtime.spawn(async move { rest.upload_stream(&path, None, body).await });
        while !upload.is_finished() {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            archive.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            if chunk.is_empty() || self.wait(sender.send(Ok(chunk.into())))?.is_err() {
                break;
            }
        }
        drop(sender);
        let response = self.finish(upload).map_err(io::Error::other)?.map_err(on_node(node))?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    pub(super) fn hold(&self, pod: &Pod, backup_id: &str) -> Result<Hold, BackupError> {
        let (meta, node) = (&pod.metadata, &pod.spec.node_name);
        let (pod, id) =
            (format!("{}/{}", meta.namespace, meta.name), format!("{backup_id}{}", meta.uid));
        let lines = self.lines(node, &format!("hold={pod}/{id}"))?;
        let mut hold = Hold { pod, id, lines, warnings: Vec::new() };
        self.wait(hold.expect("held"))?.map(|()| hold)
    }

    /// Fails if the pod was not held until now, or if its post-hook fails. Returns the hold's warnings.
    pub(super) fn release(&self, mut hold: Hold) -> Result<Vec<String>, BackupError> {
        self.post(&hold.lines.node, &format!("release={}", hold.id))?;
        self.wait(hold.expect("released"))?.map(|()| hold.warnings)
    }
}

fn path(node: &str, query: &str) -> String {
    format!("/api/v1/nodes/{node}/volumes?{query}")
}

fn on_node(node: &str) -> impl Fn(Status) -> BackupError {
    move |status| BackupError::Node(node.to_owned(), printable(&status.to_string()))
}

/// A node can send anything.
fn printable(text: &str) -> String {
    text.trim().replace(char::is_control, " ")
}

async fn unless_stalled<T>(work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let stalled = |_| Status::unavailable(format!("no data arrived for {STALL_TIMEOUT:?}"));
    tokio::time::timeout(STALL_TIMEOUT, work).await.map_err(stalled)?
}

impl Hold {
    /// Any other line is a warning or an error.
    async fn expect(&mut self, expected: &str) -> Result<(), BackupError> {
        loop {
            let line = self.lines.next().await?;
            match line.strip_prefix("warning: ").filter(|_| self.warnings.len() < MAX_HOLD_WARNINGS)
            {
                Some(warning) => self.warnings.push(format!("pod {}: {warning}", self.pod)),
                None if line == expected => return Ok(()),
                None if line == POD_IS_BUSY => return Err(BackupError::PodBusy(self.pod.clone())),
                None => return Err(BackupError::Pod(self.pod.clone(), line)),
            }
        }
    }
}

impl Lines {
    pub(super) async fn next(&mut self) -> Result<String, BackupError> {
        while !self.received.contains(&b'\n') && self.received.len() < MAX_LINE_BYTES {
            let closed = || Err(Status::unavailable("the connection was closed"));
            let chunk = self.response.chunk().await.unwrap_or_else(closed);
            self.received.extend(chunk.map_err(on_node(&self.node))?);
        }
        let length =
            self.received.split_inclusive(|byte| *byte == b'\n').next().map_or(0, <[u8]>::len);
        let line: Vec<u8> = self.received.drain(..length).collect();
        Ok(printable(&String::from_utf8_lossy(&line)))
    }
}

pub struct Download<'a> {
    cluster: &'a Cluster,
    response: Answer,
    chunk: Bytes,
}

impl Download<'_> {
    /// `None` if the volume has no directory yet.
    pub(super) fn unless_empty(self) -> Option<Self> {
        (self.response.code != 204).then_some(self)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = unless_stalled(async { self.response.chunk().await.transpose() });
            match self.cluster.wait(next).map_err(io::Error::other)?.map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
