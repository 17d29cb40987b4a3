//! Accepts the clients of one worker, and serves each connection by its port's protocol.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use skiff_handover::Ending;
use skiff_kit::panics;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::drain::{Drain, Grace};
use super::handshake::{Connection, IngressTls, handshake};
use super::proxy_protocol::{self, Addresses, Header};
use super::sockets::BACKLOG;
use super::{http1, http2};
use crate::dataplane::descriptors;
use crate::dataplane::pipeline::Proxy;
use crate::dataplane::transport::Io;
use crate::model::client::{Bound, Client};
use crate::model::route::listener::{ListenerProtocol, Socket};

/// Of TLS, from the client's first byte to the end.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed accept (no file descriptors left), before the next.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub struct Acceptor {
    pub proxy: Rc<Proxy>,
    pub tls: Option<IngressTls>,
    pub connections: Arc<Semaphore>,
    pub drain: Rc<Drain>,
}

impl Acceptor {
    /// `is_tls` is `None` on a port of Gateways, whose listeners decide the protocol.
    pub async fn accept(self: &Rc<Self>, listener: &TcpListener, port: u16, is_tls: Option<bool>) {
        let mut closed = pin!(self.drain.closing.wait(Some(listener.as_fd())));
        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut closed => break,
                accepted = skiff_kit::tcp::accept(listener) => accepted,
            };
            let accepted =
                accepted.and_then(|(stream, peer)| Ok((descriptors::within_share(stream)?, peer)));
            let accepted = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting a client failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            // Accepted first: a socket that waited with a permit in hand would keep it from
            // the other workers.
            tokio::select! {
                biased;
                permit = self.connections.clone().acquire_owned() => {
                    self.start(accepted, permit.ok(), port, is_tls);
                }
                () = &mut closed => {
                    self.start(accepted, None, port, is_tls);
                    break;
                }
            }
        }
        // Closing the last copy of a listener resets the clients in its queue.
        if self.drain.closing.ending() == Ending::Stop {
            let queued = std::iter::from_fn(|| accept_queued(listener).ok());
            queued
                .take(BACKLOG as usize)
                .for_each(|accepted| self.start(accepted, None, port, is_tls));
        }
    }

    /// Serves a connection in a task of its own. The last clients of a listener have no `permit`.
    fn start(
        self: &Rc<Self>,
        (stream, peer): (TcpStream, SocketAddr),
        permit: Option<OwnedSemaphorePermit>,
        port: u16,
        is_tls: Option<bool>,
    ) {
        // Without it small responses wait for the client's acknowledgement.
        if let Err(error) = stream.set_nodelay(true) {
            return tracing::debug!(%error, "client disconnected immediately");
        }
        let (client, is_stream) = match is_tls {
            Some(is_tls) => (Client::new(peer.ip(), port, is_tls), false),
            None => {
                let table = self.proxy.table();
                let Some(of) = table.ports.get(&Socket::tcp(port)) else { return };
                let client = Client::new(peer.ip(), of.number, of.protocol.is_tls());
                let bound = Bound { port, serves_ingresses: false };
                (Client { bound, ..client }, of.protocol == ListenerProtocol::Tcp)
            }
        };
        let (acceptor, opening) = (self.clone(), self.drain.grace());
        self.drain.connections.spawn_local(async move {
            let _permit = permit;
            let served = pin!(acceptor.client(stream, client, is_stream, opening));
            if let Err(panicked) = panics::caught_in_place(served).await {
                panicked.tell("ingress", format_args!("the connection of {peer}"));
            }
        });
    }

    /// Serves one client, who chooses the protocol in the handshake. `opening` lasts until its first request.
    async fn client(&self, mut stream: TcpStream, client: Client, is_stream: bool, opening: Grace) {
        let Some(mut client) = self.behind(&mut stream, client).await else { return };
        // A stop does not wait for tunnels, but one that begins during it gets time for a short exchange.
        let for_tunnel = |opening: Grace| self.drain.is_started().then_some(opening);
        if is_stream {
            let _opening = for_tunnel(opening);
            let listener = self.proxy.table().listener(&client, "").cloned();
            let Some(route) = listener.and_then(|to| to.find_stream("").cloned()) else { return };
            return Box::pin(self.proxy.forward_stream(&client, &route, &mut stream, Vec::new()))
                .await;
        }
        if !client.is_secure() {
            return self.http1(Box::new(stream), client, opening).await;
        }
        let table = self.proxy.table();
        // Boxed, so that an idle connection does not keep the handshake's memory.
        let handshake = Box::pin(handshake(stream, &client, &table, self.tls.as_ref()));
        let connection = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                return tracing::debug!(%error, "TLS handshake with a client failed");
            }
            Err(_) => return,
        };
        drop(table);
        let (mut io, early, route): (Box<dyn Io>, _, _) = match connection {
            Connection::Http(stream, session) => {
                client.tls = Some(Arc::new(session));
                return match stream.get_ref().1.alpn_protocol() == Some(b"h2") {
                    true => self.http2(stream, client, opening).await,
                    false => self.http1(stream, client, opening).await,
                };
            }
            Connection::Terminated(stream, route) => (stream, Vec::new(), route),
            Connection::Passthrough(stream, early, route) => (Box::new(stream), early, route),
            Connection::Finished => return,
        };
        let _opening = for_tunnel(opening);
        Box::pin(self.proxy.forward_stream(&client, &route, &mut *io, early)).await;
    }

    async fn http1(&self, io: Box<dyn Io>, client: Client, opening: Grace) {
        if let Some(io) = http1::serve(io, &self.proxy, &client, &self.drain, opening).await {
            self.http2(io, client, self.drain.grace()).await;
        }
    }

    async fn http2(&self, io: Box<dyn Io>, client: Client, opening: Grace) {
        Box::pin(http2::serve(io, self.proxy.clone(), client, &self.drain, opening)).await;
    }

    /// Whom a load balancer connects for; nobody if it does not say so as it should.
    async fn behind(&self, stream: &mut TcpStream, peer: Client) -> Option<Client> {
        let settings = self.proxy.table().settings.clone();
        if !settings.proxy_protocol || !peer.bound.serves_ingresses || !settings.trusts(peer.ip) {
            return Some(peer);
        }
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, proxy_header(stream)).await {
            Ok(Ok(Some(Addresses { client, server }))) => Some(peer.behind(client, server)),
            Ok(Ok(None)) => Some(peer),
            Ok(Err(error)) => {
                tracing::debug!(peer = %peer.ip, "connection refused: {error}");
                None
            }
            Err(_) => None,
        }
    }
}

/// Asks the kernel directly, because the runtime may not have seen yet that a client is waiting.
fn accept_queued(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (socket, peer) = skiff_kit::tcp::accept_queued(listener)?;
    Ok((TcpStream::from_std(descriptors::within_share(socket)?)?, peer))
}

/// Takes the PROXY header from a connection, and not a byte of what is behind it.
async fn proxy_header(stream: &mut TcpStream) -> io::Result<Option<Addresses>> {
    let (mut bytes, mut taken) = (vec![0; proxy_protocol::MAX_BYTES], 0);
    loop {
        let seen = taken + stream.peek(&mut bytes[taken..]).await?;
        if seen == taken {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (end, addresses) = match proxy_protocol::read(&bytes[..seen]) {
            Header::Whole(length, addresses) => (length, Some(addresses)),
            // All of it belongs to the header.
            Header::More => (seen, None),
            Header::Wrong(why) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
        };
        stream.read_exact(&mut bytes[taken..end]).await?;
        taken = end;
        if let Some(addresses) = addresses {
            return Ok(addresses);
        }
    }
}
