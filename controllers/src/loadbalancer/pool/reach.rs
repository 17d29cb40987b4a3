//! Which nodes have gone silent, known within two seconds and without polling.
//!
//! Three idle connections to each node's kubelet, a third of a second apart, which the kernel keeps
//! asking for a sign of life: a process that ends closes them at once, a machine without power does
//! not answer. Only nodes that announce addresses are followed. (A kubelet closes a connection that
//! says nothing after ten seconds; then there is a new one.)
//!
//! A host that refuses the connection is up, and its kernel still forwards the Services' traffic. It
//! gets [`RESTART_GRACE`] to start skiff again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::worker::Controller;

const CONNECTIONS: u32 = 3;
/// The kernel asks so often, and takes no answer for so long for the end.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);
/// On the way to a node of the same cluster nothing takes longer. It is also what one lost packet
/// gets as a second chance.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// While a node is silent.
const RETRY: Duration = Duration::from_secs(1);
/// How long a node keeps its addresses while its kubelet is not listening.
const RESTART_GRACE: Duration = Duration::from_secs(15);

/// A connection to a node: its name, and which of them it is.
type Line = (String, u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Followed {
    pub kubelet: SocketAddr,
    /// False if it has only just been chosen. It then has no connections to lose, and gets no time to restart.
    pub is_announcing: bool,
}

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Up,
    Restarting { since: Instant },
    Silent,
}

impl State {
    fn after_failure(self, error: io::ErrorKind, now: Instant) -> Self {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset};
        match (self, error) {
            (Self::Up, ConnectionRefused | ConnectionReset) => Self::Restarting { since: now },
            (Self::Restarting { since }, ConnectionRefused | ConnectionReset)
                if now < since + RESTART_GRACE =>
            {
                self
            }
            _ => Self::Silent,
        }
    }
}

pub struct Reach {
    followed: watch::Sender<BTreeMap<String, Followed>>,
    /// The lines that are not up.
    lost: Mutex<BTreeMap<Line, State>>,
    changed: Box<dyn Fn() + Send + Sync>,
}

impl Reach {
    pub fn new(changed: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        let followed = watch::Sender::default();
        Arc::new(Self { followed, lost: Mutex::default(), changed: Box::new(changed) })
    }

    /// From now on these nodes, and where they listen.
    pub fn follow(&self, mut nodes: BTreeMap<String, Followed>) {
        self.followed.send_if_modified(|followed| {
            // `is_announcing` counts only when the following begins.
            for (name, node) in &mut nodes {
                node.is_announcing = followed.get(name).unwrap_or(node).is_announcing;
            }
            let changed = *followed != nodes;
            *followed = nodes;
            changed
        });
    }

    pub fn silent_and_restarting(&self) -> (BTreeSet<String>, BTreeSet<String>) {
        let lost = self.lost.lock();
        let nodes = |is_silent: bool| {
            let lines = lost.iter().filter(|(_, state)| (**state == State::Silent) == is_silent);
            lines.map(|((node, _), _)| node.clone()).collect()
        };
        (nodes(true), nodes(false))
    }

    fn tell(&self, line: &Line, state: State) {
        let mut lost = self.lost.lock();
        let worst = |lost: &BTreeMap<Line, State>| {
            let lines = lost.iter().filter(|((node, _), _)| *node == line.0);
            lines.map(|(_, state)| *state).max()
        };
        let before = worst(&lost);
        match state {
            State::Up => lost.remove(line),
            _ => lost.insert(line.clone(), state),
        };
        let after = worst(&lost);
        drop(lost);
        let silent = after == Some(State::Silent);
        if silent != (before == Some(State::Silent)) {
            tracing::info!(
                node = line.0,
                silent,
                "reachability of a node that announces load balancer addresses changed"
            );
        }
        if after != before {
            (self.changed)();
        }
    }

    async fn run(self: Arc<Self>) {
        let mut followed = self.followed.subscribe();
        let mut lines: HashMap<(Line, SocketAddr), AbortHandle> = HashMap::new();
        let mut tasks = JoinSet::new();
        loop {
            let nodes = followed.borrow_and_update().clone();
            lines.retain(|((node, n), at), task| {
                let stays = nodes.get(node).is_some_and(|followed| followed.kubelet == *at);
                if !stays {
                    task.abort();
                    self.tell(&(node.clone(), *n), State::Up);
                }
                stays
            });
            for (node, target) in nodes {
                for n in 0..CONNECTIONS {
                    let line = (node.clone(), n);
                    lines.entry((line.clone(), target.kubelet)).or_insert_with(|| {
                        let this = self.clone();
                        tasks.spawn(async move { this.hold(&line, target).await })
                    });
                }
            }
            // Those that were aborted are taken out, one by one.
            tokio::select! {
                changed = followed.changed() => if changed.is_err() { return },
                Some(_) = tasks.join_next() => {}
            }
        }
    }

    async fn hold(&self, line: &Line, Followed { kubelet: at, is_announcing }: Followed) {
        let mut state = if is_announcing { State::Up } else { State::Silent };
        tokio::time::sleep(SIGN_OF_LIFE / CONNECTIONS * line.1).await;
        loop {
            match connect(at).await {
                Ok(stream) => {
                    let began = Instant::now();
                    state = State::Up;
                    self.tell(line, state);
                    last(stream).await;
                    // Whoever takes connections only to close them is not asked without a pause.
                    tokio::time::sleep_until(began + RETRY).await;
                }
                Err(error) => {
                    tracing::debug!(node = line.0, address = %at, %error, "the node is not responding");
                    state = state.after_failure(error.kind(), Instant::now());
                    self.tell(line, state);
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}

impl Controller for Reach {
    fn start(self: Arc<Self>, tasks: &mut JoinSet<()>, _: usize, shutdown: &CancellationToken) {
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            shutdown.run_until_cancelled(self.run()).await;
        });
    }
}

async fn connect(at: SocketAddr) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, skiff_kit::tcp::connect(at)).await??;
    let keepalive =
        TcpKeepalive::new().with_time(SIGN_OF_LIFE).with_interval(SIGN_OF_LIFE).with_retries(1);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(stream)
}

/// Returns with the connection's end.
async fn last(mut stream: TcpStream) {
    // Whoever speaks unasked is let speak.
    let mut nothing = [0; 64];
    while stream.read(&mut nothing).await.is_ok_and(|read| read > 0) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;

    #[test]
    fn only_a_host_that_refuses_gets_time_to_restart() {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};
        let since = Instant::now();
        let (restarting, soon) = (State::Restarting { since }, since + RETRY);
        for (state, error, now, expected) in [
            (State::Up, ConnectionRefused, since, restarting),
            (restarting, ConnectionRefused, soon, restarting),
            (restarting, ConnectionRefused, since + RESTART_GRACE, State::Silent),
            (restarting, TimedOut, soon, State::Silent),
            (State::Up, TimedOut, since, State::Silent),
            (State::Up, HostUnreachable, since, State::Silent),
            (State::Silent, ConnectionRefused, soon, State::Silent),
        ] {
            assert_eq!(state.after_failure(error, now), expected, "{state:?} after {error}");
        }
    }

    #[tokio::test]
    async fn a_closed_port_is_a_restart_only_for_a_node_that_already_announces() {
        let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
        let reach = Reach::new(move || {
            let _ = sender.send(());
        });
        let (mut tasks, shutdown) = (JoinSet::new(), CancellationToken::new());
        reach.clone().start(&mut tasks, 1, &shutdown);
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let kubelet = socket.local_addr().expect("bound");
        let node = |name: &str, is_announcing| (name.into(), Followed { kubelet, is_announcing });
        reach.follow([node("old", true), node("new", false)].into());
        reach.follow([node("old", true), node("new", true)].into());
        let mut wait_for = async |expected: (BTreeSet<String>, BTreeSet<String>)| {
            while reach.silent_and_restarting() != expected {
                changes.recv().await.expect("a change");
            }
        };
        wait_for((["new".into()].into(), ["old".into()].into())).await;
        let listener = socket.listen(64).expect("listens");
        wait_for(Default::default()).await;
        drop(listener);
        wait_for((BTreeSet::new(), ["new".into(), "old".into()].into())).await;
        reach.follow(BTreeMap::new());
        shutdown.cancel();
        while let Some(ended) = tasks.join_next().await {
            ended.expect("ends with its token");
        }
    }
}
