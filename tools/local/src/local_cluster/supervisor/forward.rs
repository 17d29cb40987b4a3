//! TCP connections between the host and the cluster: published ports, and the dial socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use http::Uri;
use skiff_kit::accept;
use skiff_kit::http::Route;
use skiff_kubelet::host::dial;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;

use super::network::Switch;
use crate::local_cluster::spec::{API_PORT, NodeId};

const MAX_CONNECTIONS_PER_PORT: usize = 4096;
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

pub fn spawn(
    switch: &Arc<Switch>,
    ports: Vec<(std::net::TcpListener, u16)>,
    dial: std::os::unix::net::UnixListener,
    backends: &watch::Sender<Vec<NodeId>>,
) -> io::Result<()> {
    for (listener, port) in ports {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let (switch, backends) = (switch.clone(), backends.subscribe());
        let handle = move |client, _| {
            let (switch, backends) = (switch.clone(), backends.clone());
            // The client sees a failure as a closed connection.
            async move { drop(relay(client, port, &switch, backends).await) }
        };
        skiff_kit::spawn(accept::serve(
            "published port",
            listener,
            MAX_CONNECTIONS_PER_PORT,
            handle,
        ));
    }
    dial.set_nonblocking(true)?;
    let (listener, switch) = (UnixListener::from_std(dial)?, switch.clone());
    let handle = move |client, _| serve_dial(client, switch.clone());
    skiff_kit::spawn(accept::serve("dial socket", listener, usize::MAX, handle));
    Ok(())
}

/// Uses the first node that accepts the connection, until that node is powered off.
async fn relay(
    mut client: TcpStream,
    port: u16,
    switch: &Switch,
    mut backends: watch::Receiver<Vec<NodeId>>,
) -> io::Result<()> {
    let nodes = backends.borrow().clone();
    for node in nodes.into_iter().filter(|node| port != API_PORT || node.is_server()) {
        let address = SocketAddr::from((switch.options.ipv4(node.byte()), port));
        let Ok(mut server) = switch.connect(address).await else { continue };
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        return tokio::select! {
            result = tokio::io::copy_bidirectional(&mut client, &mut server) => result.map(drop),
            _ = backends.wait_for(|nodes| !nodes.contains(&node)) => Ok(()),
        };
    }
    Ok(())
}

async fn serve_dial(mut client: UnixStream, switch: Arc<Switch>) {
    let Ok(url) = dial::read_request(&mut client).await else { return };
    let result = connect(&switch, url).await.map_err(|error| format!("{error:#}"));
    // The client may have given up.
    let _ = dial::respond(&client, result.as_ref().map_err(String::as_str));
}

/// Connects to a node, or else from the host, with its resolver and its proxy.
async fn connect(switch: &Switch, url: Uri) -> anyhow::Result<TcpStream> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    if let Ok(ip) = host.parse::<Ipv4Addr>()
        && ip == switch.options.ipv4(ip.octets()[3])
    {
        let default = if url.scheme_str() == Some("http") { 80 } else { 443 };
        return Ok(switch.connect((ip, url.port_u16().unwrap_or(default)).into()).await?);
    }
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    Route::new(!is_local, Some(DIAL_TIMEOUT)).connect(url).await.map_err(|error| anyhow!(error))
}
