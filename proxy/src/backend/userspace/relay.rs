//! Carries bytes between a client and an endpoint.
//!
//! A listener learns of changed endpoints through a watch channel. TCP connections that are under way go on until one
//! side ends them, as with rules in the kernel; UDP flows move when their endpoint is gone.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::fnv;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::io::{InspectReader, InspectWriter};
use tokio_util::sync::CancellationToken;

use crate::backend::RelayPolicy;
use crate::backend::userspace::plan::Route;
use crate::listeners::{LAST_REQUEST_TIME, Listeners};
use crate::model::Protocol;

/// Connections at a time, over all services: up to three descriptors and some 20 KiB each. More wait in the kernel's queues.
const CONNECTIONS: usize = 4096;
/// UDP flows at a time, over all services. What would begin one more is lost.
const FLOWS: usize = 4096;
/// A UDP flow ends after this time without an answer, as connection tracking ends it.
const FLOW_IDLE: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// An endpoint that has just gone may still be listed: the next one is tried.
const ATTEMPTS: usize = 3;
const DATAGRAM_BYTES: usize = 64 << 10;

/// What all listeners share.
pub struct Limits {
    connections: Arc<Semaphore>,
    flows: Arc<Semaphore>,
    turn: AtomicU64,
    pub policies: Option<Arc<dyn RelayPolicy>>,
}

impl Limits {
    pub fn new(policies: Option<Arc<dyn RelayPolicy>>) -> Limits {
        Limits {
            connections: Arc::new(Semaphore::new(CONNECTIONS)),
            flows: Arc::new(Semaphore::new(FLOWS)),
            turn: AtomicU64::new(0),
            policies,
        }
    }
}

/// What went to one endpoint, and came back.
#[derive(Default)]
pub struct Tally {
    /// And flows.
    pub connections: AtomicU64,
    pub bytes: AtomicU64,
}

impl Tally {
    fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// What one listener brought to whom.
#[derive(Default)]
pub struct Served(Mutex<HashMap<SocketAddr, Arc<Tally>>>);

impl Served {
    pub fn tallies(&self) -> MutexGuard<'_, HashMap<SocketAddr, Arc<Tally>>> {
        self.0.lock()
    }

    /// One more connection.
    fn begin(&self, endpoint: SocketAddr) -> Arc<Tally> {
        let tally = self.tallies().entry(endpoint).or_default().clone();
        tally.connections.fetch_add(1, Ordering::Relaxed);
        tally
    }
}

/// The relay of one address.
#[derive(Clone)]
pub struct Relay {
    pub at: SocketAddr,
    pub route: watch::Receiver<Route>,
    pub limits: Arc<Limits>,
    pub served: Arc<Served>,
}

impl Relay {
    /// The endpoints for a client, in the order to try.
    fn candidates(&self, protocol: Protocol, client: SocketAddr) -> Vec<SocketAddr> {
        // Who has the address that it asks for is the node itself, as is who comes from loopback.
        let is_node = client.ip().is_loopback() || client.ip() == self.at.ip();
        let turn = match protocol {
            // The next process must choose the same endpoint for this flow.
            Protocol::Udp => fnv::hash64(format!("{} {}", client.port(), client.ip())) >> 32,
            _ => self.limits.turn.fetch_add(1, Ordering::Relaxed),
        };
        let mut targets = self.route.borrow().candidates(client.ip(), is_node, turn);
        if let Some(policies) = self.limits.policies.as_ref().filter(|_| !is_node) {
            targets.retain(|target| policies.allows_relay(client.ip(), *target, protocol));
        }
        targets
    }

    /// Until then, clients wait in the kernel's queue, or the predecessor serves them.
    async fn policies_loaded(&self) {
        if let Some(policies) = &self.limits.policies {
            policies.loaded().await;
        }
    }
}

/// Accepts until it is dropped, or until the shutdown.
pub async fn tcp(listener: TcpListener, relay: Relay, sockets: Listeners) {
    let handle = |stream, client| {
        connection(stream, relay.candidates(Protocol::Tcp, client), relay.served.clone())
    };
    let limit = relay.limits.connections.clone();
    sockets.accept(listener, relay.policies_loaded(), limit, handle).await;
}

async fn connection(mut client: TcpStream, targets: Vec<SocketAddr>, served: Arc<Served>) {
    for target in targets.into_iter().take(ATTEMPTS) {
        if let Ok(Ok(endpoint)) = timeout(CONNECT_TIMEOUT, skiff_kit::tcp::connect(target)).await {
            let tally = served.begin(target);
            let _ = (client.set_nodelay(true), endpoint.set_nodelay(true));
            let count = |bytes: &[u8]| tally.add(bytes.len());
            let mut endpoint = InspectWriter::new(InspectReader::new(endpoint, count), count);
            // SAFETY: `client` stays open until this function returns.
            let socket = unsafe { BorrowedFd::borrow_raw(client.as_raw_fd()) };
            // Either side may end it at any time.
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut endpoint) => {}
                // The client is not read after its FIN, nor while the endpoint does not read.
                () = skiff_kit::tcp::failed(socket) => {}
            }
            return;
        }
    }
}

struct Flow {
    target: SocketAddr,
    socket: Arc<UdpSocket>,
    tally: Arc<Tally>,
}

/// Receives until it is dropped, or until the shutdown. Its flows end with it.
pub async fn udp(socket: UdpSocket, relay: Relay, shutdown: CancellationToken) {
    if shutdown.run_until_cancelled(relay.policies_loaded()).await.is_none() {
        return;
    }
    let Relay { route, limits, served, .. } = &relay;
    let socket = Arc::new(socket);
    let mut flows: HashMap<SocketAddr, Flow> = HashMap::new();
    let (idle, mut ended) = mpsc::channel(64);
    let mut tasks = tokio::task::JoinSet::new();
    let mut buffer = vec![0; DATAGRAM_BYTES];
    let mut answers_due = Instant::now();
    let mut is_shut_down = pin!(shutdown.cancelled());
    loop {
        let (length, client) = tokio::select! {
            biased;
            () = &mut is_shut_down => break,
            Some((client, target)) = ended.recv() => {
                if flows.get(&client).is_some_and(|flow| flow.target == target) {
                    flows.remove(&client);
                }
                continue;
            }
            Some(_) = tasks.join_next() => continue,
            received = socket.recv_from(&mut buffer) => match received {
                Ok(received) => received,
                // What an earlier answer met on its way; the next datagram is another matter.
                Err(_) => continue,
            },
        };
        if flows.get(&client).is_some_and(|flow| !route.borrow().leads_to(flow.target)) {
            flows.remove(&client);
        }
        if let Entry::Vacant(flow) = flows.entry(client) {
            let Ok(permit) = limits.flows.clone().try_acquire_owned() else { continue };
            let targets = relay.candidates(Protocol::Udp, client);
            let Some(target) = targets.first().copied() else { continue };
            let Ok(to) = connect(target).await else { continue };
            let to = Arc::new(to);
            let tally = served.begin(target);
            flow.insert(Flow { target, socket: to.clone(), tally: tally.clone() });
            let (answers, idle) = (socket.clone(), idle.clone());
            tasks.spawn(async move {
                answer(&to, &answers, client, &tally).await;
                let _ = idle.send((client, target)).await;
                drop(permit);
            });
        }
        if let Some(flow) = flows.get(&client) {
            // An endpoint that refuses is one that does not answer.
            if flow.socket.send(&buffer[..length]).await.is_ok() {
                flow.tally.add(length);
                answers_due = Instant::now() + LAST_REQUEST_TIME;
            }
        }
    }
    // The flows still return the answers to the last datagrams.
    sleep_until(answers_due).await;
}

async fn connect(target: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(target).await?;
    Ok(socket)
}

/// Brings answers back until none has come for a while.
async fn answer(endpoint: &UdpSocket, back: &UdpSocket, client: SocketAddr, tally: &Tally) {
    let mut buffer = vec![0; DATAGRAM_BYTES];
    while let Ok(Ok(length)) = timeout(FLOW_IDLE, endpoint.recv(&mut buffer)).await {
        tally.add(length);
        let _ = back.send_to(&buffer[..length], client).await;
    }
}
