//! Connections that nodes keep ready, `skiff.node.v1.Tunnel`: this server takes one when it has something to ask a node,
//! and need not be able to call it.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use parking_lot::Mutex;
use skiff_client::dial::{Connection, Dialer};
use skiff_client::tunnel::{Link, WAITING_PIECES};
use skiff_proto::grpc::node::TunnelBytes;
use skiff_proto::grpc::node::tunnel_server::{Tunnel, TunnelServer};
use skiff_proto::status::reason;
use skiff_proto::{API_SERVER_NAME, Status};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Streaming};

use crate::authn::{User, impersonation};

/// Of one node: it makes another when one is taken, and those of a connection that broke are noticed late.
const MAX_READY: usize = 8;
/// A connection that is well answers sooner.
const SILENCE: Duration = Duration::from_millis(500);
/// After so long a node that keeps connections ready is called as well.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// A node that keeps connections ready has made another after so long, unless it is down.
const COMES_WITHIN: Duration = Duration::from_secs(5);

type Output = mpsc::Sender<Result<TunnelBytes, tonic::Status>>;

/// What waits for this server to speak, by the node's name. A node that once came stays known.
#[derive(Default)]
pub struct Tunnels {
    ready: Mutex<HashMap<String, Vec<Ready>>>,
    /// Told of every one that comes.
    came: watch::Sender<()>,
}

struct Ready {
    input: Streaming<TunnelBytes>,
    output: Output,
}

impl Ready {
    fn open(self) -> Link {
        let input = self.input.map(|piece| piece.map(|piece| piece.data).map_err(io::Error::other));
        Link::through(input, self.output, |data| Ok(TunnelBytes { data }))
    }
}

impl Tunnels {
    fn add(&self, node: &str, new: Ready) {
        let mut ready = self.ready.lock();
        let of_node = ready.entry(node.to_owned()).or_default();
        of_node.retain(|ready| !ready.output.is_closed());
        if of_node.len() >= MAX_READY {
            of_node.remove(0);
        }
        of_node.push(new);
        drop(ready);
        self.came.send_replace(());
    }

    /// The newest: older ones may be of before a break.
    fn take(&self, node: &str) -> Option<Ready> {
        let mut ready = self.ready.lock();
        let of_node = ready.get_mut(node)?;
        of_node.retain(|ready| !ready.output.is_closed());
        of_node.pop()
    }

    fn is_known(&self, node: &str) -> bool {
        self.ready.lock().contains_key(node)
    }

    async fn next(&self, node: &str) -> Ready {
        let mut came = self.came.subscribe();
        loop {
            if let Some(ready) = self.take(node) {
                return ready;
            }
            // The sender is this one's own.
            let _ = came.changed().await;
        }
    }

    /// Whether the node has an idle connection to this server.
    pub fn has_ready(&self, node: &str) -> bool {
        let ready = self.ready.lock();
        ready.get(node).is_some_and(|ready| ready.iter().any(|ready| !ready.output.is_closed()))
    }

    /// A secure connection to the node's kubelet: one that the node keeps ready, or else by calling it.
    pub async fn dial(&self, node: &str, kubelet: &Dialer) -> io::Result<Link> {
        let called = async {
            if self.has_ready(node) {
                tokio::time::sleep(ANSWERS_WITHIN).await;
            }
            match kubelet.dial().await.and_then(|connection| verify_kubelet(node, connection)) {
                Ok(link) => Ok(link),
                Err(error) if self.is_known(node) => {
                    tokio::time::sleep(COMES_WITHIN).await;
                    Err(error)
                }
                Err(error) => Err(error),
            }
        };
        tokio::select! {
            link = self.first_that_answers(node, kubelet) => Ok(link),
            link = called => link,
        }
    }

    /// Of those that are ready and those that come. One that is of before a break of the network says nothing, and
    /// another is tried beside it.
    async fn first_that_answers(&self, node: &str, kubelet: &Dialer) -> Link {
        let mut tried = FuturesUnordered::new();
        loop {
            let pause = if tried.is_empty() { Duration::ZERO } else { SILENCE };
            let next = async {
                tokio::time::sleep(pause).await;
                self.next(node).await
            };
            tokio::select! {
                biased;
                Some(answer) = tried.next() => match answer {
                    Ok(link) => return link,
                    Err(error) => tracing::debug!(node, %error, "an idle tunnel connection failed"),
                },
                ready = next => tried.push(kubelet.secure(ready.open())),
            }
        }
    }
}

/// TLS has verified only the address, which the node reports itself. This rejects a connection that
/// reached another node's kubelet or an API server.
fn verify_kubelet(node: &str, connection: Connection) -> io::Result<Link> {
    let stream = connection.into_inner();
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let certificate = certificate.ok_or_else(|| io::Error::other("no server certificate"))?;
    let name = skiff_kit::tls::peer(certificate).map_err(io::Error::other)?.common_name;
    let is_other_node = name.strip_prefix("system:node:").is_some_and(|other| other != node);
    if is_other_node || name == API_SERVER_NAME {
        return Err(io::Error::other(format!("the address of node {node} belongs to {name}")));
    }
    Ok(Link::new(stream))
}

pub fn service(tunnels: Arc<Tunnels>, shutdown: CancellationToken) -> TunnelServer<TunnelHandler> {
    TunnelServer::new(TunnelHandler { tunnels, shutdown })
}

pub struct TunnelHandler {
    tunnels: Arc<Tunnels>,
    shutdown: CancellationToken,
}

#[tonic::async_trait]
impl Tunnel for TunnelHandler {
    type OpenStream = BoxStream<'static, Result<TunnelBytes, tonic::Status>>;

    async fn open(
        &self,
        request: Request<Streaming<TunnelBytes>>,
    ) -> Result<Response<Self::OpenStream>, tonic::Status> {
        impersonation::reject(request.metadata(), "open a tunnel")?;
        let user = request.extensions().get::<Arc<User>>().cloned();
        let Some(node) = user.as_deref().and_then(User::node) else {
            let why = "only a node may open a tunnel";
            return Err(Status::new(reason::FORBIDDEN, why).into());
        };
        let (output, mut answers) = mpsc::channel(WAITING_PIECES);
        self.tunnels.add(node, Ready { input: request.into_inner(), output });
        let answers = futures_util::stream::poll_fn(move |context| answers.poll_recv(context));
        let answers = answers.take_until(self.shutdown.clone().cancelled_owned());
        Ok(Response::new(answers.boxed()))
    }
}
