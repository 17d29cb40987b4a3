//! Runs work that changes its thread's namespaces. A thread of the async runtime must never do that.

use std::io;

/// Runs `work` on a new thread, which keeps running if the future is dropped.
pub async fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || drop(sender.send(work())))?;
    receiver.await.map_err(io::Error::other)
}
