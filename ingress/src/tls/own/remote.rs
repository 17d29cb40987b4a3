//! Certificates that an agent requests from a server, because it does not have the CA's key.

use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair};
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::{self, Identity};
use skiff_kit::tls::{Live, Trust};
use skiff_proto::Status;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

/// How long a request may delay handshakes. It continues in the background after that.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The requests share the agent's connection with its watches.
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// The minimum time between two requests for a host. It grows while they fail.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Sends a host and a signing request (PKCS #10, DER) to a server, and returns a PEM certificate.
pub type Signer =
    Box<dyn Fn(String, Vec<u8>) -> BoxFuture<'static, Result<String, Status>> + Send + Sync>;

/// Requests a certificate when a client first asks for a host, and again after two thirds of its
/// lifetime or a CA rotation. Keys and certificates are kept only in memory.
pub struct Remote {
    signer: Signer,
    trust: Arc<Trust>,
    /// The node's own certificate.
    fallback: Arc<Live>,
    /// Requests run here, so that they do not take time from a worker's connections.
    runtime: Handle,
    permits: Semaphore,
    hosts: Mutex<HashMap<String, Host>>,
}

struct Host {
    certificate: Option<Certificate>,
    /// The latest request. Its channel closes when it ends.
    request: Option<(Instant, watch::Receiver<()>)>,
    /// True if the latest completed request failed.
    failed: bool,
    backoff: Backoff,
    /// `None` before the first request.
    retry_at: Option<Instant>,
}

struct Certificate {
    identity: Arc<Live>,
    /// The cluster's CA bundle at the time of the request.
    ca_pem: String,
    /// From the start of its validity until it is renewed.
    fresh: std::ops::Range<SystemTime>,
    expires_at: SystemTime,
}

impl Host {
    fn new() -> Self {
        Self { certificate: None, request: None, failed: false, backoff: RETRY, retry_at: None }
    }

    fn unexpired(&self) -> Option<&Certificate> {
        self.certificate.as_ref().filter(|certificate| SystemTime::now() < certificate.expires_at)
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote").finish_non_exhaustive()
    }
}

impl Remote {
    /// Must be called on the runtime that should run the requests.
    pub fn new(signer: Signer, trust: Arc<Trust>, fallback: Arc<Live>) -> Arc<Self> {
        Arc::new(Self {
            signer,
            trust,
            fallback,
            runtime: Handle::current(),
            permits: Semaphore::new(MAX_CONCURRENT_REQUESTS),
            hosts: Mutex::default(),
        })
    }

    pub(super) async fn prepare(self: &Arc<Self>, host: &str) {
        if let Some((started, mut done)) = self.request_if_due(host) {
            // Either way, the handshake continues with the best certificate there is.
            let _ = timeout_at(started + HANDSHAKE_WAIT, done.changed()).await;
        }
    }

    pub(super) fn identity(&self, host: &str) -> Arc<Live> {
        let hosts = self.hosts.lock();
        let certificate = hosts.get(host).and_then(Host::unexpired);
        certificate.map_or(&self.fallback, |certificate| &certificate.identity).clone()
    }

    /// Only the server knows whether it signs for a host, so this is true until a request fails.
    pub(super) fn issues_for(&self, host: &str) -> bool {
        self.hosts.lock().get(host).is_none_or(|state| !state.failed || state.unexpired().is_some())
    }

    pub(super) fn forget(&self, host: &str) {
        self.hosts.lock().remove(host);
    }

    /// Returns the request that a handshake should wait for. None waits for an ordinary renewal.
    fn request_if_due(self: &Arc<Self>, host: &str) -> Option<(Instant, watch::Receiver<()>)> {
        let (ca_pem, now) = (self.trust.pem(), Instant::now());
        let mut hosts = self.hosts.lock();
        let state = hosts.entry(host.to_owned()).or_insert_with(Host::new);
        let usable = state.unexpired().filter(|certificate| certificate.ca_pem == ca_pem);
        let is_fresh = usable.map(|certificate| certificate.fresh.contains(&SystemTime::now()));
        if is_fresh != Some(true) && state.retry_at.is_none_or(|at| at <= now) {
            let (running, done) = watch::channel(());
            state.request = Some((now, done));
            state.retry_at = Some(now + REQUEST_TIMEOUT);
            let (this, host) = (self.clone(), host.to_owned());
            self.runtime.spawn(async move {
                let result = timeout(REQUEST_TIMEOUT, this.request(&host, ca_pem)).await;
                this.record(&host, result.unwrap_or_else(|_| Err("no server responded".into())));
                drop(running);
            });
        }
        state.request.clone().filter(|_| is_fresh.is_none())
    }

    async fn request(&self, host: &str, ca_pem: String) -> Result<Certificate, RequestError> {
        let _permit = self.permits.acquire().await?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?.der().to_vec();
        let cert_pem = (self.signer)(host.to_owned(), csr).await?;
        Ok(Certificate {
            ca_pem,
            fresh: pki::fresh_during(&cert_pem)?,
            expires_at: pki::expires_at(&cert_pem)?,
            identity: Live::new(&Identity { cert_pem, key_pem: key.serialize_pem() })?,
        })
    }

    fn record(&self, host: &str, result: Result<Certificate, RequestError>) {
        let mut hosts = self.hosts.lock();
        let Some(state) = hosts.get_mut(host) else { return };
        let failed_before = std::mem::replace(&mut state.failed, result.is_err());
        match result {
            Ok(certificate) => {
                state.certificate = Some(certificate);
                state.backoff.reset();
            }
            Err(error) if failed_before => {
                tracing::debug!(host, "cannot get a certificate from the cluster CA: {error}");
            }
            Err(error) => {
                tracing::warn!(host, "cannot get a certificate from the cluster CA: {error}");
            }
        }
        state.retry_at = Some(Instant::now() + state.backoff.next());
    }
}

type RequestError = Box<dyn Error + Send + Sync>;

#[cfg(test)]
mod tests {
    use skiff_kit::pki::signing::{Asked, Usage};
    use skiff_kit::pki::{Ca, Request};
    use tokio::time::sleep;

    use super::*;

    const HOST: &str = "shop.example";
    const LIFETIME: Duration = Duration::from_secs(3600);

    #[derive(Clone, Copy)]
    enum Server {
        Signs,
        Rejects,
        Hangs,
    }

    struct Fixture {
        remote: Arc<Remote>,
        /// The server's behavior, and the number of requests that it received.
        server: Arc<Mutex<(Server, usize)>>,
    }

    fn new_ca() -> Ca {
        Ca::load_or_create(tempfile::tempdir().expect("a directory").path(), "ca").expect("a CA")
    }

    fn names(host: &str) -> Request {
        Request { common_name: "test".into(), dns_names: vec![host.into()], ..Request::default() }
    }

    impl Fixture {
        fn new(behavior: Server) -> Self {
            let ca = new_ca();
            let trust = Trust::new(&ca.cert_pem).expect("a CA");
            let node = ca.issue(&names("node"), LIFETIME).expect("a certificate");
            let server = Arc::new(Mutex::new((behavior, 0)));
            let shared = server.clone();
            let signer: Signer = Box::new(move |host, csr| {
                let mut server = shared.lock();
                server.1 += 1;
                let csr = Asked::read(&csr).expect("a CSR");
                let pem = ca.sign(&csr, &names(&host), Usage::Server, LIFETIME).expect("signed");
                match server.0 {
                    Server::Signs => Box::pin(async { Ok(pem) }),
                    Server::Rejects => Box::pin(async { Err(Status::unavailable("down")) }),
                    Server::Hangs => Box::pin(std::future::pending()),
                }
            });
            Self { remote: Remote::new(signer, trust, Live::new(&node).expect("a key")), server }
        }

        fn set_server(&self, behavior: Server) {
            self.server.lock().0 = behavior;
        }

        fn change_certificate(&self, change: impl FnOnce(&mut Certificate)) {
            let mut hosts = self.remote.hosts.lock();
            change(hosts.get_mut(HOST).and_then(|host| host.certificate.as_mut()).expect("cached"));
        }

        /// Checks the name in the certificate, the handshake's delay and the requests so far.
        async fn handshake(&self, name: &str, delay: Duration, requests: usize) {
            let started = Instant::now();
            self.remote.prepare(HOST).await;
            assert_eq!(started.elapsed().as_secs(), delay.as_secs());
            let presented = self.remote.identity(HOST).pem().cert_pem;
            assert_eq!(pki::names(&presented).expect("a certificate").dns_names, [name]);
            sleep(Duration::from_millis(1)).await;
            assert_eq!(self.server.lock().1, requests);
        }
    }

    /// On a real clock, where two readings of the time differ.
    #[tokio::test]
    async fn the_first_handshake_requests_a_certificate() {
        let agent = Fixture::new(Server::Signs);
        agent.remote.prepare(HOST).await;
        assert!(agent.remote.hosts.lock()[HOST].request.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_is_cached_until_it_is_due_or_the_ca_changes() {
        let (agent, zero) = (Fixture::new(Server::Signs), Duration::ZERO);
        tokio::join!(agent.handshake(HOST, zero, 1), agent.handshake(HOST, zero, 1));
        sleep(Duration::from_secs(120)).await;
        agent.handshake(HOST, zero, 1).await;
        agent.remote.trust.replace(&new_ca().cert_pem).expect("a CA");
        agent.handshake(HOST, zero, 2).await;

        // A renewal delays no client, and the old certificate is used until it expires.
        sleep(Duration::from_secs(120)).await;
        agent.set_server(Server::Hangs);
        agent.change_certificate(|certificate| certificate.fresh.end = SystemTime::UNIX_EPOCH);
        agent.handshake(HOST, zero, 3).await;
        sleep(REQUEST_TIMEOUT).await;
        assert!(agent.remote.issues_for(HOST));
        agent.change_certificate(|certificate| certificate.expires_at = SystemTime::UNIX_EPOCH);
        agent.handshake("node", zero, 3).await;
    }

    #[tokio::test(start_paused = true)]
    async fn failures_back_off_and_clients_get_the_nodes_certificate() {
        let (agent, zero) = (Fixture::new(Server::Hangs), Duration::ZERO);
        agent.handshake("node", HANDSHAKE_WAIT, 1).await;
        agent.handshake("node", zero, 1).await;
        agent.set_server(Server::Rejects);
        sleep(REQUEST_TIMEOUT).await;
        agent.handshake("node", zero, 2).await;
        assert!(!agent.remote.issues_for(HOST));
        agent.set_server(Server::Signs);
        sleep(Duration::from_millis(1500)).await;
        agent.handshake("node", zero, 2).await;
        sleep(Duration::from_secs(1)).await;
        agent.handshake(HOST, zero, 3).await;
        assert!(agent.remote.issues_for(HOST));
    }
}
