//! Connections to an API server, or to the first of several that answers. Who uses a connection that broke asks for
//! the next one, and gets it from a server that lives.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use crate::proxy::Proxy;
use crate::tunnel::Link;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Read from the socket at once; TLS alone would ask for 4 KiB at a time.
const READ_BYTES: usize = 32 << 10;
/// One of several servers that says nothing for so long is passed over.
const TURN: Duration = Duration::from_secs(3);
/// And after so long the next one is tried beside it, as RFC 8305 has it: a machine without power refuses nothing.
const HEAD_START: Duration = Duration::from_millis(250);
/// The only server is waited for so long. Less than the transport waits, so that the failure is noted here.
const ONLY_TURN: Duration = Duration::from_secs(9);
/// After a dial that nobody answered, the next ones fail at once for so long. The requests of a connection wait in
/// one line, and each would wait for a dial of its own.
const SILENCE_HOLDS: Duration = Duration::from_secs(2);
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

pub type Connection = TokioIo<TlsStream<BufReader<TcpStream>>>;

/// Where the servers are, and how to prove who speaks.
pub struct Dialer {
    /// As they were given, before those that were learned.
    given: Vec<Server>,
    servers: Arc<RwLock<Vec<Server>>>,
    tls: TlsConnector,
    proxy: Option<Arc<Proxy>>,
    /// The one that answered last.
    current: AtomicUsize,
    /// The newest connection's socket, for `pass_over`. Kept only for who learns of servers.
    socket: Mutex<Option<std::net::TcpStream>>,
    learns: AtomicBool,
    /// No server answered last time, and that was told.
    away: Arc<AtomicBool>,
    /// When a dial has last failed after a wait.
    silent_at: Mutex<Option<Instant>>,
    learned: watch::Sender<Vec<SocketAddr>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    host: String,
    port: u16,
    /// As its certificate has it.
    name: ServerName<'static>,
    is_plain: bool,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers = self.known();
        let servers = servers.iter().map(|server| (&server.host, server.port));
        f.debug_list().entries(servers).finish()
    }
}

impl Dialer {
    /// `urls` is `https://HOST:PORT`, or several of them with commas between. `name` is what the certificates say
    /// if it is not the URL's host; empty: it is. Connections speak HTTP/2, unless `tls` names
    /// another protocol.
    pub fn new(urls: &str, mut tls: ClientConfig, name: &str) -> Result<Arc<Self>, String> {
        if tls.alpn_protocols.is_empty() {
            tls.alpn_protocols = vec![b"h2".to_vec()];
        }
        let servers = urls.split(',').map(|url| Server::parse(url.trim(), name, false));
        Ok(Self::of(servers.collect::<Result<_, _>>()?, tls, None))
    }

    pub(crate) fn of(
        given: Vec<Server>,
        tls: ClientConfig,
        proxy: Option<Arc<Proxy>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            proxy,
            servers: Arc::new(RwLock::new(given.clone())),
            given,
            tls: TlsConnector::from(Arc::new(tls)),
            current: AtomicUsize::new(0),
            socket: Mutex::default(),
            learns: AtomicBool::new(false),
            away: Arc::default(),
            silent_at: Mutex::default(),
            learned: watch::Sender::default(),
        })
    }

    /// A dialer for a further connection. It starts with the current server and knows the servers
    /// that this one learns. Its `pass_over` ends only its own connection.
    pub fn fork(&self) -> Arc<Self> {
        Arc::new(Self {
            given: self.given.clone(),
            servers: self.servers.clone(),
            tls: self.tls.clone(),
            proxy: self.proxy.clone(),
            current: AtomicUsize::new(self.current.load(Ordering::Relaxed)),
            socket: Mutex::default(),
            learns: AtomicBool::new(self.learns.load(Ordering::Relaxed)),
            away: self.away.clone(),
            silent_at: Mutex::new(*self.silent_at.lock()),
            learned: self.learned.clone(),
        })
    }

    fn known(&self) -> Vec<Server> {
        self.servers.read().clone()
    }

    /// How many it knows.
    pub fn servers(&self) -> usize {
        self.known().len()
    }

    /// These are the cluster's servers now. Those that were given stay behind them: one of them may be a name or a load
    /// balancer that leads to all. The connection that there is goes on.
    pub fn learn(&self, places: &[SocketAddr]) {
        let learned = places.iter().map(|place| Server {
            host: place.ip().to_string(),
            port: place.port(),
            name: ServerName::from(place.ip()),
            is_plain: false,
        });
        let learned: Vec<Server> = learned.collect();
        let others = self.given.iter().filter(|given| !learned.contains(given)).cloned();
        let servers: Vec<Server> = learned.iter().cloned().chain(others).collect();
        let mut known = self.servers.write();
        let current = known.get(self.current.load(Ordering::Relaxed));
        let at = current.and_then(|current| servers.iter().position(|server| server == current));
        self.current.store(at.unwrap_or(0), Ordering::Relaxed);
        *known = servers;
        self.learns.store(true, Ordering::Relaxed);
        self.learned.send_replace(places.to_vec());
    }

    /// What it was told by `learn`.
    pub fn learned(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.learned.subscribe()
    }

    /// Ends the newest connection and begins with another server next time: for one that lives, but has lost touch with
    /// the others and can only refuse.
    pub fn pass_over(&self) {
        let count = self.servers();
        let next = (self.current.load(Ordering::Relaxed) + 1) % count.max(1);
        self.current.store(next, Ordering::Relaxed);
        let socket = self.socket.lock().take();
        if let Some(socket) = socket {
            // One that has ended already needs no end.
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }

    /// A connection to the server that answered last, or else to the next one that does. What all of them said is
    /// one error.
    pub async fn dial(&self) -> io::Result<Connection> {
        let silent_at = || self.silent_at.lock();
        if silent_at().is_some_and(|at| at.elapsed() < SILENCE_HOLDS) {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "no API server was reachable on the last attempt",
            ));
        }
        let begin = Instant::now();
        let dialled = self.dial_one().await;
        // For those who stay, one line for all that need a server.
        if self.learns.load(Ordering::Relaxed) {
            *silent_at() = (dialled.is_err() && begin.elapsed() > HEAD_START).then(Instant::now);
            let was_away = self.away.swap(dialled.is_err(), Ordering::Relaxed);
            match &dialled {
                Err(error) if !was_away => {
                    tracing::warn!(
                        "no API server is reachable; running workloads are not stopped, retrying: {error}"
                    );
                }
                Ok(_) if was_away => tracing::info!("an API server is reachable again"),
                _ => {}
            }
        }
        dialled
    }

    /// Whoever is ready first counts; the one that answered last has a head start.
    async fn dial_one(&self) -> io::Result<Connection> {
        let servers = self.known();
        let (count, first) = (servers.len(), self.current.load(Ordering::Relaxed));
        if let [server] = &servers[..] {
            // Who asks once waits for the real reason: a resolver may take longer to give up.
            let turn = if self.learns.load(Ordering::Relaxed) { ONLY_TURN } else { Duration::MAX };
            return self.kept(tokio::time::timeout(turn, self.connect(server)).await??);
        }
        let mut failures = Vec::new();
        let mut last = io::Error::from(io::ErrorKind::Other);
        let mut untried = (first..first + count).map(|at| at % count);
        let mut dialling = FuturesUnordered::new();
        while let Some(next) = untried.next() {
            let server = &servers[next];
            dialling.push(async move {
                let dialled = tokio::time::timeout(TURN, self.connect(server)).await;
                (next, dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
            });
            // The last one is waited for, and all that were begun before it.
            let is_last = untried.len() == 0;
            let company = tokio::time::sleep(HEAD_START);
            tokio::pin!(company);
            loop {
                let (at, dialled) = tokio::select! {
                    Some(dialled) = dialling.next() => dialled,
                    () = &mut company, if !is_last => break,
                    else => break,
                };
                match dialled {
                    Ok(connection) => {
                        self.current.store(at, Ordering::Relaxed);
                        return self.kept(connection);
                    }
                    Err(error) => {
                        let server = &servers[at];
                        failures.push(format!("{}:{}: {error}", server.host, server.port));
                        last = error;
                    }
                }
                if !is_last {
                    break;
                }
            }
        }
        Err(io::Error::new(last.kind(), AllFailed { failures, last }))
    }

    /// Its socket, for `pass_over`.
    fn kept(&self, connection: Connection) -> io::Result<Connection> {
        if self.learns.load(Ordering::Relaxed) {
            let stream = connection.inner().get_ref().0.get_ref();
            #[cfg(unix)]
            let socket = std::os::fd::AsFd::as_fd(stream);
            #[cfg(windows)]
            let socket = std::os::windows::io::AsSocket::as_socket(stream);
            let socket = socket.try_clone_to_owned()?.into();
            *self.socket.lock() = Some(socket);
        }
        Ok(connection)
    }

    /// The same over a connection that is there already, to the first server.
    pub async fn secure(&self, link: Link) -> io::Result<Link> {
        let server = self.given.first().ok_or(io::ErrorKind::NotFound)?;
        Ok(Link::new(self.tls.connect(server.name.clone(), link).await?))
    }

    /// A connection without TLS. `None` unless the URL begins with `http://`.
    pub(crate) async fn dial_plain(&self) -> Option<io::Result<TcpStream>> {
        Some(self.connect_tcp(self.given.first().filter(|server| server.is_plain)?).await)
    }

    async fn connect_tcp(&self, server: &Server) -> io::Result<TcpStream> {
        let direct = skiff_kit::tcp::connect((server.host.as_str(), server.port));
        let stream = match &self.proxy {
            Some(proxy) => proxy.connect(&server.url()?, direct).await?,
            None => direct.await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn connect(&self, server: &Server) -> io::Result<Connection> {
        if server.is_plain {
            return Err(io::Error::other("gRPC needs a URL that begins with https://"));
        }
        let stream = self.connect_tcp(server).await?;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        Ok(TokioIo::new(self.tls.connect(server.name.clone(), stream).await?))
    }
}

/// No server of several could be reached.
#[derive(Debug, thiserror::Error)]
#[error("{}", failures.join("; "))]
struct AllFailed {
    failures: Vec<String>,
    #[source]
    last: io::Error,
}

impl Server {
    fn url(&self) -> io::Result<http::Uri> {
        let Self { host, port, is_plain, .. } = self;
        let scheme = if *is_plain { "http" } else { "https" };
        let host = if host.contains(':') { &format!("[{host}]") } else { host };
        format!("{scheme}://{host}:{port}").parse().map_err(io::Error::other)
    }

    pub(crate) fn parse(url: &str, name: &str, allow_plain: bool) -> Result<Self, String> {
        let shown = url.rsplit_once('@').map_or(url.into(), |(_, host)| format!("xxxxx@{host}"));
        let fault =
            |why: &str| format!("{shown:?} is not a URL such as https://10.0.0.1:6443: {why}");
        let uri: http::Uri =
            url.parse().map_err(|e: http::uri::InvalidUri| fault(&e.to_string()))?;
        let is_plain = allow_plain && uri.scheme_str() == Some("http");
        if !is_plain && uri.scheme_str() != Some("https") {
            return Err(fault("it must begin with https://"));
        }
        let host = uri.host().ok_or_else(|| fault("it has no host"))?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = if name.is_empty() { host.clone() } else { name.to_owned() };
        let name = ServerName::try_from(name).map_err(|e| fault(&e.to_string()))?;
        let port = uri.port_u16().unwrap_or(if is_plain { HTTP_PORT } else { HTTPS_PORT });
        Ok(Self { host, port, name, is_plain })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
    use skiff_kit::tls::{ClientAuth, client_config, server_config};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    #[tokio::test]
    async fn the_next_server_takes_over_and_keeps_the_turn() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let names = Request { ips: vec![[127, 0, 0, 1].into()], ..Default::default() };
        let identity = ca.issue(&names, LEAF_LIFETIME).expect("issues");
        let tls = server_config(&identity, &ca.cert_pem, ClientAuth::Optional).expect("a server");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("an address").port();
        // Bound and closed again: nobody answers there.
        let gone = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let closed = gone.local_addr().expect("an address").port();
        drop(gone);
        tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(Arc::new(tls));
            while let Ok((stream, _)) = listener.accept().await {
                let _ = acceptor.accept(stream).await;
            }
        });
        let tls = || client_config(&ca.cert_pem, None).expect("a client");
        let urls = format!("https://127.0.0.1:{closed},https://127.0.0.1:{port}");
        let dialer = Dialer::new(&urls, tls(), "").expect("URLs");
        dialer.dial().await.expect("the second answers");
        assert_eq!(dialer.current.load(Ordering::Relaxed), 1);
        // The kernel takes connections for it, and that is all.
        let hangs = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let hanging = hangs.local_addr().expect("an address").port();
        let urls = format!("https://127.0.0.1:{hanging},https://127.0.0.1:{port}");
        let dialer = Dialer::new(&urls, tls(), "").expect("URLs");
        let in_time = tokio::time::timeout(TURN, dialer.dial()).await;
        in_time.expect("not after the first one's turn").expect("the second answers");
        let dialer = Dialer::new(&format!("https://127.0.0.1:{closed}"), tls(), "").expect("a URL");
        let error = dialer.dial().await.expect_err("nobody");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn servers_are_learned_and_the_one_in_use_stays() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let tls = client_config(&ca.cert_pem, None).expect("a client");
        let dialer = Dialer::new("https://lab:6443,https://10.0.0.2:6443", tls, "").expect("URLs");
        dialer.current.store(1, Ordering::Relaxed);
        let places = ["10.0.0.3:6443", "10.0.0.2:6443", "10.0.0.1:6443"];
        dialer.learn(&places.map(|place| place.parse().expect("a place")));
        let hosts: Vec<_> = dialer.known().into_iter().map(|server| server.host).collect();
        assert_eq!(hosts, ["10.0.0.3", "10.0.0.2", "10.0.0.1", "lab"]);
        assert_eq!(dialer.current.load(Ordering::Relaxed), 1);
        dialer.pass_over();
        assert_eq!(dialer.current.load(Ordering::Relaxed), 2);
        let fork = dialer.fork();
        fork.pass_over();
        assert_eq!(fork.current.load(Ordering::Relaxed), 3);
        assert_eq!(dialer.current.load(Ordering::Relaxed), 2);
        // Nobody is left but who was given.
        dialer.learn(&[]);
        assert_eq!((dialer.servers(), fork.servers()), (2, 2));
        assert_eq!(dialer.current.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn what_is_no_url_is_named() {
        for (url, why) in [("http://a:1", "must begin with https://"), ("a b", "is not a URL")] {
            let error = Server::parse(url, "", false).expect_err("refused");
            assert!(error.contains(why), "{error}");
        }
        let server = Server::parse("https://[fd00::1]", "api", false).expect("reads");
        assert_eq!((server.host.as_str(), server.port), ("fd00::1", 443));
    }
}
