//! What a backup or a restore is doing, for the thread that shows it and that may interrupt it.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skiff_archive::{Entry, Error, Metadata, Sink};
use tokio_util::sync::CancellationToken;

use super::BackupError;
use crate::report::Line;
use crate::target::Target;

const SLEEP_STEP: Duration = Duration::from_millis(100);

pub struct Progress {
    pub interrupt: CancellationToken,
    step: Mutex<String>,
    bytes: AtomicU64,
    report: fn(&str),
}

impl Progress {
    /// `report` gets a line for each finished step and each warning.
    pub fn new(report: fn(&str)) -> Self {
        Self {
            interrupt: CancellationToken::new(),
            step: Mutex::default(),
            bytes: 0.into(),
            report,
        }
    }

    /// The current step, and how much of its archive has been transferred.
    pub fn line(&self) -> String {
        let step = self.step.lock();
        match self.bytes.load(Ordering::Relaxed) {
            0 => step.clone(),
            bytes => format!("{step}: {}", format_bytes(bytes)),
        }
    }

    pub fn begin(&self, step: String) {
        *self.step.lock() = step;
        self.set_bytes(0);
    }

    /// For a transfer that does not pass through this process.
    pub(super) fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Reports the current step as finished, and returns its bytes.
    pub(super) fn finish(&self) -> u64 {
        self.report(&self.line());
        self.bytes.load(Ordering::Relaxed)
    }

    /// Like `finish`, with the size of what the step has dealt with.
    pub(super) fn finish_with(&self, bytes: u64) {
        self.report(&format!("{}: {}", self.step.lock(), format_bytes(bytes)));
    }

    pub(crate) fn report(&self, line: &str) {
        (self.report)(line);
    }

    pub fn warn(&self, warning: &str) {
        self.report(&Line::Warning(warning).to_string());
    }

    /// Counts the bytes of a stream, and fails it after an interrupt.
    pub(super) fn track<T>(&self, stream: T) -> Tracked<'_, T> {
        Tracked { progress: self, stream }
    }

    /// Lets an interrupt end the wait for the target's server.
    pub(super) fn observe(&self, target: &Target) {
        target.observe(self.interrupt.clone(), self.report);
    }

    pub(super) fn sleep(&self, duration: Duration) -> Result<(), BackupError> {
        let start = Instant::now();
        while start.elapsed() < duration && !self.interrupt.is_cancelled() {
            std::thread::sleep(SLEEP_STEP);
        }
        if self.interrupt.is_cancelled() { Err(BackupError::Interrupted) } else { Ok(()) }
    }

    pub(super) fn add(&self, bytes: usize) -> io::Result<usize> {
        if self.interrupt.is_cancelled() {
            return Err(io::Error::other("interrupted"));
        }
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(bytes)
    }
}

pub struct Tracked<'a, T> {
    progress: &'a Progress,
    stream: T,
}

impl<T: Read> Read for Tracked<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.progress.add(self.stream.read(buffer)?)
    }
}

impl<T: Write> Write for Tracked<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress.add(self.stream.write(bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl Sink for Tracked<'_, &mut dyn Sink> {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        self.progress.add(0).map_err(Error::Output)?;
        self.stream.begin(entry)
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        self.progress.add(bytes.len()).map_err(Error::Output)?;
        self.stream.data(offset, bytes)
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), Error> {
        self.stream.end(metadata)
    }
}

pub fn format_bytes(bytes: u64) -> String {
    let (shift, unit) = match bytes >> 20 {
        0 if bytes < 1024 => return format!("{bytes}B"),
        0 => (10, "KiB"),
        1..1024 => (20, "MiB"),
        _ => (30, "GiB"),
    };
    format!("{:.1}{unit}", bytes as f64 / f64::from(1 << shift))
}
