//! Tasks that cost little to compile.

use std::future::Future;
use std::pin::Pin;

use tokio::task::JoinHandle;

/// As `tokio::spawn`. That one has some forty functions compiled for each future it is given;
/// here they depend on the outcome alone.
#[track_caller]
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
    tokio::spawn(task)
}
