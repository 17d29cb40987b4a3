//! The wall clock of the cluster. libfaketime adds the days in a file to the real time.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::time_provider::TimeProvider;

const DAY_SECONDS: u64 = 24 * 3600;
/// How long a process uses the day that it has read.
const CACHE_SECONDS: u64 = 1;

#[derive(Debug)]
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
    day: AtomicU64,
    /// The processes for which the library has created files in `/dev/shm`.
    users: Mutex<Vec<u32>>,
}

impl Clock {
    pub fn new(dir: &Path) -> Self {
        let architectures = std::fs::read_dir("/usr/lib").expect("/usr/lib").flatten();
        let library = architectures
            .map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"))
            .find(|path| path.exists())
            .expect("libfaketime is missing: run deploy/install.sh --test");
        let clock = Self { library, file: dir.join("day"), day: 0.into(), users: Mutex::default() };
        clock.write(0);
        clock
    }

    pub fn day(&self) -> u64 {
        self.day.load(Ordering::Relaxed)
    }

    /// Returns when every process sees the new day.
    pub fn set_day(&self, day: u64) {
        self.write(day);
        // The library compares whole seconds.
        std::thread::sleep(Duration::from_secs(CACHE_SECONDS + 1));
    }

    fn write(&self, day: u64) {
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("+{day}d\n")).expect("writes the day");
        std::fs::rename(new, &self.file).expect("replaces the day");
        self.day.store(day, Ordering::Relaxed);
    }

    pub fn now(&self) -> SystemTime {
        SystemTime::now() + Duration::from_secs(self.day() * DAY_SECONDS)
    }

    /// The last day on which the clock shows less than `time`.
    pub fn day_before(time: SystemTime) -> u64 {
        time.duration_since(SystemTime::now()).unwrap_or_default().as_secs() / DAY_SECONDS
    }

    /// The arguments of `env` that make a program use this clock.
    pub fn variables(&self) -> [String; 5] {
        [
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file.display()),
            format!("FAKETIME_CACHE_DURATION={CACHE_SECONDS}"),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            "NO_FAKE_STAT=1".to_owned(),
        ]
    }

    /// Records a process that may be killed before the library has removed its files.
    pub fn clean_up_after(&self, pid: u32) {
        self.users.lock().push(pid);
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        self.now().duration_since(UNIX_EPOCH).ok().map(UnixTime::since_unix_epoch)
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        for pid in self.users.get_mut() {
            if !Path::new(&format!("/proc/{pid}")).exists() {
                let _ = std::fs::remove_file(format!("/dev/shm/faketime_shm_{pid}"));
                let _ = std::fs::remove_file(format!("/dev/shm/sem.faketime_sem_{pid}"));
            }
        }
    }
}
