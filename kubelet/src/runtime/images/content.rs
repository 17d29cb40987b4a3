//! The content store: blobs named by their digest, written in pieces and verified by containerd.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use containerd_client::services::v1 as api;
use containerd_client::services::v1::WriteAction;
use data_encoding::HEXLOWER;
use futures_util::{Stream, StreamExt};
use prost_types::FieldMask;
use sha2::{Digest, Sha256};
use skiff_registry::manifest::{DOCUMENT_MAX_BYTES, sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::super::connection::{Connection, Lease, already_exists, ignore_not_found};
use super::super::record::nanos;

/// Below containerd's message limit of 16 MiB, and big enough that the calls do not count.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// Small writes are combined into messages of this size.
const MESSAGE_BYTES: usize = 256 << 10;
/// Messages that containerd has not acknowledged yet. Waiting for each would leave both sides idle.
const MESSAGES_IN_FLIGHT: usize = 8;
/// A lease that a killed skiff leaves behind ends by itself.
pub(super) const LEASE_LIFE: Duration = Duration::from_secs(3600);

/// Makes the names of ingests and leases unique in this process; the time does it between processes.
static NUMBER: AtomicU64 = AtomicU64::new(0);

pub(super) fn unique(prefix: &str) -> String {
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    format!("skiff-{prefix}-{}-{number}", nanos(SystemTime::now()))
}

pub(super) async fn create_lease(connection: &Connection) -> Result<Lease, Status> {
    create_named_lease(connection, unique("lease")).await
}

pub(super) async fn create_named_lease(
    connection: &Connection,
    id: String,
) -> Result<Lease, Status> {
    let lease = Lease::new(&id).ok_or_else(|| Status::internal("invalid lease name"))?;
    let until = prost_types::Timestamp::from(SystemTime::now() + LEASE_LIFE).to_string();
    let labels = HashMap::from([("containerd.io/gc.expire".to_owned(), until)]);
    connection.leases().create(connection.request(api::CreateRequest { id, labels })).await?;
    Ok(lease)
}

pub(super) async fn delete_lease(connection: &Connection, lease: &Lease) {
    let request = api::DeleteRequest { id: lease.id().to_owned(), sync: false };
    if let Err(status) = connection.leases().delete(connection.request(request)).await {
        tracing::debug!(
            lease = lease.id(),
            why = status.message(),
            "failed to delete the containerd lease; it expires in an hour"
        );
    }
}

/// A whole document.
pub(super) async fn read(connection: &Connection, digest: &str) -> Result<Vec<u8>, Status> {
    let size = DOCUMENT_MAX_BYTES + 1;
    let request = api::ReadContentRequest { digest: digest.to_owned(), offset: 0, size };
    let mut stream = connection.content().read(connection.request(request)).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(piece) = stream.message().await? {
        bytes.extend_from_slice(&piece.data);
    }
    if bytes.len() as i64 > DOCUMENT_MAX_BYTES {
        return Err(Status::data_loss(format!(
            "{digest} exceeds {DOCUMENT_MAX_BYTES} bytes, the limit for image metadata"
        )));
    }
    Ok(bytes)
}

/// The size and the first bytes of a blob whose file exists.
pub(super) async fn size_and_start(
    connection: &Connection,
    digest: &str,
) -> Result<(i64, Vec<u8>), Status> {
    let request = connection.request(api::InfoRequest { digest: digest.to_owned() });
    let info = connection.content().info(request).await?.into_inner().info.unwrap_or_default();
    let request = api::ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 4 };
    let mut pieces = connection.content().read(connection.request(request)).await?.into_inner();
    Ok((info.size, pieces.message().await?.unwrap_or_default().data))
}

/// Deletes containerd's record of a blob whose file a power cut has lost, because containerd accepts
/// no blob that it has a record of. Returns true if the blob is absent now.
async fn forget_if_lost(connection: &Connection, digest: &str) -> Result<bool, Status> {
    // First, so that a blob that another writer commits meanwhile is never deleted.
    let request = connection.request(api::InfoRequest { digest: digest.to_owned() });
    if connection.content().info(request).await.is_err_and(|status| status.code() == Code::NotFound)
    {
        return Ok(true);
    }
    let request = api::ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 1 };
    let read = async {
        connection.content().read(connection.request(request)).await?.into_inner().message().await
    };
    let is_lost = read.await.is_err_and(|status| status.code() == Code::NotFound);
    if is_lost {
        let request = api::DeleteContentRequest { digest: digest.to_owned() };
        ignore_not_found(connection.content().delete(connection.request(request)).await)?;
    }
    Ok(is_lost)
}

/// Writes a document; one that is there already gets the labels.
pub(super) async fn write_document(
    connection: &Connection,
    lease: &Lease,
    bytes: Vec<u8>,
    labels: HashMap<String, String>,
) -> Result<String, Status> {
    let digest = sha256(&bytes);
    let length = bytes.len() as i64;
    let stream = futures_util::stream::iter([Ok::<_, std::io::Error>(Bytes::from(bytes))]);
    let mut writer = Writer::open(connection, lease, Some((&digest, length))).await?;
    writer.write_all(stream).await?;
    writer.commit(connection, labels.clone()).await?;
    if writer.present && !labels.is_empty() {
        set_labels(connection, &digest, labels).await?;
    }
    Ok(digest)
}

/// Sets these labels and leaves the others.
pub(super) async fn set_labels(
    connection: &Connection,
    digest: &str,
    labels: HashMap<String, String>,
) -> Result<(), Status> {
    let paths = labels.keys().map(|name| format!("labels.{name}")).collect();
    let info = api::Info { digest: digest.to_owned(), labels, ..Default::default() };
    let request = api::UpdateRequest { info: Some(info), update_mask: Some(FieldMask { paths }) };
    connection.content().update(connection.request(request)).await.map(drop)
}

/// Writes one blob. Writes are pipelined, so an error may surface only in a later call.
pub(super) struct Writer {
    requests: mpsc::Sender<api::WriteContentRequest>,
    /// `None`: containerd had it before we began.
    answers: Option<Streaming<api::WriteContentResponse>>,
    name: String,
    /// Empty: not known before the end.
    expected: String,
    total: i64,
    /// Includes the buffer.
    offset: i64,
    buffer: Vec<u8>,
    unacknowledged: usize,
    digest: Option<Sha256>,
    /// Nothing needs to be written: it is there, or another namespace of this containerd has it.
    present: bool,
}

impl Writer {
    /// `expected`: digest and size, where they are known before. What is there already comes under the lease.
    pub async fn open(
        connection: &Connection,
        lease: &Lease,
        expected: Option<(&str, i64)>,
    ) -> Result<Writer, Status> {
        Self::open_ingest(connection, lease, unique("ingest"), expected).await
    }

    /// Continues at `offset()` if an earlier download of this blob from this registry was interrupted.
    /// The bytes of another registry may be wrong.
    pub async fn resume(
        connection: &Connection,
        lease: &Lease,
        registry: &str,
        digest: &str,
        size: i64,
    ) -> Result<Writer, Status> {
        let name = format!("skiff-{digest}-{size}-{registry}");
        let expected = Some((digest, size));
        match Self::open_ingest(connection, lease, name, expected).await {
            // Another process is writing it.
            Err(status) if status.code() == Code::Unavailable => {
                Self::open(connection, lease, expected).await
            }
            result => result,
        }
    }

    async fn open_ingest(
        connection: &Connection,
        lease: &Lease,
        name: String,
        expected: Option<(&str, i64)>,
    ) -> Result<Writer, Status> {
        let writer = Self::start(connection, lease, name.clone(), expected).await?;
        if writer.answers.is_some() || !forget_if_lost(connection, &writer.expected).await? {
            return Ok(writer);
        }
        Self::start(connection, lease, name, expected).await
    }

    async fn start(
        connection: &Connection,
        lease: &Lease,
        name: String,
        expected: Option<(&str, i64)>,
    ) -> Result<Writer, Status> {
        // Sending never blocks, so a failed stream cannot hang the writer.
        let (requests, receiver) = mpsc::channel(MESSAGES_IN_FLIGHT + 1);
        let (digest, total) = expected.unwrap_or(("", 0));
        let mut writer = Writer {
            requests,
            answers: None,
            name,
            expected: digest.to_owned(),
            total,
            offset: 0,
            buffer: Vec::new(),
            unacknowledged: 0,
            digest: expected.is_none().then(Sha256::new),
            present: false,
        };
        writer.send(writer.request(WriteAction::Stat)).await;
        let request = connection.leased(lease, ReceiverStream::new(receiver));
        match connection.content().write(request).await {
            Ok(answers) => writer.answers = Some(answers.into_inner()),
            Err(status) => return writer.present_or(status).map(|()| writer),
        }
        if let Some(answer) = writer.answer().await?
            && answer.offset > 0
        {
            (writer.offset, writer.present) = (answer.offset, answer.offset >= total);
        }
        Ok(writer)
    }

    /// True if nothing needs to be written. The blob must still be committed: containerd may have
    /// it only in another namespace.
    pub fn present(&self) -> bool {
        self.present
    }

    pub fn offset(&self) -> u64 {
        self.offset.unsigned_abs()
    }

    pub async fn write_all<S, E>(&mut self, mut pieces: S) -> Result<(), Status>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin,
        E: std::fmt::Display,
    {
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|why| Status::aborted(why.to_string()))?;
            self.write(&piece).await?;
        }
        Ok(())
    }

    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Status> {
        for data in bytes.chunks(MESSAGE_BYTES) {
            if self.present {
                return Ok(());
            }
            // Who sends more than was told would fill the disk before the digest tells.
            if !self.expected.is_empty() && self.offset + data.len() as i64 > self.total {
                let (name, total) = (&self.expected, self.total);
                return Err(Status::data_loss(format!(
                    "{name} is larger than its declared size of {total} bytes"
                )));
            }
            if let Some(digest) = &mut self.digest {
                digest.update(data);
            }
            if self.buffer.len() + data.len() > MESSAGE_BYTES {
                self.flush(MESSAGES_IN_FLIGHT - 1).await?;
            }
            self.buffer.reserve_exact(MESSAGE_BYTES - self.buffer.len());
            self.buffer.extend_from_slice(data);
            self.offset += data.len() as i64;
        }
        Ok(())
    }

    /// Sends the buffer, and waits until at most `in_flight` messages are unacknowledged.
    async fn flush(&mut self, in_flight: usize) -> Result<(), Status> {
        if !self.buffer.is_empty() {
            // Without `expected`, which makes containerd look the digest up for every message.
            let request = api::WriteContentRequest {
                action: WriteAction::Write as i32,
                offset: self.offset - self.buffer.len() as i64,
                data: std::mem::take(&mut self.buffer),
                ..Default::default()
            };
            self.send(request).await;
            self.unacknowledged += 1;
        }
        while self.unacknowledged > in_flight {
            self.answer().await?;
            self.unacknowledged -= 1;
        }
        Ok(())
    }

    /// Keeps what was written for `resume`, and waits until containerd has released the ingest.
    pub async fn suspend(mut self) {
        // After an error, the download resumes at an earlier offset.
        let _ = self.flush(0).await;
        drop(self.requests);
        if let Some(mut answers) = self.answers {
            while let Ok(Some(_)) = answers.message().await {}
        }
    }

    /// Deletes what was written, so that it is never resumed.
    pub async fn discard(self, connection: &Connection) {
        let request = api::AbortRequest { r#ref: self.name.clone() };
        self.suspend().await;
        if let Err(status) = connection.content().abort(connection.request(request)).await {
            tracing::debug!(why = status.message(), "failed to delete a partial download");
        }
    }

    /// Returns the digest.
    pub async fn commit(
        &mut self,
        connection: &Connection,
        labels: HashMap<String, String>,
    ) -> Result<String, Status> {
        if let Some(digest) = self.digest.take() {
            self.expected = format!("sha256:{}", HEXLOWER.encode(&digest.finalize()));
            self.total = self.offset;
            forget_if_lost(connection, &self.expected).await?;
        }
        self.flush(0).await?;
        if self.answers.is_some() {
            let mut request = self.request(WriteAction::Commit);
            request.labels = labels;
            self.send(request).await;
            self.answer().await?;
        }
        Ok(self.expected.clone())
    }

    fn request(&self, action: WriteAction) -> api::WriteContentRequest {
        api::WriteContentRequest {
            action: action as i32,
            r#ref: self.name.clone(),
            total: self.total,
            expected: self.expected.clone(),
            offset: self.offset,
            ..Default::default()
        }
    }

    /// A closed stream has its reason in the answers.
    async fn send(&self, request: api::WriteContentRequest) {
        let _ = self.requests.send(request).await;
    }

    async fn answer(&mut self) -> Result<Option<api::WriteContentResponse>, Status> {
        let Some(answers) = &mut self.answers else { return Ok(None) };
        match answers.message().await {
            Ok(Some(answer)) => Ok(Some(answer)),
            Ok(None) => Err(Status::unavailable("containerd ended the write stream")),
            Err(status) => self.present_or(status).map(|()| None),
        }
    }

    /// There already, or another writer was faster: as good as written.
    fn present_or(&mut self, status: Status) -> Result<(), Status> {
        if !already_exists(&status) || self.expected.is_empty() {
            return Err(status);
        }
        (self.present, self.answers) = (true, None);
        Ok(())
    }
}
