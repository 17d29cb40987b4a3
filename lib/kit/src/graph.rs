//! The components of a process as a graph. Each starts when its inputs are ready, and all stop in
//! the opposite order, except those that are named to stop last.
//!
//! A component names its inputs by the [`Output`]s that adding their providers returned. So a
//! missing input, a wrong order or a cycle does not compile.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::panics;

type Signals = mpsc::UnboundedSender<Signal>;
type Work = Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>;
type Run = Box<dyn FnOnce(Signals, CancellationToken) -> Work + Send>;

/// How long one part may take to stop before it is left behind.
const STOP_LIMIT: Duration = Duration::from_secs(15);

/// What a component provides to others.
#[derive(Clone)]
pub struct Output<T> {
    provider: &'static str,
    value: Arc<OnceLock<T>>,
}

impl<T> Output<T> {
    /// For observers outside the graph. `None` while the provider starts.
    pub fn get(&self) -> Option<&T> {
        self.value.get()
    }
}

/// What a component waits for: nothing, an [`Output`], an optional one, or a pair of these.
pub trait Inputs: Send + 'static {
    type Values: Send;

    fn providers(&self) -> Vec<&'static str>;

    /// `None` until all providers are ready.
    fn values(self) -> Option<Self::Values>;
}

impl Inputs for () {
    type Values = ();

    fn providers(&self) -> Vec<&'static str> {
        Vec::new()
    }

    fn values(self) -> Option<()> {
        Some(())
    }
}

impl<T: Clone + Send + Sync + 'static> Inputs for Output<T> {
    type Values = T;

    fn providers(&self) -> Vec<&'static str> {
        vec![self.provider]
    }

    fn values(self) -> Option<T> {
        self.get().cloned()
    }
}

impl<I: Inputs> Inputs for Option<I> {
    type Values = Option<I::Values>;

    fn providers(&self) -> Vec<&'static str> {
        self.iter().flat_map(I::providers).collect()
    }

    fn values(self) -> Option<Self::Values> {
        self.map_or(Some(None), |inputs| inputs.values().map(Some))
    }
}

impl<A: Inputs, B: Inputs> Inputs for (A, B) {
    type Values = (A::Values, B::Values);

    fn providers(&self) -> Vec<&'static str> {
        [self.0.providers(), self.1.providers()].concat()
    }

    fn values(self) -> Option<Self::Values> {
        self.0.values().zip(self.1.values())
    }
}

/// A component's way to report that it is ready with a `T`, and its signal to stop.
pub struct Context<T = ()> {
    pub output: Output<T>,
    signals: Signals,
    pub shutdown: CancellationToken,
}

impl<T> Context<T> {
    /// Sets the output. Call the result when the component serves, so that its users start.
    pub fn ready_with(&self, output: T) -> Box<dyn FnOnce() + Send> {
        self.output.value.get_or_init(|| output);
        let (name, signals) = (self.output.provider, self.signals.clone());
        // Nobody listens any more when the process already stops.
        Box::new(move || drop(signals.send(Signal::Ready(name))))
    }
}

impl Context {
    /// Like `ready_with`, for a component without an output.
    pub fn ready(&self) -> Box<dyn FnOnce() + Send> {
        self.ready_with(())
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
    needs: Vec<&'static str>,
    run: Run,
}

/// The parts that one process runs.
#[derive(Default)]
pub struct Graph {
    parts: Vec<Part>,
    last: &'static [&'static str],
}

impl Graph {
    /// `name` must be unique in the graph.
    pub fn add<I, T, F, Fut>(&mut self, name: &'static str, inputs: I, run: F) -> Output<T>
    where
        I: Inputs,
        T: Clone + Send + Sync + 'static,
        F: FnOnce(I::Values, Context<T>) -> Fut + Send + 'static,
        Fut: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let output = Output { provider: name, value: Arc::default() };
        let (needs, own) = (inputs.providers(), output.clone());
        let run: Run = Box::new(move |signals, shutdown| match inputs.values() {
            Some(values) => Box::pin(run(values, Context { output: own, signals, shutdown })),
            None => Box::pin(async { anyhow::bail!("an input belongs to another graph") }),
        });
        self.parts.push(Part { name, needs, run });
        output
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
        let begin = Instant::now();
        let (signals, mut heard) = mpsc::unbounded_channel();
        let mut running = Running { parts: Vec::new(), signals, ended: BTreeSet::new() };
        let needs: Needs = self.parts.iter().map(|part| (part.name, part.needs.clone())).collect();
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
type Needs = BTreeMap<&'static str, Vec<&'static str>>;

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
    let mut direct = needs.get(part).into_iter().flatten();
    direct.any(|need| *need == other || depends_on(needs, need, other))
}

struct Running {
    /// In the order of their start.
    parts: Vec<(&'static str, CancellationToken, JoinHandle<()>)>,
    signals: Signals,
    ended: BTreeSet<&'static str>,
}

impl Running {
    fn start(&mut self, part: Part) {
        let (name, shutdown) = (part.name, CancellationToken::new());
        let signals = self.signals.clone();
        let stop = shutdown.clone();
        let task = tokio::spawn(async move {
            let work = async {
                panics::drill("graph", name);
                (part.run)(signals.clone(), stop).await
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    /// Adds components that each need the one before.
    fn chain<F, Fut>(graph: &mut Graph, names: &[&'static str], run: F) -> Option<Output<()>>
    where
        F: FnOnce(&'static str, Context) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        names.iter().fold(None, |previous: Option<Output<()>>, &name| {
            let run = run.clone();
            Some(graph.add(name, previous, move |_, context| run(name, context)))
        })
    }

    #[tokio::test]
    async fn a_component_waits_for_all_inputs_and_gets_their_values() {
        let mut graph = Graph::default();
        let [early, late] = [("early", 0), ("late", 3)].map(|(name, yields)| {
            graph.add(name, (), move |(), context| async move {
                for _ in 0..yields {
                    tokio::task::yield_now().await;
                }
                context.ready_with(name)();
                context.shutdown.cancelled().await;
                Ok(())
            })
        });
        let inputs = (early, (Some(late), None::<Output<u8>>));
        graph.add("user", inputs, |values, _: Context| async move { anyhow::bail!("{values:?}") });
        let error = graph.run(CancellationToken::new(), |_, _| {}).await.expect_err("ends");
        assert_eq!(format!("{error:#}"), r#"user: ("early", (Some("late"), None))"#);
    }

    #[tokio::test]
    async fn starts_after_ready_and_stops_in_reverse() {
        let log = Arc::new(Mutex::new(Vec::new()));
        let mut graph = Graph::default();
        {
            let log = log.clone();
            chain(&mut graph, &["store", "api"], move |name, context| async move {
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
        {
            let (names, stopped) = (["store", "api", "ingress", "dns", "kubelet"], stopped.clone());
            chain(&mut graph, &names, move |name, context| async move {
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
        graph.add("store", (), |(), _: Context| async { Err(anyhow::anyhow!("disk is gone")) });
        let error = graph.run(CancellationToken::new(), |_, _| {}).await.expect_err("fails");
        assert_eq!(format!("{error:#}"), "store: disk is gone");
    }

    #[tokio::test]
    async fn the_error_of_a_needed_part_wins_over_those_of_its_users() {
        let mut graph = Graph::default();
        let run = |name, context: Context| async move {
            context.ready()();
            context.shutdown.cancelled().await;
            match name {
                "runtime" => anyhow::bail!("not needed by the proxy"),
                "store" => anyhow::bail!("removed from the cluster"),
                _ => Ok(()),
            }
        };
        chain(&mut graph, &["runtime"], run);
        let api = chain(&mut graph, &["store", "api"], run);
        graph.add("proxy", api, |_, _: Context| async { Err(anyhow::anyhow!("no answer")) });
        let error = graph.run(CancellationToken::new(), |_, _| {}).await.expect_err("fails");
        assert_eq!(format!("{error:#}"), "store: removed from the cluster");
    }

    /// At once, after a wait, and while it is being stopped.
    #[tokio::test]
    async fn a_part_that_panics_ends_the_process_in_order() {
        for late in [false, true] {
            let stopped = Arc::new(Mutex::new(Vec::new()));
            let mut graph = Graph::default();
            let api = {
                let stopped = stopped.clone();
                chain(&mut graph, &["store", "api"], move |name, context| async move {
                    context.ready()();
                    context.shutdown.cancelled().await;
                    stopped.lock().expect("stopped").push(name);
                    if name == "api" {
                        panic!("while it stops");
                    }
                    Ok(())
                })
            };
            graph.add("proxy", api, move |_, _: Context| async move {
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
