//! Decides whether and when to repeat a failed request. No I/O.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, header};

use crate::error::HttpError;

/// The same as in containerd.
pub const MAX_ATTEMPTS: u32 = 5;
/// For a mirror that has not responded yet, because the next endpoint is the better retry.
pub const MAX_MIRROR_ATTEMPTS: u32 = 2;
pub const FIRST_DELAY: Duration = Duration::from_millis(250);
/// A longer wait would block one of the node's few parallel pulls. The pod's back-off retries instead.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);

/// The delay before the next attempt, or `None` to give up. `attempts` includes the failed one.
pub fn delay(error: &HttpError, attempts: u32, max_attempts: u32) -> Option<Duration> {
    if attempts >= max_attempts {
        return None;
    }
    let backoff = FIRST_DELAY * 2u32.pow(attempts - 1);
    match error {
        HttpError::Status { status, retry_after, .. } => {
            let temporary = matches!(status.as_u16(), 408 | 429) || status.is_server_error();
            let delay = backoff.max(retry_after.unwrap_or_default());
            (temporary && delay <= MAX_RETRY_AFTER).then_some(delay)
        }
        // The server may have closed an idle connection just as it was reused.
        HttpError::Send { connected: true, .. } if attempts == 1 => Some(backoff),
        _ => None,
    }
}

/// The `Retry-After` header, which is a number of seconds or a date.
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderValue, Method, StatusCode};

    use super::*;

    #[test]
    fn temporary_failures_are_retried_as_the_registry_requests() {
        let now = SystemTime::UNIX_EPOCH;
        for (status, header, attempts, expected_ms) in [
            (503, "", 1, Some(250)),
            (408, "soon", 3, Some(1000)),
            (500, "", MAX_ATTEMPTS, None),
            (429, "7", 1, Some(7000)),
            (429, "Thu, 01 Jan 1970 00:00:09 GMT", 1, Some(9000)),
            (429, "21600", 1, None),
            (404, "1", 1, None),
        ] {
            let headers =
                HeaderMap::from_iter([(header::RETRY_AFTER, HeaderValue::from_static(header))]);
            let error = HttpError::Status {
                method: Method::GET,
                url: String::new(),
                status: StatusCode::from_u16(status).expect("a status"),
                detail: String::new(),
                retry_after: retry_after(&headers, now),
            };
            let expected = expected_ms.map(Duration::from_millis);
            assert_eq!(delay(&error, attempts, MAX_ATTEMPTS), expected, "{status} {header}");
        }
    }
}
