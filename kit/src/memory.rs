//! What the process keeps that it does not need: its own program's mapped code, and freed memory.
//!
//! The kernel maps 64 KiB around each place of the program that is touched for the first time,
//! and keeps it mapped. After the start most of that is code that will not run again: reading the
//! command line and certificates, opening files, the first election. Let go, it is the page
//! cache's alone, which the kernel takes back first when memory is short; what is still needed is
//! mapped again at its next use, without reading the disk.

mod allocator;

use std::io;

pub use allocator::Allocator;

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

/// The runtime of a server or an agent. Call it before the process starts its first thread.
pub fn server_runtime() -> io::Result<tokio::runtime::Runtime> {
    let workers = workers_for(std::thread::available_parallelism().map_or(1, usize::from));
    configure_allocator(workers);
    // A worker's first flush enables its cache. Threads for blocking calls never park, and get none.
    allocator::request_flush();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers.into())
        .on_thread_park(allocator::flush_if_requested)
        .on_thread_stop(allocator::disable_cache)
        .enable_all()
        .build()
}

/// Half of the CPUs, because each worker costs memory and the pods need the rest.
fn workers_for(cpus: usize) -> u8 {
    (cpus / 2).clamp(2, 16) as u8
}

/// Sets the allocator up for a server that is to stay small (mallopt(3)). To be called before the
/// first thread: an arena is a thread's for good.
fn configure_allocator(workers: u8) {
    #[cfg(target_env = "gnu")]
    for (setting, value) in [
        // One for each worker. Each arena keeps free memory of its own.
        (libc::M_ARENA_MAX, workers.into()),
        // Larger buffers are mapped alone, and go back when they are freed. Left to itself the
        // allocator raises this limit after the first such buffer, and the next one grows the heap.
        (libc::M_MMAP_THRESHOLD, 256 << 10),
        (libc::M_TRIM_THRESHOLD, 1 << 20),
        // Small free pieces join their neighbours at once, so that whole pages become free.
        (libc::M_MXFAST, 0),
    ] {
        // SAFETY: sets a number of the allocator's.
        unsafe { libc::mallopt(setting, value) };
    }
}

/// Gives freed memory back to the system. The allocator does so by itself only from the end of
/// its heap, so that one small object there keeps all the pages before it. Takes about a
/// millisecond for ten megabytes: for when a load is over.
pub fn give_back() {
    allocator::request_flush();
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointers, and the allocator holds its own locks.
    unsafe {
        libc::malloc_trim(0);
    }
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
