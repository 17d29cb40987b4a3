//! Port-forward: a connection to a port of a pod, made from within the pod's network. It goes to
//! the pod's localhost, or for the API server's proxy to the pod's own addresses.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream as StdStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::{Stream, StreamExt};
use nix::sched::{CloneFlags, setns};
use skiff_kit::edge;
use skiff_proto::grpc::api::PortForwardOutput;
use skiff_proto::grpc::node::node_port_forward_input::Input;
use skiff_proto::grpc::node::{NodePortForwardInput, NodePortForwardStart};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Service;
use super::exec::{bad, internal};
use crate::ports::Phase;

pub type PortStream = Pin<Box<dyn Stream<Item = Result<PortForwardOutput, Status>> + Send>>;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const PIECE_BYTES: usize = 32 << 10;
/// Pieces on their way to a client that reads slowly; then the pod waits.
const PIECES: usize = 4;

impl Service {
    pub(super) async fn serve_port_forward(
        &self,
        mut input: Streaming<NodePortForwardInput>,
    ) -> Result<PortStream, Status> {
        let Some(Input::Start(start)) = input.message().await?.and_then(|m| m.input) else {
            return Err(bad("the first message must be a start message"));
        };
        let object = format!("{}/{}", start.namespace, start.pod);
        let connected = edge::caught("kubelet-port-forward", &object, self.connect(&start)).await;
        let connection = connected.map_err(internal)??;
        let (output, answer) = mpsc::channel(PIECES);
        skiff_kit::spawn(async move {
            let copied = edge::caught("kubelet-port-forward", &object, async {
                tokio::select! {
                    result = copy(connection, input, &output) => result,
                    // Who asked is gone.
                    () = output.closed() => Ok(()),
                }
            });
            if let Ok(Err(why)) = copied.await {
                let _ = output.send(Err(internal(why))).await;
            }
        });
        Ok(Box::pin(ReceiverStream::new(answer)))
    }

    async fn connect(&self, start: &NodePortForwardStart) -> Result<TcpStream, Status> {
        let port = u16::try_from(start.port).map_err(|_| bad("the port must be at most 65535"))?;
        let uid = self.static_pods.runtime_uid(&start.uid);
        let state = self.runtime.pod_state(&uid).await;
        let (sandboxes, _) = state.map_err(internal)?;
        let sandbox = sandboxes.into_iter().find(|sandbox| sandbox.phase == Phase::Running);
        let sandbox =
            sandbox.ok_or_else(|| bad(format!("pod {} is not running on this node", start.pod)))?;
        let addresses: Result<_, _> = start.addresses.iter().map(|text| text.parse()).collect();
        let addresses = addresses.map_err(|_| bad("invalid IP address"))?;
        connect(sandbox.network_namespace, addresses, port).await.map_err(internal)
    }
}

/// A namespace belongs to a thread, so a plain one enters it; `None`: the host's.
async fn connect(
    namespace: Option<PathBuf>,
    addresses: Vec<IpAddr>,
    port: u16,
) -> io::Result<TcpStream> {
    let connect = move || connect_here(namespace.as_deref(), &addresses, port);
    let connection = crate::host::thread::run("port-forward", connect).await??;
    connection.set_nodelay(true)?;
    connection.set_nonblocking(true)?;
    TcpStream::from_std(connection)
}

fn connect_here(
    namespace: Option<&Path>,
    addresses: &[IpAddr],
    port: u16,
) -> io::Result<StdStream> {
    let place = match namespace {
        Some(path) => {
            setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
            format!("in network namespace {:?}", path.display().to_string())
        }
        None => "on the host's network".to_owned(),
    };
    let connect =
        |ip: IpAddr| skiff_kit::tcp::connect_blocking(SocketAddr::new(ip, port), CONNECT_TIMEOUT);
    if let [first, others @ ..] = addresses {
        let connected =
            others.iter().fold(connect(*first), |last, ip| last.or_else(|_| connect(*ip)));
        let told = |why: io::Error| {
            io::Error::new(why.kind(), format!("dial tcp {}: {why}", SocketAddr::new(*first, port)))
        };
        return connected.map_err(told);
    }
    connect(Ipv4Addr::LOCALHOST.into()).or_else(|v4| {
        connect(Ipv6Addr::LOCALHOST.into()).map_err(|v6| {
            let why = format!("connect to localhost:{port} {place}: IPv4: {v4}; IPv6: {v6}");
            io::Error::new(v4.kind(), why)
        })
    })
}

/// Until the pod has said everything; the client's half may end before.
async fn copy(
    connection: TcpStream,
    mut input: Streaming<NodePortForwardInput>,
    output: &mpsc::Sender<Result<PortForwardOutput, Status>>,
) -> io::Result<()> {
    let (mut from_pod, mut to_pod) = connection.into_split();
    let out = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(PIECE_BYTES);
            if from_pod.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            let data = buffer.split().freeze();
            if output.send(Ok(PortForwardOutput { data })).await.is_err() {
                return Ok(());
            }
        }
    };
    let inward = async {
        while let Some(message) = input.next().await {
            // A client that breaks off takes the connection with it.
            let Ok(message) = message else { return Ok(()) };
            if let Some(Input::Data(data)) = message.input
                && to_pod.write_all(&data).await.is_err()
            {
                // The pod does not listen; what it says still counts.
                break;
            }
        }
        let _ = to_pod.shutdown().await;
        std::future::pending().await
    };
    tokio::select! {
        result = out => result,
        result = inward => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_nobody_listens_on_is_told_with_its_place() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
        let port = listener.local_addr().expect("an address").port();
        let connection = connect(None, Vec::new(), port).await.expect("connected");
        assert_eq!(connection.peer_addr().expect("a peer").port(), port);
        drop(listener);
        let why = connect(None, Vec::new(), port).await.expect_err("refused").to_string();
        let expected =
            format!("connect to localhost:{port} on the host's network: IPv4: Connection refused");
        assert!(why.starts_with(&expected), "{why}");
    }
}
