//! Replaces getrandom(2), from which the standard library takes the keys of its hash maps and tokio
//! its seeds. A thread that simulates gets constant bytes. All others get real ones, because other
//! tests in this program generate private keys.

use std::cell::Cell;

use nix::libc;

thread_local! {
    static IS_CONSTANT: Cell<bool> = const { Cell::new(false) };
}

/// Must be called before the thread creates its first hash map.
pub fn make_constant() {
    IS_CONSTANT.set(true);
}

/// # Safety
/// As getrandom(2): `buffer` must be valid for writes of `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize {
    if !IS_CONSTANT.get() {
        // SAFETY: the caller guarantees what the system call requires.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
    }
    if len > 0 {
        // SAFETY: the caller guarantees that the buffer is large enough.
        unsafe { std::ptr::write_bytes(buffer, 0x5a, len) };
    }
    len as isize
}
