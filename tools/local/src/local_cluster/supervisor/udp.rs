//! UDP between the host and the cluster. Each client gets a socket of its own on the other side, so that
//! responses find their way back.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::model::{Endpoints, Service};
use skiff_proto::resource;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::forward::{LOOPBACK, Nodes};
use crate::local_cluster::context;
use crate::local_cluster::port::Port;
use crate::local_cluster::spec::NodeId;

/// Beyond this, the client that has been silent longest loses its socket.
const MAX_CLIENTS: usize = 1024;
const MAX_QUEUED_DATAGRAMS: usize = 256;
const MAX_DATAGRAM_BYTES: usize = 65_536;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub enum Destination {
    Nodes(Nodes, Port),
    Host(u16),
}

pub async fn serve(listener: UdpSocket, to: Destination) {
    let (listener, mut tasks) = (Arc::new(listener), JoinSet::new());
    let mut clients: HashMap<SocketAddr, (mpsc::Sender<Bytes>, Instant)> = HashMap::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let Ok((length, client)) = listener.recv_from(&mut buffer).await else { continue };
        if clients.get(&client).is_none_or(|(queue, _)| queue.is_closed()) {
            while tasks.try_join_next().is_some() {}
            clients.retain(|_, (queue, _)| !queue.is_closed());
            let oldest =
                clients.iter().min_by_key(|(_, (_, used))| *used).map(|(oldest, _)| *oldest);
            oldest.filter(|_| clients.len() >= MAX_CLIENTS).map(|oldest| clients.remove(&oldest));
            let (queue, datagrams) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
            tasks.spawn(Flow { listener: listener.clone(), client, datagrams }.run(to.clone()));
            clients.insert(client, (queue, Instant::now()));
        }
        if let Some((queue, used)) = clients.get_mut(&client) {
            *used = Instant::now();
            // A full queue drops it, as a socket does.
            let _ = queue.try_send(Bytes::copy_from_slice(&buffer[..length]));
        }
    }
}

struct Flow {
    listener: Arc<UdpSocket>,
    client: SocketAddr,
    datagrams: mpsc::Receiver<Bytes>,
}

impl Flow {
    /// Tries one address after the other, for as long as they report a closed port.
    async fn run(mut self, to: Destination) {
        let Some(mut last) = self.datagrams.recv().await else { return };
        let (nodes, port) = match to {
            Destination::Nodes(nodes, port) => (nodes, port),
            Destination::Host(port) => {
                for ip in LOOPBACK {
                    let socket = std::net::UdpSocket::bind((ip, 0));
                    if self.relay(socket, (ip, port).into(), &mut last).await.is_ok() {
                        break;
                    }
                }
                return;
            }
        };
        let mut candidates = nodes.behind(&port);
        if candidates.len() > 1
            && let Ok(Ok(first)) = timeout(LOOKUP_TIMEOUT, with_endpoints(&nodes, port.node)).await
        {
            candidates.sort_by_key(|node| !first.contains(node));
        }
        for node in candidates {
            let socket = nodes.switch.within(|| std::net::UdpSocket::bind("0.0.0.0:0"));
            let mut on = nodes.on.clone();
            tokio::select! {
                result = self.relay(socket, nodes.address(node, &port), &mut last) => if result.is_ok() { break },
                _ = on.wait_for(|nodes| !nodes.contains(&node)) => break,
            }
        }
    }

    /// Starts with the datagram `last`. Returns when the flow is idle or has lost its place.
    async fn relay(
        &mut self,
        socket: io::Result<std::net::UdpSocket>,
        to: SocketAddr,
        last: &mut Bytes,
    ) -> io::Result<()> {
        let socket = socket?;
        socket.connect(to).and(socket.set_nonblocking(true))?;
        let socket = UdpSocket::from_std(socket)?;
        socket.send(last).await?;
        loop {
            tokio::select! {
                datagram = self.datagrams.recv() => {
                    let Some(datagram) = datagram else { return Ok(()) };
                    *last = datagram;
                    socket.send(last).await?;
                }
                ready = socket.ready(Interest::READABLE | Interest::ERROR) => {
                    // An idle flow keeps no buffer.
                    let mut response = BytesMut::with_capacity(MAX_DATAGRAM_BYTES);
                    if ready?.is_error() {
                        return Err(io::ErrorKind::ConnectionRefused.into());
                    } else if socket.try_recv_buf(&mut response).is_ok() {
                        // The client may be gone.
                        let _ = self.listener.send_to(&response, self.client).await;
                    }
                }
                () = tokio::time::sleep(IDLE_TIMEOUT) => return Ok(()),
            }
        }
    }
}

/// The nodes that run the pods behind a port with `externalTrafficPolicy: Local`. The others drop its
/// datagrams without a sign.
async fn with_endpoints(nodes: &Nodes, port: u16) -> anyhow::Result<Vec<NodeId>> {
    let api = context::api(&nodes.cluster)?;
    let services = api.list(&Target::all(&resource::SERVICES, ""), &ListOptions::default()).await?;
    let has_port = |Service { spec, .. }: &Service| {
        let mut ports = spec.ports.iter().filter(|found| found.protocol == "UDP");
        spec.external_traffic_policy == "Local"
            && ports.any(|p| p.node_port == port || spec.type_ == "LoadBalancer" && p.port == port)
    };
    let Some(service) =
        services.items.iter().find(|found| found.parse().is_ok_and(|s| has_port(&s)))
    else {
        return Ok(Vec::new());
    };
    let target = Target::one(&resource::ENDPOINTS, service.namespace(), service.name());
    let Endpoints { subsets, .. } = api.get(&target).await?.parse()?;
    let addresses = subsets.into_iter().flat_map(|subset| subset.addresses);
    Ok(addresses.filter_map(|address| address.node_name?.parse().ok()).collect())
}
