//! TCP connections between the host and the cluster: published ports, host ports and the dial socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::Uri;
use skiff_kit::http::Route;
use skiff_kit::{accept, dial};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;

use super::network::Switch;
use crate::local_cluster::port::Port;
use crate::local_cluster::spec::{API_PORT, NodeId};
use crate::local_cluster::state::Cluster;

const MAX_CONNECTIONS_PER_PORT: usize = 4096;
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A node without an endpoint drops the packets for `externalTrafficPolicy: Local`, and an open port
/// accepts at once. So the next node gets its attempt after this time.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(10);
/// Programs that listen on `localhost` may use either address.
pub const LOOPBACK: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

#[derive(Clone)]
pub struct Nodes {
    pub cluster: Arc<Cluster>,
    pub switch: Arc<Switch>,
    /// The nodes that are on, the healthiest first.
    pub on: watch::Receiver<Vec<NodeId>>,
}

impl Nodes {
    pub fn behind(&self, port: &Port) -> Vec<NodeId> {
        let mut nodes = self.on.borrow().clone();
        nodes.retain(|node| port.only.is_none_or(|only| only == *node));
        nodes.retain(|node| port.node != API_PORT || node.is_server());
        nodes
    }

    pub fn address(&self, node: NodeId, port: &Port) -> SocketAddr {
        (self.switch.options.ipv4(node.byte()), port.node).into()
    }

    async fn connect(&self, port: &Port) -> Option<(NodeId, TcpStream)> {
        let (mut waiting, mut attempts) = (self.behind(port).into_iter(), FuturesUnordered::new());
        let attempt =
            async |node| Some((node, self.switch.connect(self.address(node, port)).await.ok()?));
        loop {
            attempts.extend(waiting.next().map(&attempt));
            let first = match waiting.len() {
                0 => Ok(attempts.next().await),
                _ => tokio::time::timeout(NEXT_NODE_DELAY, attempts.next()).await,
            };
            if let Ok(result) = first
                && let Some(connection) = result?
            {
                return Some(connection);
            }
        }
    }
}

/// Uses the first node that accepts a connection, until that node is powered off. A client sees a failure
/// as a closed connection.
pub async fn to_nodes(listener: TcpListener, port: Port, nodes: Nodes) {
    let handle = move |client, _| {
        let mut nodes = nodes.clone();
        async move {
            let Some((node, server)) = nodes.connect(&port).await else { return };
            tokio::select! {
                _ = relay(client, server) => {}
                _ = nodes.on.wait_for(|nodes| !nodes.contains(&node)) => {}
            }
        }
    };
    accept::serve("published port", listener, MAX_CONNECTIONS_PER_PORT, handle).await;
}

pub async fn to_host(listener: TcpListener, port: u16) {
    let handle = move |client, _| async move {
        if let Ok(server) =
            skiff_kit::tcp::connect(&LOOPBACK.map(|ip| SocketAddr::new(ip, port))[..]).await
        {
            let _ = relay(client, server).await;
        }
    };
    accept::serve("host port", listener, MAX_CONNECTIONS_PER_PORT, handle).await;
}

async fn relay(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

pub async fn serve_dial(listener: UnixListener, nodes: Nodes) {
    let handle = move |mut client: UnixStream, _| {
        let nodes = nodes.clone();
        async move {
            let Ok(url) = dial::read_request(&mut client).await else { return };
            let result = dial_out(&nodes, url).await.map_err(|error| format!("{error:#}"));
            // The client may have given up.
            let _ = dial::respond(&client, result.as_ref().map_err(String::as_str));
        }
    };
    accept::serve("dial socket", listener, usize::MAX, handle).await;
}

/// Connects to a node, to the cluster's registry, or else from the host, with its resolver and its proxy.
async fn dial_out(nodes: &Nodes, url: Uri) -> anyhow::Result<TcpStream> {
    let (spec, host) =
        (&nodes.cluster.spec, url.host().unwrap_or_default().trim_matches(['[', ']']));
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("http") { 80 } else { 443 });
    if let Ok(ip) = host.parse::<Ipv4Addr>()
        && ip == spec.options.ipv4(ip.octets()[3])
    {
        return Ok(nodes.switch.connect((ip, port).into()).await?);
    }
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if let Some(own) =
        spec.registry_port().filter(|_| is_local && spec.registry_ports.contains(&port))
    {
        return Ok(skiff_kit::tcp::connect((Ipv4Addr::LOCALHOST, own)).await?);
    }
    Route::new(!is_local, Some(DIAL_TIMEOUT)).connect(url).await.map_err(|error| anyhow!(error))
}
