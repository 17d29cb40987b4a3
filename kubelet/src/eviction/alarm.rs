//! Kernel notifications that memory may be running out, so that an idle node need not poll for it.
//!
//! | | Pods grow | The host runs short for any reason |
//! |---|---|---|
//! | cgroup v1 | A usage threshold on the cgroup of all pods | `memory.pressure_level`, on reclaim |
//! | cgroup v2 | `memory.high` on that cgroup, which also slows the growth | A PSI trigger |

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use skiff_kit::edge;
use skiff_kit::inotify::FolderWatch;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::cgroup::{Group, MemoryUsage};
use super::tracker::Headroom;

/// The fastest growth that is expected. It bounds how often notifications are handled, since heavy
/// file I/O causes them all the time.
const MAX_GROWTH_BYTES_PER_SECOND: f64 = (4u64 << 30) as f64;
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// The kernel counts usage in batches, so a closer threshold would fire by chance.
const MIN_STEP_BYTES: i64 = 1 << 20;
const MAX_OVERSHOOT_BYTES: i64 = 64 << 20;
/// 100 ms of stalls within 2 s, the shortest window that needs no capability.
const PSI_TRIGGER: &[u8] = b"some 100000 2000000\0";

pub struct MemoryAlarm {
    pods: Group,
    host: Option<Notification>,
    /// cgroup v1: the usage at which the notification fires.
    threshold: Option<(i64, Notification)>,
    /// cgroup v2.
    events: Option<FolderWatch>,
    pause: Duration,
}

impl MemoryAlarm {
    /// Notifications that the kernel does not offer are left to the periodic check.
    pub fn new(root: &Group, pods: Group) -> Self {
        let (host, events) = if pods.version_2 {
            let events = FolderWatch::new(&pods.path.join("memory.events.local"));
            (psi_trigger(), available("memory.events", events))
        } else {
            let reclaim = register(root, "memory.pressure_level", "low,hierarchy");
            (reclaim.and_then(|fd| Notification::new(fd, Interest::READABLE)), None)
        };
        let host = available("host memory pressure", host);
        Self { pods, host, threshold: None, events, pause: MIN_PAUSE }
    }

    /// Sets the alarm for when pods have used up `headroom`. `None`: all thresholds are met already.
    pub async fn arm(&mut self, headroom: Option<Headroom>, usage: Option<MemoryUsage>) {
        let seconds = |headroom: Headroom| headroom.amount as f64 / MAX_GROWTH_BYTES_PER_SECOND;
        self.pause = Duration::from_secs_f64(headroom.map_or(1.0, seconds)).max(MIN_PAUSE);
        let Some((headroom, usage)) = headroom.zip(usage) else { return self.disarm() };
        let armed = if self.pods.version_2 {
            self.set_high(headroom, usage).await
        } else {
            self.set_threshold(headroom, usage).await
        };
        if let Err(error) = armed {
            tracing::debug!("failed to set the memory notification: {error}");
        }
    }

    async fn set_high(&self, headroom: Headroom, usage: MemoryUsage) -> io::Result<()> {
        if self.events.is_none() {
            return Ok(());
        }
        // Above this level the kernel reclaims, and then throttles. It lies past the eviction
        // threshold, so that a pod is evicted instead of being throttled forever.
        let overshoot = (headroom.threshold / 2).min(MAX_OVERSHOOT_BYTES);
        let high = usage.unreclaimable + headroom.amount + overshoot;
        let pods = self.pods.clone();
        let set = move || pods.write("memory.high", &high.to_string()).map_err(io::Error::other);
        if usage.total <= high {
            return set();
        }
        // The write returns only when the kernel has reclaimed the excess page cache.
        edge::blocking("kubelet-eviction", "memory.high".into(), set).await?
    }

    async fn set_threshold(&mut self, headroom: Headroom, usage: MemoryUsage) -> io::Result<()> {
        // A registration takes milliseconds. Aiming halfway lets it outlast small changes.
        let step = (headroom.amount / 2).max(MIN_STEP_BYTES);
        let useful = usage.total + 1..=usage.total + 2 * step;
        if self.threshold.as_ref().is_some_and(|(level, _)| useful.contains(level)) {
            return Ok(());
        }
        let (pods, level) = (self.pods.clone(), usage.total + step);
        let set = move || register(&pods, "memory.usage_in_bytes", &level.to_string());
        let fd = edge::blocking("kubelet-eviction", "memory threshold".into(), set).await??;
        // The kernel reports only crossings after the registration. Usage that is close to the
        // level may have been above it at that moment.
        if self.pods.memory().is_some_and(|usage| usage.total >= level - step / 2) {
            nix::unistd::write(&fd, &1u64.to_ne_bytes())?;
        }
        self.threshold = Some((level, Notification::new(fd, Interest::READABLE)?));
        Ok(())
    }

    fn disarm(&mut self) {
        self.threshold = None;
        if let Err(error) = self.pods.remove_limit("memory.high", "max") {
            tracing::warn!("failed to remove the memory notification: {error}");
        }
    }

    /// Returns when memory should be measured again.
    pub async fn rung(&mut self) {
        let armed_at = tokio::time::Instant::now();
        let events = async { self.events.as_ref()?.changed().await.ok() };
        let threshold = async { self.threshold.as_ref()?.1.fired().await.ok() };
        let host = async { self.host.as_ref()?.fired().await.ok() };
        tokio::select! {
            // It fires once, halfway, so it needs no pause.
            Some(()) = threshold => {
                // The kernel samples usage. If it misses a short dip below the level, it does not
                // report the next crossing, so this registration cannot be used again.
                self.threshold = None;
                return;
            }
            Some(()) = events => {}
            Some(()) = host => {}
            else => std::future::pending().await,
        }
        tokio::time::sleep_until(armed_at + self.pause).await;
    }
}

impl Drop for MemoryAlarm {
    fn drop(&mut self) {
        self.disarm();
    }
}

fn available<T>(name: &str, source: io::Result<T>) -> Option<T> {
    let log = |error: &io::Error| {
        tracing::info!("no kernel notification for {name}; checking periodically: {error}");
    };
    source.inspect_err(log).ok()
}

/// A descriptor that the kernel signals. tokio's readiness is edge-triggered, so it is never read.
struct Notification {
    fd: AsyncFd<OwnedFd>,
    interest: Interest,
}

impl Notification {
    fn new(fd: OwnedFd, interest: Interest) -> io::Result<Self> {
        // SAFETY: the descriptor is owned, so it stays open while it is registered.
        Ok(Self { fd: unsafe { AsyncFd::register_with_interest(fd, interest) }?, interest })
    }

    async fn fired(&self) -> io::Result<()> {
        self.fd.ready(self.interest).await?.clear_ready();
        Ok(())
    }
}

/// Registers an eventfd for a file of a v1 cgroup. Closing it ends the registration.
fn register(group: &Group, file: &str, argument: &str) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let fd = Errno::result(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })?;
    // SAFETY: the descriptor is new and has no other owner.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    let watched = File::open(group.path.join(file))?;
    let request = format!("{} {} {argument}", fd.as_raw_fd(), watched.as_raw_fd());
    fs::write(group.path.join("cgroup.event_control"), request)?;
    Ok(fd)
}

fn psi_trigger() -> io::Result<Notification> {
    let mut file = File::options().read(true).write(true).open("/proc/pressure/memory")?;
    file.write_all(PSI_TRIGGER)?;
    Notification::new(file.into(), Interest::PRIORITY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1 << 20;

    /// Arms a cgroup v1 alarm with 8 MiB of headroom, and returns the last registered level.
    async fn arm_at(alarm: &mut MemoryAlarm, total: i64) -> i64 {
        let usage = MemoryUsage { total, working_set: total, unreclaimable: total };
        alarm.arm(Some(Headroom { amount: 8 * MIB, threshold: MIB }), Some(usage)).await;
        let request = fs::read_to_string(alarm.pods.path.join("cgroup.event_control"));
        request.expect("reads").rsplit(' ').next().expect("a level").parse().expect("a number")
    }

    #[tokio::test]
    async fn on_version_1_a_dip_below_the_level_does_not_silence_the_alarm() {
        // The usage right after the registration: at the level, or already back below it.
        for usage in [4 * MIB, 3 * MIB] {
            let dir = tempfile::tempdir().expect("a directory");
            let pods = Group { path: dir.path().to_owned(), version_2: false };
            pods.write("memory.stat", "").expect("writes");
            pods.write("memory.usage_in_bytes", &usage.to_string()).expect("writes");
            let mut alarm = MemoryAlarm::new(&pods, pods.clone());
            assert_eq!(arm_at(&mut alarm, 0).await, 4 * MIB);
            tokio::time::timeout(Duration::from_secs(60), alarm.rung()).await.expect("it rings");
            assert_eq!(arm_at(&mut alarm, 3 * MIB).await, 7 * MIB, "a fired level is replaced");
            assert_eq!(arm_at(&mut alarm, 4 * MIB).await, 7 * MIB, "any other is kept");
        }
    }

    #[tokio::test]
    async fn on_version_2_memory_high_lies_past_the_threshold_until_the_alarm_is_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let pods = Group { path: dir.path().to_owned(), version_2: true };
        pods.write("memory.events.local", "high 0").expect("writes");
        let high = || fs::read_to_string(dir.path().join("memory.high")).expect("reads");
        let mut alarm = MemoryAlarm::new(&pods, pods.clone());
        let usage = MemoryUsage { total: 900, working_set: 500, unreclaimable: 300 };
        alarm.arm(Some(Headroom { amount: 1000, threshold: 100 }), Some(usage)).await;
        assert_eq!(high(), "1350");
        alarm.arm(Some(Headroom { amount: 10, threshold: 100 }), Some(usage)).await;
        assert_eq!(high(), "360", "below the current usage");
        pods.write("memory.events.local", "high 1").expect("writes");
        tokio::time::timeout(Duration::from_secs(60), alarm.rung()).await.expect("the alarm rings");
        drop(alarm);
        assert_eq!(high(), "max");
    }
}
