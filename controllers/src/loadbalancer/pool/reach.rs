//! Which nodes have gone silent, known within two seconds and without polling.
//!
//! Three idle connections to each node's kubelet, a third of a second apart, which the kernel keeps
//! asking for a sign of life: a process that ends closes them at once, a machine without power does
//! not answer. Only nodes that announce addresses are followed. (A kubelet closes a connection that
//! says nothing after ten seconds; then there is a new one.)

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

/// A connection to a node: its name, and which of them it is.
type Line = (String, u32);

pub struct Reach {
    followed: watch::Sender<BTreeMap<String, SocketAddr>>,
    lost: Mutex<BTreeSet<Line>>,
    changed: Box<dyn Fn() + Send + Sync>,
}

impl Reach {
    pub fn new(changed: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        let followed = watch::Sender::default();
        Arc::new(Self { followed, lost: Mutex::default(), changed: Box::new(changed) })
    }

    /// From now on these nodes, and where they listen.
    pub fn follow(&self, nodes: BTreeMap<String, SocketAddr>) {
        self.followed.send_if_modified(|followed| {
            let changed = *followed != nodes;
            *followed = nodes;
            changed
        });
    }

    pub fn silent(&self) -> BTreeSet<String> {
        let lost = self.lost.lock();
        lost.iter().map(|(node, _)| node.clone()).collect()
    }

    fn tell(&self, line: &Line, is_lost: bool) {
        let mut lost = self.lost.lock();
        let is_silent = |lost: &BTreeSet<Line>| lost.iter().any(|(node, _)| *node == line.0);
        let before = is_silent(&lost);
        if is_lost {
            lost.insert(line.clone());
        } else {
            lost.remove(line);
        }
        let silent = is_silent(&lost);
        drop(lost);
        if silent != before {
            tracing::info!(
                node = line.0,
                silent,
                "reachability of a node that announces load balancer addresses changed"
            );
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
                let stays = nodes.get(node) == Some(at);
                if !stays {
                    task.abort();
                    self.tell(&(node.clone(), *n), false);
                }
                stays
            });
            for (node, at) in nodes {
                for n in 0..CONNECTIONS {
                    let line = (node.clone(), n);
                    lines.entry((line.clone(), at)).or_insert_with(|| {
                        let this = self.clone();
                        tasks.spawn(async move { this.hold(&line, at).await })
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

    async fn hold(&self, line: &Line, at: SocketAddr) {
        tokio::time::sleep(SIGN_OF_LIFE / CONNECTIONS * line.1).await;
        loop {
            match connect(at).await {
                Ok(stream) => {
                    let began = Instant::now();
                    self.tell(line, false);
                    last(stream).await;
                    // Whoever takes connections only to close them is not asked without a pause.
                    tokio::time::sleep_until(began + RETRY).await;
                }
                Err(error) => {
                    tracing::debug!(node = line.0, address = %at, %error, "the node is not responding");
                    self.tell(line, true);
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
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(at)).await??;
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
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn who_closes_is_silent_until_it_listens_again() {
        let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
        let reach = Reach::new(move || {
            let _ = sender.send(());
        });
        let (mut tasks, shutdown) = (JoinSet::new(), CancellationToken::new());
        reach.clone().start(&mut tasks, 1, &shutdown);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let at = listener.local_addr().expect("bound");
        reach.follow([("a".to_owned(), at)].into());
        let mut held = Vec::new();
        for _ in 0..CONNECTIONS {
            held.push(listener.accept().await.expect("a connection"));
        }
        assert!(reach.silent().is_empty());
        drop((listener, held));
        changes.recv().await.expect("a change");
        assert_eq!(reach.silent(), ["a".to_owned()].into());
        let _listener = TcpListener::bind(at).await.expect("the same port");
        while !reach.silent().is_empty() {
            changes.recv().await.expect("a change");
        }
        reach.follow(BTreeMap::new());
        shutdown.cancel();
        while let Some(ended) = tasks.join_next().await {
            ended.expect("ends with its token");
        }
    }
}
