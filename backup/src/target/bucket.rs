//! An S3 bucket as a target. A large file is a multipart upload, which its commit completes.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{
    GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
};
use serde::{Deserialize, Serialize};
use skiff_restic::FileInfo;
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

use super::session::{Attempts, Retries, Session};
use super::transport::{Transport, timed_out};
use super::{Entry, Upload};

const MIN_PART_BYTES: u64 = 8 << 20;
/// S3's limit.
const MAX_PARTS: u64 = 10_000;
const MAX_PARTS_IN_FLIGHT: usize = 2;
/// Only for errors in the body of a successful response. The transport retries the others for longer.
const MAX_RETRIES: usize = 2;
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
const ABORT_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ERROR_CHARS: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    #[serde(skip)]
    pub session: Session,
}

/// Always required: without them, `object_store` would query the instance metadata service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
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

/// Exists from the first request until the last clone of its bucket is dropped.
pub(super) struct Connection {
    store: AmazonS3,
    /// It has another session, because this one's refers to the connection.
    bucket: Bucket,
    retries: Arc<Retries>,
    runtime: Handle,
    owned_runtime: Option<Runtime>,
}

impl Drop for Connection {
    /// A target may be dropped in an async context.
    fn drop(&mut self) {
        self.owned_runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Bucket {
    pub(super) fn key(&self, name: &str) -> String {
        if self.folder.is_empty() { name.to_owned() } else { format!("{}/{name}", self.folder) }
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(self.key(name)).map_err(io::Error::other)
    }

    fn connect(&self) -> io::Result<Arc<Connection>> {
        if let Some(connection) = self.session.connection.get() {
            return Ok(connection.clone());
        }
        let Credentials { access_key, secret_key, session_token } = &self.credentials;
        let retry = RetryConfig {
            max_retries: MAX_RETRIES,
            retry_timeout: RETRY_TIMEOUT,
            ..Default::default()
        };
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
        let connection = Connection {
            store,
            bucket: Self { session: Session::default(), ..self.clone() },
            retries: self.session.retries.clone(),
            runtime: runtime.handle().clone(),
            owned_runtime: Some(runtime),
        };
        Ok(self.session.connection.get_or_init(|| Arc::new(connection)).clone())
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

    /// Also returns the number of bytes. The file may end within `range`.
    pub(super) fn open(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> io::Result<(Box<dyn Read + Send>, u64)> {
        let (connection, path) = (self.connect()?, self.path(name)?);
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let object = match connection.run(connection.store.get_opts(&path, options)) {
            // No range of an empty file is valid.
            Err(error) if has_code(&error, "InvalidRange") => {
                return Ok((Box::new(io::empty()), 0));
            }
            object => object?,
        };
        let (unread, e_tag) = (object.range.clone(), object.meta.e_tag.clone());
        let (bytes, chunks) = (unread.end - unread.start, object.into_stream());
        Ok((
            Box::new(Download { path, e_tag, unread, chunks, chunk: Bytes::new(), connection }),
            bytes,
        ))
    }

    pub(super) fn put(&self, name: &str, bytes: Bytes, may_replace: bool) -> io::Result<()> {
        let (connection, path) = (self.connect()?, self.path(name)?);
        let mode = if may_replace { PutMode::Overwrite } else { PutMode::Create };
        match connection.run(connection.store.put_opts(&path, bytes.clone().into(), mode.into())) {
            Err(error) if !may_replace && has_code(&error, "NotImplemented") => {
                self.put(name, bytes, true)
            }
            written => written.map(drop),
        }
    }

    pub(super) fn list_below(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let (connection, prefix) = (self.connect()?, self.path(dir)?);
        let (mut objects, mut files) = (connection.store.list(Some(&prefix)), Vec::new());
        while let Some(object) = connection.run(objects.try_next())? {
            let Some(rest) = object.location.as_ref().strip_prefix(prefix.as_ref()) else {
                continue;
            };
            let (path, modified) = (format!("{dir}{rest}"), object.last_modified.into());
            files.push(FileInfo { path, bytes: object.size, modified });
        }
        Ok(files)
    }

    pub(super) fn directories(&self, dir: &str) -> io::Result<Vec<String>> {
        let (connection, prefix) = (self.connect()?, self.path(dir)?);
        let listed = connection.run(connection.store.list_with_delimiter(Some(&prefix)))?;
        Ok(listed.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let connection = self.connect()?;
        match connection.run(connection.store.delete(&self.path(name)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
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
            object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
            object_store::Error::PermissionDenied { .. }
            | object_store::Error::Unauthenticated { .. } => io::ErrorKind::PermissionDenied,
            _ => io::ErrorKind::Other,
        };
        let code = element("Code").map(str::to_owned);
        io::Error::new(kind, S3Error { code, message: format!("{}: {text}", self.endpoint) })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct S3Error {
    /// From S3's error document, if the response had one.
    code: Option<String>,
    message: String,
}

fn has_code(error: &io::Error, code: &str) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<S3Error>());
    inner.is_some_and(|inner| inner.code.as_deref() == Some(code))
}

impl Connection {
    /// The transport times out the wait for a response. This limit also covers a body that stalls.
    fn run<T>(&self, work: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.run_within(
            self.bucket.timeout.saturating_mul(3).saturating_add(Retries::MAX_WAIT),
            work,
        )
    }

    fn run_within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        self.runtime.block_on(async {
            tokio::select! {
                result = tokio::time::timeout(limit, work) => {
                    result.map_err(|_| timed_out())?.map_err(|error| self.bucket.describe(&error))
                }
                () = self.retries.abandoned() => Err(io::Error::other("interrupted")),
            }
        })
    }
}

/// After a lost connection, it requests the rest of the same version of the object.
struct Download {
    path: Path,
    e_tag: Option<String>,
    /// What has not arrived yet.
    unread: Range<u64>,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
    connection: Arc<Connection>,
}

impl Read for Download {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let (connection, mut attempts) = (&*self.connection, Attempts::default());
        while self.chunk.is_empty() && !self.unread.is_empty() {
            let error = match connection.run_within(
                connection.retries.timeout(connection.bucket.timeout, false),
                self.chunks.try_next(),
            ) {
                Ok(Some(chunk)) => {
                    self.unread.start += chunk.len() as u64;
                    self.chunk = chunk;
                    continue;
                }
                Ok(None) => io::Error::other("the download ended early"),
                Err(error) => error,
            };
            if !connection
                .runtime
                .block_on(connection.retries.wait(&mut attempts, &error.to_string()))
            {
                return Err(error);
            }
            let (range, if_match) = (Some(self.unread.clone().into()), self.e_tag.clone());
            let options = GetOptions { range, if_match, ..GetOptions::default() };
            self.chunks =
                connection.run(connection.store.get_opts(&self.path, options))?.into_stream();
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
    connection: Arc<Connection>,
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
            let Connection { retries, bucket, .. } = &*self.connection;
            if let Err(error) = self.connection.run_within(ABORT_TIMEOUT, multipart.abort()) {
                retries.warn(&format!(
                    "the parts of s3://{}/{} stay until a lifecycle rule removes them: {error}",
                    bucket.name, self.path
                ));
            }
        }
    }
}
