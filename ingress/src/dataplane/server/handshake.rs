//! Reads a client's TLS hello, and decides by its server name how the connection is served.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::server::{Accepted, Acceptor, ResolvesServerCert};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use crate::model::acme;
use crate::model::auth::client::{ClientAuth, TlsSession};
use crate::model::client::Client;
use crate::model::route::listener::ListenerProtocol;
use crate::model::route::{HostTls, Route, RouteTable};
use crate::tls::{Certificates, server_config};

/// Less than rustls takes at once, so that it gets every byte that was read.
const READ_BYTES: usize = 2048;
const MAX_HELLO_BYTES: usize = 128 << 10;

/// The certificates of Ingresses, and the configuration that presents them.
#[derive(Clone)]
pub struct IngressTls {
    pub certificates: Arc<Certificates>,
    pub config: Arc<ServerConfig>,
}

pub enum Connection {
    Http(Box<TlsStream<TcpStream>>, TlsSession),
    /// TLS is terminated, and the decrypted bytes go to the route.
    Terminated(Box<TlsStream<TcpStream>>, Arc<Route>),
    /// With the bytes that were read already.
    Passthrough(TcpStream, Vec<u8>, Arc<Route>),
    /// An ACME challenge was answered.
    Finished,
}

pub async fn handshake(
    mut stream: TcpStream,
    client: &Client,
    table: &RouteTable,
    ingress: Option<&IngressTls>,
) -> io::Result<Connection> {
    let (accepted, bytes) = read_hello(&mut stream).await?;
    let hello = accepted.client_hello();
    let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
    let is_challenge = hello.alpn().is_some_and(|mut names| names.any(|name| name == acme::ALPN));
    if let Some(key) = is_challenge.then(|| table.challenges.certificate(&name)).flatten() {
        let mut config = configure(Arc::new(SingleCertAndKey::from(key)), None, None, None)?;
        config.alpn_protocols = vec![acme::ALPN.to_vec()];
        let start = StartHandshake::from_parts(accepted, stream);
        start.into_stream(Arc::new(config)).await?.shutdown().await?;
        return Ok(Connection::Finished);
    }
    let version = table.settings.only_tls_version;
    let unknown = || io::Error::other(format!("nothing is served for the server name {name:?}"));
    let (config, route, client_auth) = match table.listener(client, &name) {
        Some(listener) => {
            let route = match listener.protocol {
                ListenerProtocol::Https => None,
                _ => Some(listener.find_stream(&name).ok_or_else(unknown)?.clone()),
            };
            if let (ListenerProtocol::TlsPassthrough, Some(route)) = (listener.protocol, &route) {
                return Ok(Connection::Passthrough(stream, bytes, route.clone()));
            }
            let certificates = listener.certificates.clone().ok_or_else(unknown)?;
            let mut config =
                configure(certificates, listener.client_auth.as_ref(), ingress, version)?;
            config.alpn_protocols.retain(|_| route.is_none());
            (Arc::new(config), route, listener.client_auth.is_some())
        }
        None => {
            let tls = ingress.filter(|_| client.bound.serves_ingresses).ok_or_else(unknown)?;
            let (config, client_auth) = match table.host_tls(&name) {
                Some(HostTls::Passthrough(route)) => {
                    return Ok(Connection::Passthrough(stream, bytes, route.clone()));
                }
                Some(HostTls::ClientAuth(auth)) => (
                    Arc::new(configure(tls.certificates.clone(), Some(auth), None, version)?),
                    true,
                ),
                None if version.is_some() => {
                    (Arc::new(configure(tls.certificates.clone(), None, ingress, version)?), false)
                }
                None => (tls.config.clone(), false),
            };
            tls.certificates.prepare(&name).await;
            (config, None, client_auth)
        }
    };
    drop(bytes);
    let opened = SystemTime::now();
    let stream = Box::new(StartHandshake::from_parts(accepted, stream).into_stream(config).await?);
    let chain = || stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let session = TlsSession::new(name, client_auth.then(chain), opened);
    Ok(match route {
        Some(route) => Connection::Terminated(stream, route),
        None => Connection::Http(stream, session),
    })
}

/// A session with a client certificate is never resumed, so that each one is verified.
fn configure(
    certificates: Arc<dyn ResolvesServerCert>,
    client_auth: Option<&Arc<ClientAuth>>,
    tickets_of: Option<&IngressTls>,
    version: Option<&'static SupportedProtocolVersion>,
) -> io::Result<ServerConfig> {
    let verifier = client_auth.map(ClientAuth::handshake_verifier);
    let mut config = server_config(certificates, verifier, version).map_err(io::Error::other)?;
    if let Some(ingress) = tickets_of.filter(|_| client_auth.is_none()) {
        config.ticketer = ingress.config.ticketer.clone();
        config.send_tls13_tickets = ingress.config.send_tls13_tickets;
    }
    Ok(config)
}

async fn read_hello(stream: &mut TcpStream) -> io::Result<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::new());
    while bytes.len() < MAX_HELLO_BYTES {
        let start = bytes.len();
        bytes.resize(start + READ_BYTES, 0);
        let count = stream.read(&mut bytes[start..]).await?;
        bytes.truncate(start + count);
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if acceptor.read_tls(&mut &bytes[start..])? < count {
            break;
        }
        match acceptor.accept() {
            Ok(Some(accepted)) => return Ok((accepted, bytes)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut message = Vec::new();
                alert.write_all(&mut message)?;
                stream.write_all(&message).await?;
                return Err(io::Error::other(error));
            }
        }
    }
    Err(io::Error::other("the client hello is too large"))
}
