//! Waits for the store at start-up, so that an election does not make the server exit.

use std::time::Duration;

use skiff_kit::backoff::Backoff;
use skiff_store::kv::KvError;
use tokio_util::sync::CancellationToken;

/// Repeats `attempt` while the store is temporarily unavailable. Returns the last error on shutdown.
pub async fn retry<T, F: Future<Output = Result<T, KvError>>>(
    shutdown: &CancellationToken,
    attempt: impl Fn() -> F,
) -> Result<T, KvError> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        let error = match attempt().await {
            Err(error @ (KvError::NoLeader | KvError::Timeout | KvError::Unreachable { .. })) => {
                error
            }
            result => return result,
        };
        tracing::warn!(%error, "the store is unavailable, retrying");
        if shutdown.run_until_cancelled(tokio::time::sleep(backoff.next())).await.is_none() {
            return Err(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    async fn outcome(stopping: bool, results: Vec<Result<(), KvError>>) -> Result<(), KvError> {
        let (shutdown, results) = (CancellationToken::new(), RefCell::new(results.into_iter()));
        if stopping {
            shutdown.cancel();
        }
        retry(&shutdown, || std::future::ready(results.borrow_mut().next().expect("a result")))
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn only_temporary_errors_are_retried_and_only_until_shutdown() {
        let election = || vec![Err(KvError::NoLeader), Err(KvError::Timeout), Ok(())];
        assert!(outcome(false, election()).await.is_ok());
        assert!(matches!(outcome(true, election()).await, Err(KvError::NoLeader)));
        let stopped = outcome(false, vec![Err(KvError::Stopped), Ok(())]).await;
        assert!(matches!(stopped, Err(KvError::Stopped)));
    }
}
