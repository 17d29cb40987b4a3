//! Waiting for the wall clock. Unlike tokio's timers, these notice at once that the clock was set, or that the
//! machine has slept: a board without a battery boots in 1970, and learns the time seconds later (timerfd_create(2)).

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::libc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Where the kernel gives no timer, the clock is read this often.
const WITHOUT_TIMER: Duration = Duration::from_secs(60);

/// Returns when the clock shows this time, or a later one.
pub async fn until(time: SystemTime) {
    until_outside(UNIX_EPOCH..time).await;
}

/// Returns when the clock has reached the end of the span, or was set back before its start.
pub async fn until_outside(span: Range<SystemTime>) {
    loop {
        // The timer comes first, so that no setting of the clock falls between reading and waiting.
        let timer = Timer::at(span.end);
        let now = SystemTime::now();
        if !span.contains(&now) {
            return;
        }
        let waited = async { timer?.rung().await };
        if let Err(error) = waited.await {
            tracing::debug!(%error, "cannot use a wall-clock timer, polling instead");
            let left = span.end.duration_since(now).unwrap_or_default();
            tokio::time::sleep(left.min(WITHOUT_TIMER)).await;
        }
    }
}

/// Rings at its time, and when the clock is set.
struct Timer(AsyncFd<File>);

impl Timer {
    fn at(time: SystemTime) -> io::Result<Self> {
        let flags = libc::TFD_NONBLOCK | libc::TFD_CLOEXEC;
        // SAFETY: the call takes no pointer, and nobody else owns the descriptor that it makes.
        let file = unsafe {
            File::from_raw_fd(Errno::result(libc::timerfd_create(libc::CLOCK_REALTIME, flags))?)
        };
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let once = libc::itimerspec {
            it_value: *nix::sys::time::TimeSpec::from(since_epoch).as_ref(),
            it_interval: *nix::sys::time::TimeSpec::new(0, 0).as_ref(),
        };
        let flags = libc::TFD_TIMER_ABSTIME | libc::TFD_TIMER_CANCEL_ON_SET;
        // SAFETY: `once` outlives the call, and the place for the old value may be null.
        Errno::result(unsafe {
            libc::timerfd_settime(file.as_raw_fd(), flags, &once, std::ptr::null_mut())
        })?;
        // SAFETY: the file owns its descriptor, and nobody replaces or closes it while the AsyncFd has it.
        Ok(Self(unsafe { AsyncFd::register(file) }?))
    }

    async fn rung(&self) -> io::Result<()> {
        match self.0.async_io(Interest::READABLE, |mut file| file.read(&mut [0; 8])).await {
            Err(error) if error.raw_os_error() != Some(libc::ECANCELED) => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn the_kernels_timer_rings_at_its_time() {
        let time = SystemTime::now() + Duration::from_millis(50);
        Timer::at(time).expect("a timer").rung().await.expect("rings");
        assert!(SystemTime::now() >= time);
    }

    #[tokio::test]
    async fn a_clock_before_the_span_is_outside_of_it() {
        let now = SystemTime::now();
        assert!(until_outside(now + HOUR..now + 2 * HOUR).now_or_never().is_some());
        assert!(until_outside(now - 2 * HOUR..now - HOUR).now_or_never().is_some());
        assert!(until_outside(now - HOUR..now + HOUR).now_or_never().is_none());
    }
}
