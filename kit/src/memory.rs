//! What the process keeps that it does not need: its own program's mapped code, and freed memory.
//!
//! The kernel maps 64 KiB around each place of the program that is touched for the first time,
//! and keeps it mapped. After the start most of that is code that will not run again: reading the
//! command line and certificates, opening files, the first election. Let go, it is the page
//! cache's alone, which the kernel takes back first when memory is short; what is still needed is
//! mapped again at its next use, without reading the disk.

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

/// Lets go of the mapped code of program and libraries, and of the program's constants. Returns how
/// much there is of it in all, in bytes.
///
/// Nothing else: these are mapped without the right to write, from the first moment on, so there is
/// nothing of the process's own in them that could be lost.
pub fn release_code() -> io::Result<usize> {
    let program = std::fs::read_link("/proc/self/exe")?;
    let program = program.to_string_lossy();
    let maps = std::fs::read_to_string("/proc/self/maps")?;
    let mut bytes = 0;
    for (from, to) in maps.lines().filter_map(|line| unwritten(line, &program)) {
        // SAFETY: the range is a mapping of this process, private, of a file, and never written;
        // its pages come back from the file with the same content.
        let done = unsafe { libc::madvise(from as *mut _, to - from, libc::MADV_DONTNEED) };
        if done != 0 {
            return Err(io::Error::last_os_error());
        }
        bytes += to - from;
    }
    Ok(bytes)
}

/// Where a line of `/proc/PID/maps` says that code or constants are (proc_pid_maps(5)). What the
/// loader has written, and made read-only afterwards, is not at a file's beginning.
fn unwritten(line: &str, program: &str) -> Option<(usize, usize)> {
    let mut words = line.splitn(6, ' ');
    let (range, rights, offset) = (words.next()?, words.next()?, words.next()?);
    let path = words.nth(2)?.trim_start();
    let is_constant = rights == "r--p" && path == program && offset.bytes().all(|b| b == b'0');
    if !(is_constant || rights == "r-xp" && path.starts_with('/')) {
        return None;
    }
    let (from, to) = range.split_once('-')?;
    let number = |text| usize::from_str_radix(text, 16).ok();
    Some((number(from)?, number(to)?))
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

    #[test]
    fn code_and_constants_are_what_was_never_written() {
        let check = |line: &str| unwritten(line, "/opt/a b/skiff");
        let code = "5581a0000000-5581a1000000 r-xp 00a00000 fe:00 42    /opt/a b/skiff";
        assert_eq!(check(code), Some((0x5581_a000_0000, 0x5581_a100_0000)));
        // Relocated at the start.
        assert_eq!(check(&code.replace("r-xp", "r--p")), None);
        let constants = code.replace("r-xp 00a00000", "r--p 00000000");
        assert_eq!(check(&constants), check(code));
        assert_eq!(check(&code.replace("r-xp", "rwxp")), None);
        assert_eq!(check(&code.replace("/opt/a b/skiff", "/lib/libc.so.6")), check(code));
        assert_eq!(check(&constants.replace("/opt/a b/skiff", "/lib/libc.so.6")), None);
        assert_eq!(check("7ffd00000000-7ffd00021000 rw-p 00000000 00:00 0    [stack]"), None);
        assert_eq!(check("7ffd00000000-7ffd00021000 r-xp 00000000 00:00 0 "), None);
    }

    #[test]
    fn the_program_goes_on_without_it() {
        assert!(release_code().expect("Linux") > 0);
    }
}
