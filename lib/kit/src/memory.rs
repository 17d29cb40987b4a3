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
        .on_thread_stop(collect)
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

/// Returns this thread's free memory if [`give_back`] was called since it last did. A long-lived
/// thread outside of [`server_runtime`] calls it before it sleeps.
pub fn collect_if_requested() {
    let requested = COLLECTIONS.load(Ordering::Relaxed);
    if COLLECTED.replace(requested) != requested {
        collect();
    }
}

/// Returns the free pages of this thread's heap, and those that no thread owns.
///
/// A thread for blocking work does this when it ends. That is ten seconds after its last task, so
/// after the load is over, and its pages would stay resident until the next load.
fn collect() {
    mimalloc::collect(true);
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
    use std::alloc::{GlobalAlloc, Layout};

    use super::*;

    /// Whether the page at `address`, which must be mapped, is in memory.
    fn is_resident(address: usize) -> bool {
        let mut status = 0;
        // SAFETY: the kernel only looks the address up, and writes one byte for one page.
        let result = unsafe { libc::mincore(address as *mut libc::c_void, 1, &raw mut status) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        status & 1 == 1
    }

    #[test]
    fn a_blocking_thread_returns_its_free_memory_when_it_ends() {
        const LARGEST_PAGE_BYTES: usize = 64 << 10;
        let runtime = server_runtime().expect("a runtime");
        let work = runtime.spawn_blocking(|| {
            let layout = Layout::new::<[u8; 4 * LARGEST_PAGE_BYTES]>();
            // SAFETY: the block is written within its size, and freed with its own layout.
            unsafe {
                let block = Allocator.alloc(layout);
                assert!(!block.is_null());
                block.write_bytes(1, layout.size());
                let page = block.addr().next_multiple_of(LARGEST_PAGE_BYTES);
                assert!(is_resident(page));
                Allocator.dealloc(block, layout);
                page
            }
        });
        let page = runtime.block_on(work).expect("no panic");
        drop(runtime);
        assert!(!is_resident(page));
    }

    #[test]
    fn workers_grow_with_the_cpus_only_on_large_hosts() {
        assert_eq!([1, 2, 4, 8, 32, 1024].map(workers_for), [2, 2, 2, 4, 16, 16]);
    }
}
