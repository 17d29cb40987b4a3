//! The parts of a store without which it would be a zombie: Raft's tasks, what waits before
//! them and behind them, the log's writer, the engine's thread. One of them that panicked answers
//! nobody any more, and what it has half done must not be gone on with. So the process ends, with
//! words, and its next start reads what is on disk.

use std::future::Future;

use skiff_kit::panics::{self, Panicked};

/// As of a panic that nobody catches.
const EXIT: i32 = 101;

/// Runs a task; a panic ends the process.
pub fn task<T, F>(part: &'static str, task: F) -> impl Future<Output = T> + use<T, F>
where
    F: Future<Output = T> + Send + 'static,
{
    survived(part, panics::caught(task))
}

/// Apart from `task`, so that its type does not depend on the task's.
async fn survived<T>(part: &'static str, task: impl Future<Output = Result<T, Panicked>>) -> T {
    task.await.unwrap_or_else(|panicked| end(part, &panicked))
}

/// The same on a thread of its own.
pub fn thread<T>(part: &'static str, work: impl FnOnce() -> T) -> T {
    panics::catch(work).unwrap_or_else(|panicked| end(part, &panicked))
}

fn end(part: &str, panicked: &Panicked) -> ! {
    panicked.tell("store", part);
    // For whoever has no log.
    eprintln!(
        "skiff: {part} of the store: {panicked}\n{}\nThe process exits because the store \
         cannot run without this component. All acknowledged writes are on disk. Restart the \
         process.",
        panicked.backtrace
    );
    std::process::exit(EXIT)
}
