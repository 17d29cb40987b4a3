//! An S3 bucket as a target. A large file is a multipart upload, which its commit completes.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{BackoffConfig, MultipartUpload, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::transport::{Transport, timed_out};
use super::{Entry, Upload};

const MIN_PART_BYTES: u64 = 8 << 20;
/// S3's limit.
const MAX_PARTS: u64 = 10_000;
const MAX_PARTS_IN_FLIGHT: usize = 2;
/// Of one request. With the backoff, they take up to 15 seconds.
const MAX_RETRIES: usize = 5;
const ABORT_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ERROR_CHARS: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// The URL of the bucket's server. With `virtual_hosted`, its host name includes the bucket's name.
    pub endpoint: String,
    pub virtual_hosted: bool,
    pub name: String,
    /// Without a slash at either end. May be empty.
    pub folder: String,
    pub region: String,
    pub credentials: Credentials,
    /// Trusted in addition to the host's CAs.
    pub ca_pem: Option<String>,
    pub skip_verify: bool,
    /// Of one request.
    pub timeout: Duration,
}

/// Always required: without them, `object_store` would query the instance metadata service.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials")
    }
}

/// Exists only during an operation, so that a configured bucket costs nothing in between.
struct Connection {
    store: AmazonS3,
    bucket: Bucket,
    runtime: Runtime,
}

impl Bucket {
    pub(super) fn key(&self, name: &str) -> String {
        if self.folder.is_empty() { name.to_owned() } else { format!("{}/{name}", self.folder) }
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(self.key(name)).map_err(io::Error::other)
    }

    fn connect(&self) -> io::Result<Connection> {
        let Credentials { access_key, secret_key, session_token } = &self.credentials;
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(250), ..Default::default() };
        let retry = RetryConfig { backoff, max_retries: MAX_RETRIES, retry_timeout: self.timeout };
        let mut builder = AmazonS3Builder::new()
            .with_endpoint(&self.endpoint)
            .with_virtual_hosted_style_request(self.virtual_hosted)
            .with_bucket_name(&self.name)
            .with_region(&self.region)
            .with_access_key_id(access_key)
            .with_secret_access_key(secret_key)
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_http_connector(Transport::new(self)?);
        if let Some(token) = session_token {
            builder = builder.with_token(token);
        }
        let store = builder.build().map_err(|error| self.describe(&error))?;
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("s3").enable_all().build()?;
        Ok(Connection { store, bucket: self.clone(), runtime })
    }

    pub(super) fn create(&self, name: &str, expected_bytes: u64) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(BucketUpload {
            path: self.path(name)?,
            // Some servers require parts of equal size.
            part_bytes: (expected_bytes / (MAX_PARTS / 2)).max(MIN_PART_BYTES) as usize,
            part: Vec::new(),
            multipart: None,
            in_flight: VecDeque::new(),
            connection: self.connect()?,
        }))
    }

    pub(super) fn open(&self, name: &str) -> io::Result<(Box<dyn Read + Send>, u64)> {
        let connection = self.connect()?;
        let object = connection.run(connection.store.get(&self.path(name)?))?;
        let (bytes, chunks) = (object.meta.size, object.into_stream());
        Ok((Box::new(Download { chunks, chunk: Bytes::new(), connection }), bytes))
    }

    pub(super) fn list(&self) -> io::Result<Vec<Entry>> {
        let (connection, folder) = (self.connect()?, self.path("")?);
        let listed = connection.run(connection.store.list_with_delimiter(Some(&folder)))?;
        let entries = listed.objects.into_iter().filter_map(|object| {
            let name = object.location.filename()?.to_owned();
            Some(Entry { name, bytes: object.size, modified: object.last_modified.into() })
        });
        Ok(entries.collect())
    }

    pub(super) fn delete(&self, name: &str) -> io::Result<()> {
        let (connection, path) = (self.connect()?, self.path(name)?);
        // S3 reports success for a key that does not exist.
        connection.run(connection.store.head(&path))?;
        connection.run(connection.store.delete(&path))
    }

    /// The root cause. Of an S3 error document it keeps only the code and message: the rest may repeat the request.
    fn describe(&self, error: &object_store::Error) -> io::Error {
        let chain = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
        let cause = chain.last().map(ToString::to_string).unwrap_or_default();
        let element = |name: &str| {
            Some(cause.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
        };
        let mut text = match (element("Code"), element("Message")) {
            (Some(code), Some(message)) => format!("{code}: {message}"),
            _ => cause.trim_end_matches([':', ' ']).replace(['\r', '\n'], " "),
        };
        let Credentials { secret_key, session_token, .. } = &self.credentials;
        for secret in [secret_key].into_iter().chain(session_token) {
            text = text.replace(secret, "[redacted]");
        }
        let text: String = text.chars().take(MAX_ERROR_CHARS).collect();
        let kind = match error {
            object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, format!("{}: {text}", self.endpoint))
    }
}

impl Connection {
    /// The transport times out the wait for a response. This limit also covers a body that stalls.
    fn run<T>(&self, work: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let limit = self.bucket.timeout.saturating_mul(3);
        let result = self.runtime.block_on(async { tokio::time::timeout(limit, work).await });
        result.map_err(|_| timed_out())?.map_err(|error| self.bucket.describe(&error))
    }
}

struct Download {
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
    connection: Connection,
}

impl Read for Download {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.connection.run(async { self.chunks.next().await.transpose() })? {
                Some(chunk) => self.chunk = chunk,
                None => {
                    self.chunks = futures_util::stream::empty().boxed();
                    return Ok(0);
                }
            }
        }
        let count = into.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

struct BucketUpload {
    path: Path,
    part_bytes: usize,
    part: Vec<u8>,
    /// Started by the first full part. A smaller file takes one request.
    multipart: Option<Box<dyn MultipartUpload>>,
    in_flight: VecDeque<JoinHandle<object_store::Result<()>>>,
    connection: Connection,
}

impl BucketUpload {
    fn send_part(&mut self) -> io::Result<()> {
        self.wait_for_parts(MAX_PARTS_IN_FLIGHT - 1)?;
        let connection = &self.connection;
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(connection.run(connection.store.put_multipart(&self.path))?),
        };
        let request = multipart.put_part(std::mem::take(&mut self.part).into());
        self.in_flight.push_back(connection.runtime.spawn(request));
        Ok(())
    }

    fn wait_for_parts(&mut self, max_left: usize) -> io::Result<()> {
        while self.in_flight.len() > max_left
            && let Some(task) = self.in_flight.pop_front()
        {
            self.connection.run(async { task.await? })?;
        }
        Ok(())
    }
}

impl Write for BucketUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes {
            self.send_part()?;
        }
        let free = self.part_bytes - self.part.len();
        self.part.reserve_exact(free);
        let count = bytes.len().min(free);
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for BucketUpload {
    fn commit(mut self: Box<Self>) -> io::Result<()> {
        if self.multipart.is_none() {
            let body = std::mem::take(&mut self.part).into();
            return self.connection.run(self.connection.store.put(&self.path, body)).map(drop);
        }
        self.send_part()?;
        self.wait_for_parts(0)?;
        if let Some(multipart) = &mut self.multipart {
            self.connection.run(multipart.complete())?;
        }
        self.multipart = None;
        Ok(())
    }
}

impl Drop for BucketUpload {
    fn drop(&mut self) {
        self.in_flight.iter().for_each(JoinHandle::abort);
        if let Some(multipart) = &mut self.multipart {
            // If this fails too, the parts stay invisible until a lifecycle rule of the bucket removes them.
            let abort = async { tokio::time::timeout(ABORT_TIMEOUT, multipart.abort()).await };
            let _ = self.connection.runtime.block_on(abort);
        }
    }
}
