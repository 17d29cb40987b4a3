//! The allocator, and returning freed memory to the system.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The global allocator of the binary, and of the tests and benchmarks that measure memory.
pub use mimalloc::MiMalloc as Allocator;

/// Counts the calls of [`give_back`].
static COLLECTIONS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The value of [`COLLECTIONS`] when this thread last returned its free memory.
    static COLLECTED: Cell<usize> = const { Cell::new(0) };
}

/// The runtime of a server or an agent.
pub fn server_runtime() -> io::Result<tokio::runtime::Runtime> {
    let workers = workers_for(std::thread::available_parallelism().map_or(1, usize::from));
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers.into())
        .on_thread_park(collect_if_requested)
        .enable_all()
        .build()
}

/// Half of the CPUs, because each worker costs memory and the pods need the rest.
fn workers_for(cpus: usize) -> u8 {
    (cpus / 2).clamp(2, 16) as u8
}

/// Returns freed memory to the system, for when a load is over. The allocator does so by itself only
/// while the program keeps allocating.
///
/// Each thread has a heap that only it can collect, so the runtime's other workers follow when they
/// next become idle.
pub fn give_back() {
    COLLECTIONS.fetch_add(1, Ordering::Relaxed);
    collect_if_requested();
}

fn collect_if_requested() {
    let requested = COLLECTIONS.load(Ordering::Relaxed);
    if COLLECTED.replace(requested) != requested {
        mimalloc::collect(true);
    }
}

/// Restores the host's policy for transparent huge pages. Call it between fork and exec.
///
/// The allocator disables them for the process, because they would add megabytes to an idle server.
/// Children inherit that setting, and it must not reach containers.
pub fn allow_huge_pages() -> io::Result<()> {
    let off: libc::c_ulong = 0;
    // SAFETY: a system call without pointers. If a sandbox rejects it, it also rejected the allocator's.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, off, off, off, off) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_grow_with_the_cpus_only_on_large_hosts() {
        assert_eq!([1, 2, 4, 8, 32, 1024].map(workers_for), [2, 2, 2, 4, 16, 16]);
    }
}
