//! The kernel's notification that the wall clock was set. See timerfd_create(2).

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Only the timer's cancellation is of interest, so it expires long after any wait.
const EXPIRY: Duration = Duration::from_secs(24 * 3600);

pub struct Timer(OwnedFd);

impl Timer {
    pub fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointer.
        let fd = check(unsafe { libc::timerfd_create(libc::CLOCK_REALTIME, libc::TFD_CLOEXEC) })?;
        // SAFETY: the descriptor is new, so nothing else owns it.
        let timer = Self(unsafe { OwnedFd::from_raw_fd(fd) });
        let expiry = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + EXPIRY;
        // SAFETY: the struct has only integers, for which zero is valid.
        let mut once: libc::itimerspec = unsafe { std::mem::zeroed() };
        once.it_value.tv_sec = expiry.as_secs().try_into().map_err(io::Error::other)?;
        let flags = libc::TFD_TIMER_ABSTIME | libc::TFD_TIMER_CANCEL_ON_SET;
        // SAFETY: `once` outlives the call, and the pointer for the old value may be null.
        check(unsafe { libc::timerfd_settime(fd, flags, &once, std::ptr::null_mut()) })?;
        Ok(timer)
    }

    /// Blocks until the clock is set, or for `timeout`.
    pub fn wait(self, timeout: Duration) -> io::Result<()> {
        let mut polled = libc::pollfd { fd: self.0.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let millis = timeout.as_millis().try_into().unwrap_or(libc::c_int::MAX);
        // SAFETY: the pointer is to one `pollfd`, which outlives the call.
        check(unsafe { libc::poll(&mut polled, 1, millis) }).map(drop)
    }
}

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
