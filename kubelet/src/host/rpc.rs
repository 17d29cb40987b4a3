//! gRPC calls to CSI drivers, DRA drivers and device plugins over their Unix sockets.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

/// Upstream's: after this an operation is taken to hang, and is tried again.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_SOCKET_PATH_BYTES: usize = 107;

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("connect to {endpoint}: {why}")]
    Connect { endpoint: String, why: tonic::transport::Error },
    /// Upstream's words.
    #[error("rpc error: code = {:?} desc = {}", .0.code(), .0.message())]
    Call(#[from] Status),
    #[error("rpc error: code = DeadlineExceeded desc = the driver did not answer within {0:?}")]
    Timeout(Duration),
}

impl DriverError {
    /// Whether the driver says that there is no such thing.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Call(status) if status.code() == Code::NotFound)
    }
}

pub async fn connect(endpoint: &Path) -> Result<Channel, DriverError> {
    let failed = |why| DriverError::Connect { endpoint: endpoint.display().to_string(), why };
    let address =
        Endpoint::from_shared(format!("unix://{}", endpoint.display())).map_err(failed)?;
    let address = address.connect_timeout(CONNECT_TIMEOUT);
    if endpoint.as_os_str().len() <= MAX_SOCKET_PATH_BYTES {
        return address.connect().await.map_err(failed);
    }
    let endpoint_copy = endpoint.to_owned();
    let connector = tower::service_fn(move |_| {
        let endpoint = endpoint_copy.clone();
        async move { open(&endpoint).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost")
        .connect_with_connector(connector)
        .await
        .map_err(failed)
}

/// Connects to a socket whose path may be too long for an address. Drivers choose names that fit
/// only into upstream's shorter directories.
pub async fn open(socket: &Path) -> io::Result<UnixStream> {
    let file = File::options().read(true).custom_flags(libc::O_PATH).open(socket)?;
    UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await
}

/// One call, with an end.
pub async fn call<T>(
    answer: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, DriverError> {
    call_within(CALL_TIMEOUT, answer).await
}

pub async fn call_within<T>(
    timeout: Duration,
    answer: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, DriverError> {
    let answer = tokio::time::timeout(timeout, answer).await;
    Ok(answer.map_err(|_| DriverError::Timeout(timeout))??.into_inner())
}

/// For volume plugins, which run on threads that may block.
pub fn blocking_call<T>(
    work: impl Future<Output = Result<T, DriverError>>,
) -> Result<T, DriverError> {
    tokio::runtime::Handle::current().block_on(work)
}
