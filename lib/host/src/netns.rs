//! Runs work in another network namespace.
//!
//! A namespace belongs to a thread. The work gets a new thread that ends there, so no thread has to
//! switch back.

use std::fs::File;
use std::io;

use nix::sched::{CloneFlags, setns};

/// Runs `work` in the namespace and waits for it. Sockets that it opens stay in that namespace.
pub fn within<T: Send>(netns: &File, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_new_thread(|| {
        setns(netns, CloneFlags::CLONE_NEWNET)?;
        work()
    })
}

/// Runs work that changes its thread's namespaces, and waits for it. A panic becomes an error.
pub fn on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let result = std::thread::Builder::new().spawn_scoped(scope, work)?.join();
        result.unwrap_or_else(|_| Err(io::Error::other("the thread in the namespace panicked")))
    })
}
