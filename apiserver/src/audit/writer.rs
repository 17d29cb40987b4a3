//! A bounded queue in front of a thread that writes the log. Requests never wait for it.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skiff_kit::metrics::{Counter, Page};
use tokio::sync::oneshot;

const MAX_QUEUED_BYTES: usize = 32 << 20;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub struct Writer {
    queue: mpsc::Sender<Message>,
    shared: Arc<Shared>,
}

enum Message {
    Line(Box<[u8]>),
    Flush(oneshot::Sender<()>),
}

#[derive(Default)]
struct Shared {
    queued_bytes: AtomicUsize,
    events: Counter,
    dropped: Counter,
    last_warning: Mutex<Option<Instant>>,
}

impl Writer {
    /// The thread ends when the writer is dropped.
    pub fn start(
        mut write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, messages) = mpsc::channel();
        let writer = Self { queue, shared: Arc::default() };
        let shared = writer.shared.clone();
        std::thread::Builder::new().name("audit".into()).spawn(move || {
            for message in messages {
                match message {
                    Message::Line(line) => {
                        if let Err(error) = write(&line) {
                            shared.count_drop(&error.to_string());
                        }
                        shared.queued_bytes.fetch_sub(line.len(), Ordering::Relaxed);
                    }
                    Message::Flush(done) => done.send(()).unwrap_or_default(),
                }
            }
        })?;
        Ok(writer)
    }

    pub fn send(&self, line: Vec<u8>) {
        let (shared, bytes) = (&self.shared, line.len());
        shared.events.increment();
        let queued = shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if queued > MAX_QUEUED_BYTES || self.queue.send(Message::Line(line.into())).is_err() {
            shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            shared.count_drop("events arrive faster than they can be written");
        }
    }

    /// Waits until all events sent so far are written or dropped.
    pub async fn flush(&self) {
        let (done, wait) = oneshot::channel();
        if self.queue.send(Message::Flush(done)).is_ok() {
            wait.await.unwrap_or_default();
        }
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let Shared { events, dropped, .. } = &*self.shared;
        page.counter("apiserver_audit_event_total", "Audit events generated.", &[], events.get());
        let help = "Audit events that were dropped.";
        page.counter("apiserver_audit_error_total", help, &[("plugin", "log")], dropped.get());
    }
}

impl Shared {
    fn count_drop(&self, cause: &str) {
        self.dropped.increment();
        let mut last = self.last_warning.lock();
        if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last = Some(Instant::now());
            tracing::error!(total_dropped = self.dropped.get(), "dropping audit events: {cause}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_output_drops_what_exceeds_the_queue_and_recovers() {
        let (release, stall) = mpsc::channel::<()>();
        let (written, lines) = mpsc::channel();
        let writer = Writer::start(move |line| {
            stall.recv().unwrap_or_default();
            written.send(line[0]).map_err(io::Error::other)
        });
        let writer = writer.expect("a thread");
        (0..6).for_each(|number| writer.send(vec![number; MAX_QUEUED_BYTES / 4]));
        assert_eq!(writer.shared.dropped.get(), 2);
        drop(release);
        writer.flush().await;
        writer.send(vec![6]);
        writer.flush().await;
        assert_eq!(lines.try_iter().collect::<Vec<u8>>(), [0, 1, 2, 3, 6]);
    }

    #[tokio::test]
    async fn failed_writes_are_counted_and_free_the_queue() {
        let writer = Writer::start(|_| Err(io::ErrorKind::StorageFull.into())).expect("a thread");
        (0..3).for_each(|_| writer.send(b"{}\n".to_vec()));
        writer.flush().await;
        assert_eq!(writer.shared.queued_bytes.load(Ordering::Relaxed), 0);
        let mut page = Page::default();
        writer.write_metrics(&mut page);
        assert!(page.text().contains("apiserver_audit_error_total{plugin=\"log\"} 3\n"));
    }
}
