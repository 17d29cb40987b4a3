//! Joining: from a token to a member of the cluster. What cannot be mended by waiting ends it, with words that say
//! what to do; all else is told once and tried again, since servers and agents may start in any order.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skiff_apiserver::join::{client_proof, is_server_proof};
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel;
use skiff_host::source_address;
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::Identity;
use skiff_kit::pki::signing::{key_hash, with_key_hash};
use skiff_kit::tls::{client_config, random_text, unverified};
use skiff_kit::version::{own, refusal};
use skiff_proto::Status;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{ClusterRequest, ClusterResponse, TokenChallenge};

use crate::token::Token;

/// Certificates are valid from five minutes before they are made.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(300);

/// Of a server, before a machine that is known starts without it.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// One per second. A new first server creates its tokens just after it starts to listen.
const PROOF_ATTEMPTS: usize = 15;

pub enum Failure {
    /// Waiting does not mend it.
    Final(anyhow::Error),
    Later(String),
}

/// The server does not have the CA that this machine expects.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct OtherCa {
    pub server_hash: String,
    message: String,
}

impl From<Failure> for anyhow::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Final(error) => error,
            Failure::Later(why) => Self::msg(why),
        }
    }
}

/// Until it succeeds, or nothing can be hoped for.
pub async fn retried<T, F>(mut attempt: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<T, Failure>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
    let mut told = String::new();
    loop {
        match attempt().await {
            Ok(joined) => return Ok(joined),
            Err(Failure::Final(error)) => return Err(error.context("cannot join the cluster")),
            Err(Failure::Later(why)) => {
                if why != told {
                    tracing::warn!("cannot join yet, retrying: {why}");
                    told = why;
                }
                tokio::time::sleep(backoff.next()).await;
            }
        }
    }
}

/// The hash of the CA to trust: the token's, or that of a server that proves that it knows the token.
pub async fn trusted_ca(servers: &str, token: &Token) -> Result<String, Failure> {
    if let Some(ca_hash) = &token.ca_hash {
        return Ok(ca_hash.clone());
    }
    for _ in 0..PROOF_ATTEMPTS {
        let nonce = random_text(32).map_err(failed)?;
        let proof = client_proof(&token.secret, &nonce);
        let challenge = TokenChallenge { token_id: token.id.clone(), nonce: nonce.clone(), proof };
        let cluster = look(servers, Some(challenge)).await?;
        let ca_hash = key_hash(&cluster.ca_pem).map_err(failed)?;
        if is_server_proof(&cluster.ca_proof, &token.secret, &nonce, &ca_hash) {
            return Ok(ca_hash);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(Failure::Final(anyhow::anyhow!(
        "{servers} did not prove that it knows the token, so the token was not sent. Check that the first server has \
         the same --token or --agent-token, and that `skiff token list` shows {}",
        token.id
    )))
}

/// The way to a server that has the authority with this hash. Nothing secret is said before that is certain.
pub async fn trusted(
    servers: &str,
    ca_hash: &str,
    identity: Option<&Identity>,
) -> Result<Arc<Dialer>, Failure> {
    let cluster = look(servers, None).await?;
    if let Some(why) = refusal(own(), &format!("the server at {servers}"), &cluster.version) {
        return Err(Failure::Final(anyhow::anyhow!(why)));
    }
    check_clock(cluster.now)?;
    // While the authority is exchanged there are two.
    let Some(ca_pem) = with_key_hash(&cluster.ca_pem, ca_hash) else {
        let server_hash = key_hash(&cluster.ca_pem).map_err(failed)?;
        let message = other_authority(servers, &server_hash, ca_hash);
        return Err(failed(OtherCa { server_hash, message }));
    };
    // From here on only a server that the authority vouches for hears anything.
    let tls = client_config(&ca_pem, identity).map_err(failed)?;
    let dialer = dialer(servers, tls)?;
    dialer.dial().await.map_err(|error| untrusted(servers, &error))?;
    Ok(dialer)
}

pub(crate) fn failed(error: impl Into<anyhow::Error>) -> Failure {
    Failure::Final(error.into())
}

/// What any server at this address says of its cluster.
async fn look(
    servers: &str,
    challenge: Option<TokenChallenge>,
) -> Result<ClusterResponse, Failure> {
    let dialer = dialer(servers, unverified::client().map_err(failed)?)?;
    // By hand first: the transport's errors hide their cause.
    dialer.dial().await.map_err(|error| Failure::Later(explain(servers, &error)))?;
    let request = ClusterRequest { challenge, ..ClusterRequest::default() };
    let answer = JoinClient::new(channel(dialer)).cluster(request).await;
    let answer = answer.map_err(|status| {
        let status = Status::from(status);
        Failure::Later(format!(
            "cannot get cluster information from {servers}: check that this is the API server's port, as in \
             https://10.0.0.1:6443 ({status})"
        ))
    })?;
    Ok(answer.into_inner())
}

fn dialer(servers: &str, tls: rustls::ClientConfig) -> Result<Arc<Dialer>, Failure> {
    Dialer::new(servers, tls, "").map_err(|why| Failure::Final(anyhow::anyhow!("--server: {why}")))
}

/// True if the server's certificate was rejected only for its period of validity.
fn is_outdated(error: &io::Error) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    // With several servers, the source is the error of the last one.
    let last = std::error::Error::source(error).and_then(|source| source.downcast_ref());
    let cause = last.unwrap_or(error).get_ref().and_then(|cause| cause.downcast_ref());
    matches!(
        cause,
        Some(rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        ))
    )
}

fn untrusted(servers: &str, error: &io::Error) -> Failure {
    // After a step of its clock, a server needs a moment to renew its certificate.
    if is_outdated(error) {
        return Failure::Later(format!("{servers} has not renewed its certificate yet: {error}"));
    }
    if error.kind() == io::ErrorKind::InvalidData {
        return Failure::Final(anyhow::anyhow!(
            "cannot verify the certificate of {servers} ({error}): if the host name does not match, start the server \
             with --tls-san set to the host in --server"
        ));
    }
    Failure::Later(explain(servers, error))
}

pub fn refused(status: Status) -> Failure {
    match status.code {
        400..500 => Failure::Final(status.into()),
        _ => Failure::Later(status.to_string()),
    }
}

/// With what to look at.
pub fn explain(servers: &str, error: &io::Error) -> String {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    /// Rust's standard library has no `ErrorKind` for this.
    const LOOKUP_FAILED: &str = "lookup address";
    let mend = match error.kind() {
        ConnectionRefused => "check that `skiff server` is running there and listens on that port",
        TimedOut => "check that the host is up and that no firewall blocks this port",
        HostUnreachable | NetworkUnreachable => {
            "this host has no route to that address; check `ip route`"
        }
        _ if error.to_string().contains(LOOKUP_FAILED) => {
            "the name does not resolve: use the server's IP address, or add the name to /etc/hosts"
        }
        _ => "check that this is the address of a skiff API server",
    };
    format!("{servers}: {error}: {mend}")
}

fn check_clock(server: i64) -> Result<(), Failure> {
    clock_difference(seconds_now(), server).map_or(Ok(()), |why| Err(Failure::Later(why)))
}

/// In seconds since 1970, if a server answers soon.
pub(crate) async fn server_clock(servers: &str) -> Option<i64> {
    let cluster = tokio::time::timeout(ANSWER_WITHIN, look(servers, None)).await.ok()?.ok()?;
    Some(cluster.now)
}

pub(crate) fn seconds_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64
}

/// Why these two clocks do not go together.
pub(crate) fn clock_difference(own: i64, server: i64) -> Option<String> {
    let apart = Duration::from_secs(own.abs_diff(server));
    let way = if own < server { "behind" } else { "ahead of" };
    (apart > MAX_CLOCK_DIFFERENCE).then(|| {
        format!(
            "this host's clock is {} {way} the server's, so certificates would not be valid: correct the wrong clock \
             (timedatectl set-ntp true)",
            skiff_proto::duration::human(apart)
        )
    })
}

/// Two hashes that begin alike are the same one, with a mistake in the copy.
fn other_authority(servers: &str, of: &str, ca_hash: &str) -> String {
    let (server, token) = (short(of), short(ca_hash));
    if server == token {
        return "the token's CA hash is corrupted: copy the complete output of `skiff token create`".into();
    }
    format!(
        "the token is not for the cluster at {servers}, or predates a CA rotation: the server's CA is {server}, the \
         token's is {token}. Run `skiff token create` on that server"
    )
}

/// Enough of a hash to tell two apart.
pub(crate) fn short(hash: &str) -> &str {
    hash.get(..12).unwrap_or(hash)
}

/// The address by which this machine reaches one of these servers: on virtual machines the first one is often that of a
/// NAT, which is the same on all. Nothing is sent to find it.
pub fn towards(servers: &[String]) -> Option<IpAddr> {
    let servers = servers.iter().filter_map(|url| place(url));
    let mut found = servers.filter_map(|place| place.to_socket_addrs().ok()?.next());
    found.find_map(|server| {
        let source = source_address::towards(server).ok()?;
        // This host may hold the virtual IP that the URL names, which is never its own address.
        Some(if source == server.ip() {
            own_address_near(source).unwrap_or(source)
        } else {
            source
        })
    })
}

/// The closest address of an interface other than `lo` whose network contains `address`.
fn own_address_near(address: IpAddr) -> Option<IpAddr> {
    let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| {
        let v4 = storage?.as_sockaddr_in().map(|at| IpAddr::from(at.ip()));
        v4.or(storage?.as_sockaddr_in6().map(|at| IpAddr::from(at.ip())))
    };
    let interfaces = nix::ifaddrs::getifaddrs().ok()?.filter(|entry| entry.interface_name != "lo");
    let near = interfaces.filter_map(|entry| {
        let prefix = match ip(entry.netmask)? {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        };
        let own = ip(entry.address)?;
        skiff_kit::cidr::Cidr::containing(own, prefix as u8)?.contains(address).then_some(own)
    });
    near.min_by_key(|own| *own != address)
}

/// `HOST:PORT` of a URL.
pub fn place(url: &str) -> Option<String> {
    let place = url.strip_prefix("https://")?.trim_end_matches('/');
    if place.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Some(place.to_owned());
    }
    Some(format!("{place}:443"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_expired_server_certificate_is_retried_but_one_for_another_name_is_not() {
        use skiff_kit::pki::{Ca, Request};
        use skiff_kit::tls::{ClientAuth, server_config};

        let dir = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let issue = |ip: [u8; 4], seconds: u64| {
            let ips = vec![ip.into()];
            let request = Request { common_name: "server".into(), ips, ..Request::default() };
            ca.issue(&request, Duration::from_secs(seconds)).expect("a certificate")
        };
        let expired = issue([127, 0, 0, 1], 0);
        let misnamed = issue([192, 0, 2, 1], 3600);
        // A certificate is valid through the last second of its period.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        for (identity, is_retried) in [(expired, true), (misnamed, false)] {
            let tls = server_config(&identity, &ca.cert_pem, ClientAuth::Optional).expect("TLS");
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let url = format!("https://{}", listener.local_addr().expect("an address"));
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let _ = acceptor.accept(stream).await;
                }
            });
            for servers in [url.clone(), format!("{url},{url}")] {
                let tls = client_config(&ca.cert_pem, None).expect("TLS");
                let dialer = Dialer::new(&servers, tls, "").expect("a dialer");
                let Err(error) = dialer.dial().await else { panic!("{servers} was trusted") };
                let failure = untrusted(&servers, &error);
                assert_eq!(matches!(failure, Failure::Later(_)), is_retried, "{error}");
            }
        }
    }

    #[test]
    fn a_clock_that_is_off_is_named() {
        assert_eq!(clock_difference(1_000_000, 1_000_300), None);
        let behind = clock_difference(1_000_000, 1_003_900).expect("too far");
        assert!(behind.starts_with("this host's clock is 65m behind the server's"), "{behind}");
        let ahead = clock_difference(1_090_000, 1_000_000).expect("too far");
        assert!(ahead.contains("25h ahead of"), "{ahead}");
    }

    #[test]
    fn a_token_of_another_cluster_is_told_from_one_with_a_mistake() {
        let (ours, theirs) = ("a".repeat(64), "b".repeat(64));
        let other = other_authority("https://s:6443", &ours, &theirs);
        assert!(
            other.contains("the server's CA is aaaaaaaaaaaa, the token's is bbbbbbbbbbbb"),
            "{other}"
        );
        let mistake = other_authority("https://s:6443", &ours, &format!("{}c", &ours[1..]));
        assert!(mistake.starts_with("the token's CA hash is corrupted"), "{mistake}");
    }
}
