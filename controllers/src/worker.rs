//! Workers that take keys from a controller's queue and reconcile them. A reconcile that
//! panics is one that failed: told, and tried again after a pause, while the others go on.

use std::fmt::{self, Display};
use std::future::Future;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use skiff_client::Queue;
use skiff_client::queue::Counts;
use skiff_kit::clock::Steps;
use skiff_kit::metrics::{self, Histogram, Page};
use skiff_kit::panics::{self, Panicked};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::timers::Timers;
use crate::write::{Chain, Failure};

/// Bounds of the histogram of a reconcile's duration.
const WORK_SECONDS: &[f64] = &[0.00001, 0.0001, 0.001, 0.01, 0.1, 1.0, 10.0];

/// What a controller does for each key of its queue. A key carries no data; the reconcile reads
/// what is there now, so repeats are harmless.
pub trait Reconcile: Send + Sync + 'static {
    type Key: Clone + Eq + Hash + Display + Send + Sync + 'static;
    /// Workers beyond these are of no use, or do harm.
    const MAX_WORKERS: usize = usize::MAX;
    /// So many times the usual number of workers, for short steps that mostly wait for the disk.
    const OVERBOOKED: usize = 1;

    fn reconcile(
        &self,
        key: &Self::Key,
    ) -> impl Future<Output = std::result::Result<Activation, Failure>> + Send;
}

/// What one reconcile came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activation {
    /// How much there was to do.
    pub actions: usize,
    /// When to look again though nothing happens. Counts until the key's next activation.
    pub recheck: Option<Duration>,
}

impl Activation {
    pub fn of(actions: usize) -> Self {
        Self { actions, recheck: None }
    }

    pub fn recheck(self, after: impl Into<Option<Duration>>) -> Self {
        Self { recheck: after.into(), ..self }
    }

    /// Keeps an earlier recheck.
    pub fn at_latest(self, after: Option<Duration>) -> Self {
        self.recheck(self.recheck.into_iter().chain(after).min())
    }
}

impl Display for Activation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.actions {
            0 => f.write_str("nothing to do")?,
            1 => f.write_str("1 action")?,
            many => write!(f, "{many} actions")?,
        }
        match self.recheck {
            Some(after) => write!(f, ", requeued after {after:.1?}"),
            None => Ok(()),
        }
    }
}

/// A controller of whatever keys.
pub trait Controller: Send + Sync {
    /// Starts workers and timers. On shutdown each worker finishes the key at hand.
    fn start(
        self: Arc<Self>,
        tasks: &mut JoinSet<()>,
        workers: usize,
        shutdown: &CancellationToken,
    );
}

/// Reconciles the keys of a queue.
pub struct Workers<R: Reconcile> {
    /// For logs and metrics.
    name: &'static str,
    pub controller: Arc<R>,
    queue: Arc<Queue<R::Key>>,
    timers: Option<Arc<Timers<R::Key>>>,
}

impl<R: Reconcile> Workers<R> {
    pub fn new(name: &'static str, controller: &Arc<R>, queue: &Arc<Queue<R::Key>>) -> Arc<Self> {
        Arc::new(Self { name, controller: controller.clone(), queue: queue.clone(), timers: None })
    }

    /// Works on the queue of `timers`, and runs them.
    pub fn timed(
        name: &'static str,
        controller: &Arc<R>,
        timers: &Arc<Timers<R::Key>>,
    ) -> Arc<Self> {
        let (controller, queue) = (controller.clone(), timers.queue.clone());
        Arc::new(Self { name, controller, queue, timers: Some(timers.clone()) })
    }
}

impl<R: Reconcile> Controller for Workers<R> {
    fn start(
        self: Arc<Self>,
        tasks: &mut JoinSet<()>,
        workers: usize,
        shutdown: &CancellationToken,
    ) {
        let rechecks = Timers::new(&self.queue);
        for timers in self.timers.iter().chain([&rechecks]) {
            let (timers, shutdown) = (timers.clone(), shutdown.clone());
            tasks.spawn(async move { timers.run(&shutdown).await }.boxed());
        }
        let took = Arc::new(Histogram::new(WORK_SECONDS));
        let (name, queue, shown) = (self.name, self.queue.clone(), took.clone());
        let registration = Arc::new(metrics::register(move |page| {
            write_metrics(page, name, queue.counts(), &shown)
        }));
        for _ in 0..(workers * R::OVERBOOKED).min(R::MAX_WORKERS) {
            let (this, rechecks) = (self.clone(), rechecks.clone());
            let (shutdown, took) = (shutdown.clone(), took.clone());
            let registration = registration.clone();
            let working = async move {
                // The metrics are shown until the last worker ends.
                let _registration = registration;
                while let Some(key) = shutdown.run_until_cancelled(this.queue.get()).await {
                    let begin = Instant::now();
                    work(&this, &rechecks, key).await;
                    took.observe(begin.elapsed().as_secs_f64());
                }
            };
            // A task of one type for the workers of all controllers.
            tasks.spawn(working.boxed());
        }
    }
}

/// Under the names of client-go's work queues.
fn write_metrics(page: &mut Page, name: &str, counts: Counts, took: &Histogram) {
    let labels = &[("name", name)];
    page.gauge(
        "workqueue_depth",
        "Current depth of the controller's work queue.",
        labels,
        counts.depth,
    );
    page.counter(
        "workqueue_adds_total",
        "Keys added to the controller's work queue.",
        labels,
        counts.adds,
    );
    page.counter(
        "workqueue_retries_total",
        "Keys requeued after a failed reconcile.",
        labels,
        counts.retries,
    );
    page.histogram(
        "workqueue_work_duration_seconds",
        "Duration of a reconcile in seconds.",
        labels,
        took,
    );
}

async fn work<R: Reconcile>(workers: &Workers<R>, rechecks: &Timers<R::Key>, key: R::Key) {
    let Workers { name, controller, queue, .. } = workers;
    let work = async {
        panics::drill(name, &key);
        controller.reconcile(&key).await
    };
    let steps = Steps::subscribe();
    let span = tracing::info_span!("reconcile", controller = %name, object = %key);
    let outcome = panics::caught(work).instrument(span.clone()).await;
    match span.in_scope(|| judge(name, &key, outcome)) {
        Next::Done { recheck } => {
            // A delay that was computed before a step of the clock may be wrong.
            let is_outdated = steps.is_pending();
            rechecks.set(&key, recheck.map(|wait| if is_outdated { Duration::ZERO } else { wait }));
            queue.forget(&key);
        }
        Next::Never => queue.forget(&key),
        Next::Again => queue.retry(key.clone()),
    }
    queue.done(&key);
}

/// What follows a reconcile for its key.
enum Next {
    Done { recheck: Option<Duration> },
    Never,
    Again,
}

/// Tells what a reconcile came to.
fn judge(
    controller: &str,
    key: &dyn Display,
    outcome: Result<Result<Activation, Failure>, Panicked>,
) -> Next {
    let outcome = outcome.unwrap_or_else(|panicked| {
        panicked.tell(controller, key);
        Err(Failure::Panic(Box::new(panicked)))
    });
    match outcome {
        Ok(activation) => {
            tracing::debug!(controller, %key, "{activation}");
            Next::Done { recheck: activation.recheck }
        }
        Err(failure) if failure.is_namespace_terminating() => {
            tracing::debug!(controller, %key, "skipped, the namespace is terminating: {}", Chain(&failure));
            Next::Never
        }
        Err(failure) => {
            let why = Chain(&failure);
            if failure.is_race() {
                tracing::debug!(controller, %key, "reconcile failed, retrying: {why}");
            } else {
                tracing::warn!(controller, %key, "reconcile failed, retrying: {why}");
            }
            Next::Again
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use parking_lot::Mutex;

    use super::*;

    /// Panics over one key as often as it is told to.
    struct Trial {
        panics: usize,
        tries: Mutex<HashMap<&'static str, usize>>,
        done: tokio::sync::mpsc::UnboundedSender<&'static str>,
    }

    impl Reconcile for Trial {
        type Key = &'static str;

        async fn reconcile(&self, key: &&'static str) -> crate::write::Result<Activation> {
            tokio::task::yield_now().await;
            // Held while it panics.
            let mut tries = self.tries.lock();
            *tries.entry(key).or_default() += 1;
            let tried = tries[key];
            assert!(*key != "bad" || tried > self.panics, "over and over");
            drop(tries);
            self.done.send(key).expect("the test listens");
            let once = *key == "again" && tried == 1;
            Ok(Activation::of(tried).recheck(once.then_some(Duration::from_secs(60))))
        }
    }

    type Seen = tokio::sync::mpsc::UnboundedReceiver<&'static str>;

    fn start() -> (Arc<Queue<&'static str>>, Seen, JoinSet<()>, CancellationToken) {
        let (done, seen) = tokio::sync::mpsc::unbounded_channel();
        let (queue, tries) = (Queue::new(), Mutex::default());
        let controller = Arc::new(Trial { panics: 5, tries, done });
        let (mut tasks, shutdown) = (JoinSet::new(), CancellationToken::new());
        Workers::new("test", &controller, &queue).start(&mut tasks, 1, &shutdown);
        (queue, seen, tasks, shutdown)
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_is_a_failure_of_its_key_alone() {
        let (queue, mut seen, mut tasks, shutdown) = start();
        let (before, begin) = (panics::count(), tokio::time::Instant::now());
        queue.add("bad");
        queue.add("good");
        assert_eq!(seen.recv().await, Some("good"));
        assert_eq!(seen.recv().await, Some("bad"));
        // 5, 10, 20, 40 and 80 ms.
        let waited = begin.elapsed();
        assert!(waited.as_millis() >= 155, "it backs off: {waited:?}");
        assert!(panics::count() >= before + 5, "counted");
        queue.add("good");
        assert_eq!(seen.recv().await, Some("good"));
        shutdown.cancel();
        while let Some(ended) = tasks.join_next().await {
            ended.expect("ends with its token");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_looked_at_again_when_it_asks_for_it() {
        let (queue, mut seen, _tasks, _shutdown) = start();
        let begin = tokio::time::Instant::now();
        queue.add("again");
        assert_eq!(seen.recv().await, Some("again"));
        assert_eq!(seen.recv().await, Some("again"));
        assert_eq!(begin.elapsed().as_secs(), 60);
        let silence = tokio::time::timeout(Duration::from_secs(3600), seen.recv());
        assert!(silence.await.is_err(), "it asked for it once");
    }

    #[test]
    fn an_activation_can_be_shown() {
        let shown = |actions, secs: Option<u64>| {
            Activation::of(actions).recheck(secs.map(Duration::from_secs)).to_string()
        };
        assert_eq!(shown(0, None), "nothing to do");
        assert_eq!(shown(1, None), "1 action");
        assert_eq!(shown(3, Some(5)), "3 actions, requeued after 5.0s");
    }
}
