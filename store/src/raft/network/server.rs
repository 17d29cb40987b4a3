//! The answering side over gRPC, on the peers' port with the peers' TLS.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt};
use skiff_kit::panics;
use skiff_kit::tls::{ClientAuth, TlsError, live_server_config};
use skiff_proto::grpc::raft::raft_server::{Raft, RaftServer};
use skiff_proto::grpc::raft::{self as wire, Answer, Call, Message, SnapshotChunk};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::receiver::Receiver;
use super::transport::Method;
use super::{MAX_MESSAGE_BYTES, PeerTls, WINDOW_BYTES};
use crate::WitnessCertificate;
use crate::expiring::Expiring;
use crate::store::Store;

/// Takes what other members send.
pub struct PeerService {
    receiver: Receiver,
    shutdown: CancellationToken,
}

impl PeerService {
    pub(crate) fn server(receiver: Receiver, shutdown: CancellationToken) -> RaftServer<Self> {
        RaftServer::new(Self { receiver, shutdown })
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// The receiver with the permissions of the request's client certificate.
    fn receiver<T>(&self, request: &Request<T>) -> Result<Receiver, Status> {
        let witness = WitnessCertificate::read(&request.peer_certs().unwrap_or_default());
        let witness = witness.map_err(|error| Status::unauthenticated(error.to_string()))?;
        Ok(self.receiver.restricted_to(witness))
    }
}

type Answered = Result<Response<Message>, Status>;

#[tonic::async_trait]
impl Raft for PeerService {
    type ExchangeStream = BoxStream<'static, Result<Answer, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<Call>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let receiver = self.receiver(&request)?;
        let calls = request.into_inner().take_until(self.shutdown.clone().cancelled_owned());
        let answers = calls.map_ok(move |call| {
            let receiver = receiver.clone();
            async move {
                let body = match method(call.method()) {
                    Some(method) => {
                        let answered = panics::caught(receiver.answer(method, call.body)).await;
                        answered.map_err(|panicked| {
                            panicked.tell("store", format_args!("a member's call {method:?}"));
                            Status::internal(panicked.to_string())
                        })?
                    }
                    None => Receiver::unknown(call.method),
                };
                Ok(Answer { id: call.id, body })
            }
        });
        Ok(Response::new(answers.try_buffer_unordered(MAX_CALLS).boxed()))
    }

    async fn install_snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Answered {
        let receiver = self.receiver(&request)?;
        let mut chunks = request.into_inner();
        let first = chunks.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("an empty snapshot"))?;
        let rest = chunks.map(|chunk| chunk.map(|chunk| chunk.data));
        let data = futures_util::stream::iter([Ok::<Bytes, Status>(first.data)]).chain(rest);
        let body = receiver.snapshot(first.header, data).await;
        Ok(Response::new(Message { body }))
    }
}

fn method(method: wire::Method) -> Option<Method> {
    Some(match method {
        wire::Method::Unspecified => return None,
        wire::Method::AppendEntries => Method::AppendEntries,
        wire::Method::Heartbeat => Method::Heartbeat,
        wire::Method::Vote => Method::Vote,
        wire::Method::TransferLeader => Method::TransferLeader,
        wire::Method::Propose => Method::Propose,
        wire::Method::ReadIndex => Method::ReadIndex,
        wire::Method::Lease => Method::Lease,
        wire::Method::ChangeMember => Method::Member,
        wire::Method::Members => Method::Members,
    })
}

/// Calls of one stream that are answered at a time; the others wait on the network.
const MAX_CALLS: usize = 1024;
/// How long running calls may take once the server stops.
const DRAIN: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections that are being made; each member keeps three. Who comes later waits.
const HANDSHAKES: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum PeersError {
    #[error("peers: {0}")]
    Serve(#[from] tonic::transport::Error),
    #[error("peers: {0}")]
    Tls(#[from] TlsError),
}

/// Serves other members until `shutdown`. With TLS, who connects must show a certificate of
/// the peers' CA; without it the listener must be on loopback.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn serve_peers(
    store: &Store,
    listener: TcpListener,
    tls: Option<PeerTls>,
    shutdown: CancellationToken,
) -> BoxFuture<'_, Result<(), PeersError>> {
    Box::pin(async move {
        let server = Server::builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .add_service(store.peer_service(shutdown.clone()));
        let stopped = shutdown.clone().cancelled_owned();
        let served: BoxFuture<'_, _> = match tls {
            None => {
                let incoming = accepted(listener).map(io::Result::Ok);
                Box::pin(server.serve_with_incoming_shutdown(incoming, stopped))
            }
            Some(tls) => {
                let tls = live_server_config(tls.identity, tls.trust, ClientAuth::Required)?;
                let incoming = secured(listener, Arc::new(tls));
                Box::pin(server.serve_with_incoming_shutdown(incoming, stopped))
            }
        };
        let drained = async {
            shutdown.cancelled().await;
            tokio::time::sleep(DRAIN).await;
        };
        tokio::select! {
            served = served => Ok(served?),
            () = drained => Ok(()),
        }
    })
}

fn accepted(listener: TcpListener) -> impl Stream<Item = TcpStream> + Send {
    futures_util::stream::unfold(listener, |listener| async move {
        let (stream, _) = skiff_kit::accept::next("store peers", &listener).await;
        let _ = stream.set_nodelay(true);
        Some((stream, listener))
    })
}

/// Connections of members that have shown who they are. One that takes its time holds up no other.
fn secured(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
) -> impl Stream<Item = io::Result<Expiring>> + Send {
    let acceptor = TlsAcceptor::from(tls);
    let shaken = accepted(listener).map(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            let opened = SystemTime::now();
            let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await;
            let stream = shaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            stream.map(|stream| Expiring::new(stream, opened))
        }
    });
    // The server would stop at an error.
    shaken.buffer_unordered(HANDSHAKES).filter_map(|shaken| async move {
        shaken.inspect_err(|error| tracing::debug!(%error, "no member's connection")).ok().map(Ok)
    })
}
