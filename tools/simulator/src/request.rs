//! Time limits and retries for API requests.

use std::time::Duration;

use skiff_kit::backoff::Backoff;
use skiff_proto::Status;
use skiff_proto::status::reason;

use crate::Error;

pub const TIMEOUT: Duration = Duration::from_secs(30);
/// With the backoff in [`retried`], they span about a minute.
const ATTEMPTS: usize = 16;

pub async fn limited<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let timed_out = |_| Err(Status::new(reason::TIMEOUT, format!("no response within {limit:?}")));
    tokio::time::timeout(limit, request).await.unwrap_or_else(timed_out)
}

/// Repeats a request after a conflict, or while the server is overloaded or unreachable.
pub async fn retried<T, F: Future<Output = Result<T, Status>>>(
    operation: String,
    request: impl Fn() -> F,
) -> Result<T, Error> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let mut attempts = 0;
    loop {
        attempts += 1;
        match limited(TIMEOUT, request()).await {
            Err(status) if attempts < ATTEMPTS && matches!(status.code, 409 | 429 | 500..) => {
                tokio::time::sleep(backoff.next()).await;
            }
            result => return result.map_err(|status| Error::Api { operation, status }),
        }
    }
}
