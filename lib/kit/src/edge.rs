//! The edges at which a panic ends. Behind each is the work on one object (a pod, a probe, a
//! volume, a request), which fails with `Panicked` as with any error; or a loop that serves all
//! of them, which begins again after a pause.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::soft_limit::SoftLimit;
use crate::backoff::Backoff;
use crate::panics::{self, Panicked};

const THREADS_PER_PART: usize = 4;
/// Blocking work that takes longer no longer counts toward the limit.
const SLOW_WORK: Duration = Duration::from_millis(500);
static LIMITS: Mutex<BTreeMap<&str, Arc<SoftLimit>>> = Mutex::new(BTreeMap::new());

const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(60);
/// Who went on for so long begins the curve again.
const FORGIVEN_AFTER: Duration = Duration::from_secs(600);

/// As `panics::caught`, told at once; a drill may panic here.
pub async fn caught<T>(
    part: &str,
    object: impl Display + Sync,
    work: impl Future<Output = T> + Send,
) -> Result<T, Panicked> {
    let drilled = async {
        panics::drill(part, &object);
        work.await
    };
    panics::caught(drilled).await.inspect_err(|panicked| panicked.tell(part, &object))
}

/// Runs blocking work on another thread, and returns a panic as an error.
///
/// Each `part` has its own limit of threads. So work for thousands of pods needs only a few, and
/// slow volumes do not delay an eviction.
pub async fn blocking<T: Send + 'static>(
    part: &'static str,
    object: String,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let limit = LIMITS.lock().entry(part).or_insert_with(new_limit).clone();
    let span = tracing::Span::current();
    let caught = move || {
        let _span = span.enter();
        let drilled = || {
            panics::drill(part, &object);
            // While pods keep coming, this thread never ends, and keeps free pages of every size.
            #[cfg(all(target_os = "linux", feature = "memory"))]
            crate::memory::collect_if_requested();
            work()
        };
        panics::catch(drilled).inspect_err(|panicked| panicked.tell(part, &object))
    };
    let done = Box::pin(limit.run(async { tokio::task::spawn_blocking(caught).await }));
    done.await.map_err(io::Error::other)?.map_err(io::Error::other)
}

fn new_limit() -> Arc<SoftLimit> {
    Arc::new(SoftLimit::new(THREADS_PER_PART, SLOW_WORK))
}

/// Runs what never ends by itself, again and again if it panics.
pub async fn forever<T, F: Future<Output = T> + Send>(
    part: &str,
    object: impl Display + Sync,
    mut begin: impl FnMut() -> F,
) -> T {
    let mut pauses = Pauses::default();
    loop {
        let begun = Instant::now();
        match caught(part, &object, begin()).await {
            Ok(ended) => return ended,
            Err(_) => tokio::time::sleep(pauses.after(begun.elapsed())).await,
        }
    }
}

/// How long to wait after each panic: the longer the more there are.
pub struct Pauses(Backoff);

impl Default for Pauses {
    fn default() -> Self {
        Self(Backoff::new(FIRST_RETRY, LAST_RETRY))
    }
}

impl Pauses {
    pub fn after(&mut self, ran: Duration) -> Duration {
        if ran > FORGIVEN_AFTER {
            self.0.reset();
        }
        self.0.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_that_panics_is_an_error() {
        let before = panics::count();
        let why = blocking("kubelet-volume", "default/web".into(), || {
            std::env::var("SKIFF_NO_SUCH_VARIABLE").expect("a volume")
        });
        let why = why.await.expect_err("panics").to_string();
        assert!(
            why.starts_with("internal error (a panic at ") && why.contains("a volume"),
            "{why}"
        );
        assert!(panics::count() > before);
        assert_eq!(blocking("kubelet-volume", "x".into(), || 1).await.expect("works"), 1);
    }

    /// The paused clock stands still while a thread works, so no work counts as slow.
    #[tokio::test(start_paused = true)]
    async fn work_for_many_objects_runs_on_few_threads() {
        use std::sync::atomic::AtomicUsize;
        use std::sync::atomic::Ordering::SeqCst;
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        let work = || {
            let count = RUNNING.fetch_add(1, SeqCst) + 1;
            std::thread::sleep(Duration::from_millis(2));
            RUNNING.fetch_sub(1, SeqCst);
            count
        };
        let all = (0..100).map(|pod| blocking("test", pod.to_string(), work));
        let counts = futures_util::future::try_join_all(all).await.expect("works");
        assert!(counts.iter().all(|count| *count <= THREADS_PER_PART), "{counts:?}");
    }

    #[tokio::test]
    async fn what_serves_all_begins_again() {
        let mut begun = 0;
        let ended = forever("kubelet", "everything", || {
            begun += 1;
            let which = begun;
            async move {
                assert!(which > 1, "not yet");
                which
            }
        });
        assert_eq!(ended.await, 2);
    }

    #[test]
    fn pauses_grow_and_are_forgiven() {
        let mut pauses = Pauses::default();
        let short = Duration::from_secs(1);
        assert_eq!(pauses.after(short), FIRST_RETRY);
        assert_eq!(pauses.after(short), FIRST_RETRY * 2);
        assert_eq!(pauses.after(Duration::from_secs(601)), FIRST_RETRY);
    }
}
