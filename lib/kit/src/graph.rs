//! The parts of a process as a graph: each starts when what it needs is ready, and all stop
//! in the opposite order, except those that are named to stop last.
//!
//! ```text
//!   store ──▶ apiserver ──▶ controllers, scheduler, proxy, ingress
//!                  └──────▶ kubelet ◀── containerd
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::panics;

type Run =
    Box<dyn FnOnce(Context) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> + Send>;

/// How long one part may take to stop before it is left behind.
const STOP_LIMIT: Duration = Duration::from_secs(15);

/// What a part gets: a way to say that it is ready, and the sign to stop.
pub struct Context {
    name: &'static str,
    signals: mpsc::UnboundedSender<Signal>,
    pub shutdown: CancellationToken,
}

impl Context {
    /// To be called when the part serves: those that need it may start then.
    pub fn ready(&self) -> Box<dyn FnOnce() + Send> {
        let (name, signals) = (self.name, self.signals.clone());
        // Nobody listens any more when the process already stops.
        Box::new(move || drop(signals.send(Signal::Ready(name))))
    }
}

/// At most two a part: ready, ended.
enum Signal {
    Ready(&'static str),
    Ended(&'static str, anyhow::Result<()>),
}

/// One part of the process.
struct Part {
    name: &'static str,
    needs: &'static [&'static str],
    run: Run,
}

/// The parts that one process runs.
#[derive(Default)]
pub struct Graph {
    parts: Vec<Part>,
    last: &'static [&'static str],
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GraphError {
    #[error("{part} needs {missing}, which this process does not run")]
    Missing { part: &'static str, missing: &'static str },
    #[error("dependency cycle between components: {0}")]
    Circle(String),
}

impl Graph {
    pub fn add<F, Fut>(&mut self, name: &'static str, needs: &'static [&'static str], run: F)
    where
        F: FnOnce(Context) -> Fut + Send + 'static,
        Fut: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.parts.push(Part { name, needs, run: Box::new(move |context| Box::pin(run(context))) });
    }

    /// These parts stop after all others, in this order. They must be able to work for a while
    /// without the parts that they need. Names that the graph lacks are passed over.
    pub fn stop_last(&mut self, names: &'static [&'static str]) {
        self.last = names;
    }

    /// How many were added.
    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// Starts each part as soon as all that it needs are ready, and runs until `shutdown` or
    /// until one ends, which ends all the others. `progress` hears of each part that became
    /// ready, and when. The error is that of the part that ended first, or of a part that it
    /// needs, if that one failed too.
    pub async fn run(
        self,
        shutdown: CancellationToken,
        progress: impl Fn(&'static str, Duration),
    ) -> anyhow::Result<()> {
        validate(&self.parts)?;
        let begin = Instant::now();
        let (signals, mut heard) = mpsc::unbounded_channel();
        let mut running = Running { parts: Vec::new(), signals, ended: BTreeSet::new() };
        let needs: Needs = self.parts.iter().map(|part| (part.name, part.needs)).collect();
        let mut waiting = self.parts;
        let mut ready = BTreeSet::new();
        let first = loop {
            let (start, rest): (Vec<_>, Vec<_>) = waiting
                .into_iter()
                .partition(|part| part.needs.iter().all(|need| ready.contains(need)));
            waiting = rest;
            start.into_iter().for_each(|part| running.start(part));
            tokio::select! {
                () = shutdown.cancelled() => break None,
                // The channel cannot close: `running` holds a sender.
                Some(signal) = heard.recv() => match signal {
                    Signal::Ready(name) => {
                        ready.insert(name);
                        progress(name, begin.elapsed());
                    }
                    Signal::Ended(name, result) => break Some((name, running.fault(name, result))),
                },
            }
        };
        running.stop(self.last).await;
        let Some(first) = first else { return Ok(()) };
        Err(root_cause(&needs, first, std::iter::from_fn(|| heard.try_recv().ok())))
    }
}

/// What each part needs, by its name.
type Needs = BTreeMap<&'static str, &'static [&'static str]>;

/// A part that fails may take time to shut down, so that its users end before it: the API server
/// says "the store is shutting down", and only then the store says why.
fn root_cause(
    needs: &Needs,
    (mut blamed, mut cause): (&'static str, anyhow::Error),
    later: impl Iterator<Item = Signal>,
) -> anyhow::Error {
    for signal in later {
        // A panic while a part is being stopped is in the log already, and caused nothing.
        if let Signal::Ended(name, Err(error)) = signal
            && !error.is::<panics::Panicked>()
            && depends_on(needs, blamed, name)
        {
            tracing::warn!("{cause:#}");
            (blamed, cause) = (name, error.context(name));
        }
    }
    cause
}

/// Directly, or through other parts.
fn depends_on(needs: &Needs, part: &str, other: &str) -> bool {
    let direct = needs.get(part).copied().unwrap_or_default();
    direct.iter().any(|need| *need == other || depends_on(needs, need, other))
}

struct Running {
    /// In the order of their start.
    parts: Vec<(&'static str, CancellationToken, JoinHandle<()>)>,
    signals: mpsc::UnboundedSender<Signal>,
    ended: BTreeSet<&'static str>,
}

impl Running {
    fn start(&mut self, part: Part) {
        let (name, shutdown) = (part.name, CancellationToken::new());
        let signals = self.signals.clone();
        let context = Context { name, signals: signals.clone(), shutdown: shutdown.clone() };
        let task = tokio::spawn(async move {
            let work = async {
                panics::drill("graph", name);
                (part.run)(context).await
            };
            // A part that panics has ended, like one that fails: unheard, the others would go
            // on around a hole.
            let result = panics::caught(work).await.unwrap_or_else(|panicked| {
                panicked.tell("graph", name);
                Err(panicked.into())
            });
            drop(signals.send(Signal::Ended(name, result)));
        });
        self.parts.push((name, shutdown, task));
    }

    fn fault(&mut self, name: &'static str, result: anyhow::Result<()>) -> anyhow::Error {
        self.ended.insert(name);
        match result {
            Ok(()) => anyhow::anyhow!("{name} exited unexpectedly"),
            Err(error) => error.context(name),
        }
    }

    /// In the opposite order, so that who uses a part stops before it; and then those of `last`.
    async fn stop(mut self, last: &[&str]) {
        self.parts.reverse();
        self.parts.sort_by_key(|(name, ..)| last.iter().position(|late| late == name));
        for (name, shutdown, mut task) in self.parts {
            let begin = Instant::now();
            shutdown.cancel();
            if self.ended.contains(name) {
                continue;
            }
            if tokio::time::timeout(STOP_LIMIT, &mut task).await.is_err() {
                tracing::warn!(
                    component = name,
                    "component did not stop within {STOP_LIMIT:?}; continuing shutdown without it"
                );
                task.abort();
                continue;
            }
            tracing::info!(
                component = name,
                took_ms = begin.elapsed().as_millis() as u64,
                "stopped"
            );
        }
    }
}

/// Every need is met, and not in a circle.
fn validate(parts: &[Part]) -> Result<(), GraphError> {
    for part in parts {
        if let Some(missing) =
            part.needs.iter().find(|need| !parts.iter().any(|p| p.name == **need))
        {
            return Err(GraphError::Missing { part: part.name, missing });
        }
    }
    let mut startable = BTreeSet::new();
    loop {
        let before = startable.len();
        for part in parts {
            if part.needs.iter().all(|need| startable.contains(need)) {
                startable.insert(part.name);
            }
        }
        if startable.len() == before {
            break;
        }
    }
    let circle: Vec<_> =
        parts.iter().map(|p| p.name).filter(|name| !startable.contains(name)).collect();
    if circle.is_empty() { Ok(()) } else { Err(GraphError::Circle(circle.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    fn graph(parts: &[(&'static str, &'static [&'static str])]) -> Graph {
        let mut graph = Graph::default();
        for (name, needs) in parts {
            graph.add(name, needs, |context| async move {
                context.shutdown.cancelled().await;
                Ok(())
            });
        }
        graph
    }

    #[test]
    fn names_what_is_missing_and_circles() {
        let missing = graph(&[("api", &["store"])]);
        assert_eq!(
            validate(&missing.parts),
            Err(GraphError::Missing { part: "api", missing: "store" })
        );
        let circle = graph(&[("a", &["b"]), ("b", &["a"]), ("c", &[])]);
        assert_eq!(validate(&circle.parts), Err(GraphError::Circle("a, b".into())));
    }

    #[tokio::test]
    async fn starts_after_ready_and_stops_in_reverse() {
        let log = Arc::new(Mutex::new(Vec::new()));
        let mut graph = Graph::default();
        for (name, needs) in [("api", &["store"][..]), ("store", &[])] {
            let log = log.clone();
            graph.add(name, needs, move |context| async move {
                log.lock().expect("log").push(format!("start {name}"));
                let shutdown = context.shutdown.clone();
                context.ready()();
                shutdown.cancelled().await;
                log.lock().expect("log").push(format!("stop {name}"));
                Ok(())
            });
        }
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone();
        graph
            .run(shutdown, move |name, _| {
                if name == "api" {
                    stop.cancel()
                }
            })
            .await
            .expect("runs");
        assert_eq!(
            *log.lock().expect("log"),
            ["start store", "start api", "stop api", "stop store"]
        );
    }

    #[tokio::test]
    async fn parts_that_stop_last_outlive_what_they_need() {
        let stopped = Arc::new(Mutex::new(Vec::new()));
        let mut graph = Graph::default();
        for (name, needs) in [
            ("store", &[][..]),
            ("api", &["store"]),
            ("ingress", &["api"]),
            ("dns", &["ingress"]),
            ("kubelet", &["dns"]),
        ] {
            let stopped = stopped.clone();
            graph.add(name, needs, move |context| async move {
                context.ready()();
                context.shutdown.cancelled().await;
                stopped.lock().expect("log").push(name);
                Ok(())
            });
        }
        graph.stop_last(&["ingress", "left out", "dns"]);
        let shutdown = CancellationToken::new();
        let all_ready = |name, _| {
            if name == "kubelet" {
                shutdown.cancel();
            }
        };
        graph.run(shutdown.clone(), all_ready).await.expect("runs");
        assert_eq!(*stopped.lock().expect("log"), ["kubelet", "api", "store", "ingress", "dns"]);
    }

    #[tokio::test]
    async fn a_part_that_fails_ends_the_process_with_its_name() {
        let mut graph = Graph::default();
        graph.add("store", &[], |_context| async { Err(anyhow::anyhow!("disk is gone")) });
        let error = graph.run(CancellationToken::new(), |_, _| {}).await.expect_err("fails");
        assert_eq!(format!("{error:#}"), "store: disk is gone");
    }

    #[tokio::test]
    async fn the_error_of_a_needed_part_wins_over_those_of_its_users() {
        let mut graph = Graph::default();
        for (name, needs, why) in [
            ("runtime", &[][..], Some("not needed by the proxy")),
            ("store", &[], Some("removed from the cluster")),
            ("api", &["store"], None),
        ] {
            graph.add(name, needs, move |context| async move {
                context.ready()();
                context.shutdown.cancelled().await;
                why.map_or(Ok(()), |why| Err(anyhow::anyhow!(why)))
            });
        }
        graph.add("proxy", &["api"], |_context| async { Err(anyhow::anyhow!("no answer")) });
        let error = graph.run(CancellationToken::new(), |_, _| {}).await.expect_err("fails");
        assert_eq!(format!("{error:#}"), "store: removed from the cluster");
    }

    /// At once, after a wait, and while it is being stopped.
    #[tokio::test]
    async fn a_part_that_panics_ends_the_process_in_order() {
        for late in [false, true] {
            let stopped = Arc::new(Mutex::new(Vec::new()));
            let mut graph = Graph::default();
            for (name, needs) in [("store", &[][..]), ("api", &["store"])] {
                let stopped = stopped.clone();
                graph.add(name, needs, move |context| async move {
                    context.ready()();
                    context.shutdown.cancelled().await;
                    stopped.lock().expect("stopped").push(name);
                    if name == "api" {
                        panic!("while it stops");
                    }
                    Ok(())
                });
            }
            graph.add("proxy", &["api"], move |_context| async move {
                if late {
                    tokio::task::yield_now().await;
                }
                let rules: Vec<u8> = Vec::new();
                assert!(rules[std::hint::black_box(0)] > 0);
                Ok(())
            });
            let run = graph.run(CancellationToken::new(), |_, _| {});
            let ended = tokio::time::timeout(STOP_LIMIT, run).await.expect("does not hang");
            let error = format!("{:#}", ended.expect_err("panics"));
            assert!(error.starts_with("proxy: internal error (a panic at "), "{error}");
            assert!(error.contains("graph.rs") && error.contains("out of bounds"), "{error}");
            assert_eq!(*stopped.lock().expect("stopped"), ["api", "store"]);
        }
    }
}
