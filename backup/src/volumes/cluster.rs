//! Blocking calls to the API server, and through `nodes/NAME/volumes` to kubelets (`skiff_proto::node::volumes`).

use std::fmt::Display;
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use serde::Deserialize;
use serde_json::Value;
use skiff_archive::Sink;
use skiff_client::grpc::{GrpcApi, Said, Server};
use skiff_client::rest::{Answer, Rest};
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::json::Model;
use skiff_proto::model::Pod;
use skiff_proto::node::volumes::{Features, HoldReply, ReflinkReply, Request, Verb, api_path};
use skiff_proto::{Resource, Status, resource};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::BackupError;
use super::plan::Volume;
use super::upload::Upload;

const DEFAULT_API_PORT: u16 = 6443;
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Erasing a large volume takes long, and so may the grace period of a pod.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(3600);
const FEATURES_TIMEOUT: Duration = Duration::from_secs(30);
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const MAX_HOLD_WARNINGS: usize = 8;
const MAX_LINE_BYTES: usize = 64 << 10;

pub struct Cluster {
    pub(super) api: Arc<dyn Api>,
    pub(super) rest: Rest,
    /// The address and the credentials, if they are those of this host's server.
    pub(super) server: Option<Server>,
    pub(super) runtime: Handle,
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
        Ok(Self { server: Some(server), ..Self::new(api, rest, interrupt) })
    }

    pub fn new(api: Arc<dyn Api>, rest: Rest, interrupt: CancellationToken) -> Self {
        Self { api, rest, server: None, runtime: Handle::current(), interrupt, _timer: None }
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
            server: self.server.clone(),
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

    /// Those that can take any pod come first.
    pub(super) fn nodes(&self) -> Result<Vec<String>, BackupError> {
        let mut nodes = self.list::<skiff_proto::model::Node>(&resource::NODES, "")?;
        nodes.sort_by_key(|node| {
            (!node.is_ready(), node.spec.unschedulable, !node.spec.taints.is_empty())
        });
        Ok(nodes.into_iter().map(|node| node.metadata.name).collect())
    }

    /// The UID of `kube-system`, which unlike the cluster ID survives a restore.
    pub(super) fn uid(&self) -> Result<Option<String>, BackupError> {
        let system = Target::one(&resource::NAMESPACES, "", "kube-system");
        let system = self.get::<skiff_proto::model::PartialObjectMetadata>(&system)?;
        Ok(system.map(|namespace| namespace.metadata.uid))
    }

    fn post(&self, node: &str, query: &dyn Display) -> Result<Answer, BackupError> {
        self.try_post(node, query, Bytes::new())?.map_err(on_node(node))
    }

    /// The outer error is an interrupt.
    fn try_post(
        &self,
        node: &str,
        query: &dyn Display,
        body: Bytes,
    ) -> Result<Result<Answer, Status>, BackupError> {
        let kind = if body.is_empty() { "" } else { "application/octet-stream" };
        let path = api_path(node, query);
        let send = async { self.rest.send("POST", &path, kind, body).await?.checked().await };
        self.wait(unless_stalled(send))
    }

    /// Sends a request, and returns the text of its response.
    pub(super) async fn call(
        &self,
        node: &str,
        request: Request<'_>,
        timeout: Duration,
    ) -> Result<Bytes, BackupError> {
        let status = match self.exchange(node, request, timeout).await {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        let verb = request.verb();
        if self.is_unsupported(node, verb, &status).await {
            let lacks = match verb {
                Verb::Collect => "cannot undelete a directory",
                _ if verb.is_for_move() => "cannot move volumes",
                _ => "has no trash",
            };
            return Err(BackupError::Node(
                node.to_owned(),
                format!("its release {lacks}: upgrade it"),
            ));
        }
        Err(on_node(node)(status))
    }

    async fn exchange(
        &self,
        node: &str,
        request: Request<'_>,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let path = api_path(node, &request);
        let response =
            tokio::time::timeout(timeout, self.rest.ask("POST", &path, "", Bytes::new())).await;
        response.map_err(|_| Status::unavailable(format!("no response within {timeout:?}")))?
    }

    /// True if the node has rejected a request with `status` because its release lacks the verb.
    async fn is_unsupported(&self, node: &str, verb: Verb, status: &Status) -> bool {
        if status.code != 400 {
            return false;
        }
        let features = match self.exchange(node, Request::Features, FEATURES_TIMEOUT).await {
            Ok(json) => Features::from_json(&json).ok(),
            // A release rejects both requests with the same words.
            Err(error) => Features::of_release(&error.message)
                .or_else(|| Features::of_release(&status.message)),
        };
        features.is_some_and(|features| !features.has(verb))
    }

    /// Sends a request that changes something. It ignores an interrupt, which would hide the outcome.
    pub(super) fn request(&self, node: &str, request: Request<'_>) -> Result<String, BackupError> {
        let response = self.finish(self.call(node, request, CHANGE_TIMEOUT))?;
        Ok(printable(&String::from_utf8_lossy(&response)))
    }

    /// `query` is a `Request` or a `Relay`.
    pub(super) fn lines(&self, node: &str, query: &dyn Display) -> Result<Lines, BackupError> {
        Ok(Lines { node: node.to_owned(), response: self.post(node, query)?, received: Vec::new() })
    }

    /// Sends a request periodically until the result is dropped, and ignores its errors.
    pub(super) fn repeat(&self, node: &str, request: Request<'_>) -> AbortOnDropHandle<()> {
        let (rest, path) = (self.rest.clone(), api_path(node, &request));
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
        let node = volume.node();
        let request = Request::Scan { volume: &volume.volume.metadata.name, copy_id };
        match self.try_post(node, &request, versions)? {
            Ok(response) => Ok(Some(Download::new(self, node, response))),
            Err(status) if self.wait(self.is_unsupported(node, Verb::Scan, &status))? => Ok(None),
            Err(status) => Err(on_node(node)(status)),
        }
    }

    /// Has the node make a copy that lasts until the result is dropped. `None` if it cannot, for whatever reason.
    pub(super) fn reflink(&self, volume: &Volume, id: &str) -> Option<Lines> {
        let request = Request::Reflink { volume: &volume.volume.metadata.name, copy_id: id };
        let mut lines = self.lines(volume.node(), &request).ok()?;
        let reply = ReflinkReply::parse(&self.wait(lines.next()).ok()?.ok()?);
        (reply == ReflinkReply::Copied).then_some(lines)
    }

    pub(super) fn download(
        &self,
        node: &str,
        request: Request<'_>,
    ) -> Result<Download<'_>, BackupError> {
        Ok(Download::new(self, node, self.post(node, &request)?))
    }

    /// Replaces the data of a volume. The node changes nothing unless `produce` succeeds. Returns lines for the user.
    pub(super) fn write(
        &self,
        (node, volume): (&str, &str),
        produce: impl FnOnce(&mut dyn Sink) -> Result<(), skiff_archive::Error>,
    ) -> Result<Vec<String>, BackupError> {
        let mut upload = Upload::start(self, node, Request::Write { volume });
        let encoded = skiff_archive::encode(&mut upload, produce);
        let response = upload.finish();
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
        request: Request<'_>,
        archive: &mut dyn Read,
    ) -> Result<String, BackupError> {
        let mut upload = Upload::start(self, node, request);
        upload.copy_from(archive)?;
        Ok(printable(&upload.finish()?))
    }

    pub(super) fn hold(&self, pod: &Pod, backup_id: &str) -> Result<Hold, BackupError> {
        let (meta, node) = (&pod.metadata, &pod.spec.node_name);
        let (pod, id) =
            (format!("{}/{}", meta.namespace, meta.name), format!("{backup_id}{}", meta.uid));
        let lines = self
            .lines(node, &Request::Hold { namespace: &meta.namespace, pod: &meta.name, id: &id })?;
        let mut hold = Hold { pod, id, lines, warnings: Vec::new() };
        self.wait(hold.expect(HoldReply::Held))?.map(|()| hold)
    }

    /// Fails if the pod was not held until now, or if its post-hook fails. Returns the hold's warnings.
    pub(super) fn release(&self, mut hold: Hold) -> Result<Vec<String>, BackupError> {
        self.post(&hold.lines.node, &Request::Release { id: &hold.id })?;
        self.wait(hold.expect(HoldReply::Released))?.map(|()| hold.warnings)
    }
}

pub(super) fn on_node(node: &str) -> impl Fn(Status) -> BackupError {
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
    async fn expect(&mut self, expected: HoldReply) -> Result<(), BackupError> {
        loop {
            let line = self.lines.next().await?;
            match HoldReply::parse(&line) {
                HoldReply::Warning(warning) if self.warnings.len() < MAX_HOLD_WARNINGS => {
                    self.warnings.push(format!("pod {}: {warning}", self.pod));
                }
                HoldReply::Busy => return Err(BackupError::PodBusy(self.pod.clone())),
                reply if reply == expected => return Ok(()),
                _ => return Err(BackupError::Pod(self.pod.clone(), line)),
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
    node: String,
    response: Answer,
    chunk: Bytes,
}

impl<'a> Download<'a> {
    fn new(cluster: &'a Cluster, node: &str, response: Answer) -> Self {
        Self { cluster, node: node.to_owned(), response, chunk: Bytes::new() }
    }

    /// `None` if the volume has no directory yet.
    pub(super) fn unless_empty(self) -> Option<Self> {
        (self.response.code != 204).then_some(self)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = unless_stalled(async { self.response.chunk().await.transpose() });
            let chunk = self.cluster.wait(next).map_err(io::Error::other)?;
            match chunk.map_err(on_node(&self.node)).map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
