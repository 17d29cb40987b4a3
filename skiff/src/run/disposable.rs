//! A runtime for the components that must be gone before the next process starts, while this one continues.

use std::time::{Duration, Instant};

use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Without a runtime of its own, it uses the current one.
pub struct Disposable(Option<Runtime>);

impl Disposable {
    pub fn new(is_separate: bool) -> std::io::Result<Self> {
        is_separate.then(skiff_kit::memory::server_runtime).transpose().map(Self)
    }

    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.0.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone()).spawn(work)
    }

    /// Drops every task that the components have left behind. Fails if blocking work does not end.
    pub async fn shut_down(mut self) -> anyhow::Result<()> {
        let (Some(runtime), begin) = (self.0.take(), Instant::now()) else { return Ok(()) };
        tokio::task::spawn_blocking(|| runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).await?;
        anyhow::ensure!(begin.elapsed() < SHUTDOWN_TIMEOUT, "a stopped component is still at work");
        Ok(())
    }
}

impl Drop for Disposable {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
