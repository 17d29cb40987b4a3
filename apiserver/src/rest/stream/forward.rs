//! Port-forward: for each connection that kubectl accepts it opens two streams, one for the data
//! and one for what went wrong. Client libraries name the ports at once, and have two channels of a
//! WebSocket for each, and one connection.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use skiff_client::upgraded;
use skiff_client::{Api, Target};
use skiff_proto::Status;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::body::Body;

use super::channels::{Reader, Writer};
use super::command::received;
use super::spdy::{Input, Session, Stream};
use super::{STREAMS, WEB_SOCKET, switch, upgrade};
use crate::core::Core;
use crate::registry::edge::Edge;
use crate::rest::query::Query;

const SPDY_PROTOCOLS: &[&str] = &["portforward.k8s.io"];
/// SPDY's frames in the messages of a WebSocket.
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
const BASE64: &str = "v4.base64.channel.k8s.io";
/// All but the tunnel have channels. A client that offers no protocol gets binary ones.
const WEB_SOCKET_PROTOCOLS: &[&str] = &[TUNNEL, "v4.channel.k8s.io", BASE64, ""];
/// Connections through one client.
const MAX_CONNECTIONS: usize = 256;
/// Ports that one WebSocket may name: their channels are numbered by one byte.
const MAX_PORTS: usize = 100;
/// Pieces of data that wait for the pod.
const QUEUED_INPUT: usize = 16;

pub async fn answer(
    core: &Arc<Core>,
    caller: Edge,
    target: Target,
    request: Request<Incoming>,
) -> Result<Response<Body>, Status> {
    let upgrade = upgrade::negotiate(request.headers(), SPDY_PROTOCOLS, WEB_SOCKET_PROTOCOLS)?;
    let pod = Target { subresource: String::new(), ..target };
    caller.check_port_forward(&pod).await?;
    if upgrade.wire == WEB_SOCKET && upgrade.protocol != TUNNEL {
        let base64 = upgrade.protocol == BASE64;
        let ports = ports(request.uri().query().unwrap_or_default())?;
        return switch(core, &STREAMS, &upgrade, request, move |io| {
            over_channels(io, caller, pod, ports, base64)
        });
    }
    let wire = upgrade.wire;
    switch(core, &STREAMS, &upgrade, request, move |io| async move {
        let (sender, receiver) = upgraded::open(io, wire);
        forward_all(Session::start(sender, receiver), caller, pod).await;
    })
}

/// `ports=80,443`, or each by itself.
fn ports(query: &str) -> Result<Vec<u16>, Status> {
    let query = Query::parse(Some(query));
    let named = query.all("ports").flat_map(|ports| ports.split(','));
    let port = |text: &str| {
        let port = text.parse().ok().filter(|port| *port > 0);
        port.ok_or_else(|| Status::bad_request(format!("{text:?} is not a port")))
    };
    let ports: Vec<u16> = named.map(port).collect::<Result<_, _>>()?;
    match ports.len() {
        0 => Err(Status::bad_request("query parameter \"ports\" is required")),
        1..=MAX_PORTS => Ok(ports),
        _ => Err(Status::bad_request(format!("more than {MAX_PORTS} ports at once"))),
    }
}

/// Until all connections have ended, or the client hangs up.
async fn over_channels(
    io: TokioIo<Upgraded>,
    caller: Edge,
    pod: Target,
    ports: Vec<u16>,
    base64: bool,
) {
    let (sender, mut receiver) = upgraded::open(io, WEB_SOCKET);
    let (sender, mut reader) = (Writer { sender, base64 }, Reader::new(base64));
    let (mut inputs, mut connections) = (Vec::new(), JoinSet::new());
    for (data, port) in (0..).step_by(2).zip(ports) {
        // Both of its channels begin with the port.
        for channel in [data, data + 1] {
            if sender.write(channel, &port.to_le_bytes()).await.is_err() {
                return;
            }
        }
        let (to_pod, input) = mpsc::channel(QUEUED_INPUT);
        inputs.push(to_pod);
        let way = Channel { sender: sender.clone(), data, port };
        connections.spawn(way.forward(input, caller.clone(), pod.clone()));
    }
    drop(sender);
    let listen = async {
        while let Ok(Some(piece)) = receiver.next().await {
            let Some((channel, data)) = reader.decode(piece.data, piece.first) else { continue };
            let input = inputs.get(usize::from(channel / 2)).filter(|_| channel % 2 == 0);
            if let Some(input) = input {
                // A connection that has ended hears no more.
                let _ = input.send(data).await;
            }
        }
    };
    let ended = async { while connections.join_next().await.is_some() {} };
    tokio::select! {
        () = listen => return,
        () = ended => {}
    }
    receiver.linger().await;
}

/// The way back from one port.
struct Channel {
    sender: Writer,
    data: u8,
    port: u16,
}

impl Channel {
    async fn forward(self, input: mpsc::Receiver<Bytes>, caller: Edge, pod: Target) {
        let Self { sender, data, port } = self;
        let answered = async {
            let mut answer = caller.port_forward(&pod, port, Box::pin(received(input))).await?;
            while let Some(piece) = answer.next().await {
                if sender.write(data, &piece?).await.is_err() {
                    break;
                }
            }
            Ok::<(), Status>(())
        };
        if let Err(status) = answered.await {
            let why = format!("error forwarding port {port} to pod {}: {status}", pod.name);
            // Who is gone needs no reason.
            let _ = sender.write(data + 1, why.as_bytes()).await;
        }
    }
}

async fn forward_all(mut opened: mpsc::Receiver<Stream>, caller: Edge, pod: Target) {
    // The first stream of each connection waits here for the other.
    let mut waiting: HashMap<String, Stream> = HashMap::new();
    // Dropped with their client.
    let mut connections = JoinSet::new();
    while let Some(stream) = opened.recv().await {
        while connections.try_join_next().is_some() {}
        let request = stream.headers.get("requestid").to_owned();
        let Some(other) = waiting.remove(&request) else {
            if waiting.len() < MAX_CONNECTIONS {
                waiting.insert(request, stream);
            }
            continue;
        };
        let is_data = |stream: &Stream| stream.headers.get("streamtype") == "data";
        let (data, error) = match (is_data(&stream), is_data(&other)) {
            (true, false) => (stream, other),
            (false, true) => (other, stream),
            _ => continue,
        };
        if connections.len() >= MAX_CONNECTIONS {
            let why = format!("more than {MAX_CONNECTIONS} connections at once");
            tell(error, &why).await;
            continue;
        }
        connections.spawn(forward(data, error, caller.clone(), pod.clone()));
    }
}

/// One connection, until both sides have said everything or one breaks off.
async fn forward(data: Stream, error: Stream, caller: Edge, pod: Target) {
    let Stream { headers, input: mut said, output } = data;
    let port = headers.get("port").to_owned();
    let (to_pod, input) = mpsc::channel(QUEUED_INPUT);
    let answered = async {
        let number = port.parse().ok().filter(|port| *port > 0);
        let number =
            number.ok_or_else(|| Status::bad_request(format!("{port:?} is not a port")))?;
        let mut answer = caller.port_forward(&pod, number, Box::pin(received(input))).await?;
        while let Some(piece) = answer.next().await {
            if output.write(&piece?).await.is_err() {
                break;
            }
        }
        Ok::<(), Status>(())
    };
    let listen = async {
        loop {
            match said.recv().await {
                Some(Input::Data(piece)) => drop(to_pod.send(piece).await),
                Some(Input::Reset) => return,
                None => break,
            }
        }
        // The pod learns that this side is done, and may go on.
        drop(to_pod);
        std::future::pending().await
    };
    let result = tokio::select! {
        result = answered => result,
        () = listen => Ok(()),
    };
    let _ = output.finish().await;
    match result {
        Ok(()) => drop(error.output.finish().await),
        Err(status) => {
            let why = format!("error forwarding port {port} to pod {}: {status}", pod.name);
            tell(error, &why).await;
        }
    }
}

async fn tell(error: Stream, why: &str) {
    if error.output.write(why.as_bytes()).await.is_ok() {
        let _ = error.output.finish().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_named_together_or_alone() {
        let read = |query: &str| ports(query).map_err(|status| status.message);
        assert_eq!(read("ports=80%2C443&ports=8080"), Ok(vec![80, 443, 8080]));
        assert_eq!(read("ports=0"), Err("\"0\" is not a port".to_owned()));
        assert_eq!(read(""), Err("query parameter \"ports\" is required".to_owned()));
        let many = vec!["1"; MAX_PORTS + 1].join(",");
        assert!(read(&format!("ports={many}")).is_err());
    }
}
