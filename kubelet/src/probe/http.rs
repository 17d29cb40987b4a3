//! One GET over HTTP/1.1, plain or with TLS that trusts anybody, as probes are specified. Of the answer
//! the status alone is of interest: the connection ends with it, whatever would follow.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use http::{HeaderName, HeaderValue, Request, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Bytes;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use skiff_kit::http::{ConnectionOptions, handshake};
use skiff_proto::model::HttpHeader;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Of the answer's headers; a longer one is an error.
const HEADERS_MAX_BYTES: usize = 64 << 10;
/// How many there may be.
const HEADERS_MAX: usize = 1000;
/// Headers that the client writes itself, as Go's does.
const OWN: [HeaderName; 4] =
    [header::HOST, header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::TRAILER];

/// What is asked.
pub struct Get<'a> {
    pub address: SocketAddr,
    pub tls: bool,
    pub path: &'a str,
    pub headers: &'a [HttpHeader],
    /// Who asks: `kube-probe/1.36`.
    pub user_agent: &'a str,
}

/// Worded as upstream's client words them.
#[derive(Debug, thiserror::Error)]
pub enum GetError {
    #[error("dial tcp {address}: {}", dial_words(.why))]
    Dial { address: SocketAddr, why: io::Error },
    #[error("tls: {0}")]
    Tls(io::Error),
    #[error("tls: {0}")]
    TlsConfig(#[from] rustls::Error),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Exchange(#[from] hyper::Error),
    #[error("EOF")]
    Eof,
}

fn dial_words(why: &io::Error) -> String {
    match why.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".into(),
        _ => why.to_string(),
    }
}

pub async fn get(request: &Get<'_>) -> Result<StatusCode, GetError> {
    let stream = connect(request.address).await?;
    if !request.tls {
        return exchange(stream, request).await;
    }
    let name = ServerName::IpAddress(request.address.ip().into());
    let tls = TlsConnector::from(tls_config()?).connect(name, stream).await;
    exchange(tls.map_err(GetError::Tls)?, request).await
}

pub async fn connect(address: SocketAddr) -> Result<TcpStream, GetError> {
    TcpStream::connect(address).await.map_err(|why| GetError::Dial { address, why })
}

async fn exchange<S>(stream: S, get: &Get<'_>) -> Result<StatusCode, GetError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut options = ConnectionOptions::new();
    options.title_case_headers(true).max_buf_size(HEADERS_MAX_BYTES).max_headers(HEADERS_MAX);
    let (mut sender, connection) = handshake(stream, options).await?;
    let response = sender.send_request(request(get)?);
    tokio::pin!(response);
    // Given up together: nothing is left that could go on reading.
    tokio::select! {
        response = &mut response => Ok(response?.status()),
        // An answer without a body may come in one piece with the connection's end.
        ended = connection => match (response.await, ended) {
            (Ok(response), _) => Ok(response.status()),
            (Err(_), Err(why)) => Err(why.into()),
            (Err(_), Ok(())) => Err(GetError::Eof),
        },
    }
}

/// As upstream's `NewRequestForHTTPGetAction` and Go's client: repeated headers are all sent, the first Host is
/// the request's host, and of User-Agent the first counts.
fn request(get: &Get<'_>) -> Result<Request<Empty<Bytes>>, http::Error> {
    let path =
        if get.path.starts_with('/') { get.path.to_owned() } else { format!("/{}", get.path) };
    let first = |wanted: HeaderName| {
        let mut named =
            get.headers.iter().filter(|h| wanted.as_str().eq_ignore_ascii_case(&h.name));
        named.next().map(|header| header.value.as_str())
    };
    let address = get.address.to_string();
    let host = first(header::HOST).filter(|host| !host.is_empty()).unwrap_or(&address);
    let mut request = Request::get(path).header(header::HOST, host);
    let agent = first(header::USER_AGENT).unwrap_or(get.user_agent);
    if !agent.is_empty() {
        request = request.header(header::USER_AGENT, agent);
    }
    let accept = first(header::ACCEPT);
    if accept.is_none() {
        request = request.header(header::ACCEPT, "*/*");
    }
    for given in get.headers {
        let name = HeaderName::try_from(&given.name)?;
        let own = OWN.contains(&name) || name == header::USER_AGENT;
        if own || name == header::ACCEPT && accept == Some("") {
            continue;
        }
        request = request.header(name, HeaderValue::try_from(&given.value)?);
    }
    request.header(header::CONNECTION, "close").body(Empty::new())
}

fn tls_config() -> Result<Arc<ClientConfig>, GetError> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(config) = CONFIG.get() {
        return Ok(config.clone());
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
        .with_no_client_auth();
    Ok(CONFIG.get_or_init(|| Arc::new(config)).clone())
}

/// Probes do not check certificates: a pod's own are seldom signed by anyone known here.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(headers: &[(&str, &str)], expect: &[&str]) {
        let headers: Vec<HttpHeader> = headers
            .iter()
            .map(|(name, value)| HttpHeader { name: (*name).into(), value: (*value).into() })
            .collect();
        let get = Get {
            address: ([10, 42, 0, 2], 80).into(),
            tls: false,
            path: "healthz",
            headers: &headers,
            user_agent: "kube-probe/1.36",
        };
        let request = request(&get).expect("a request");
        assert_eq!(request.uri(), "/healthz");
        let mut lines: Vec<String> = request
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();
        // The order of values of one name is kept.
        lines.sort_by(|a, b| a.split(':').next().cmp(&b.split(':').next()));
        assert_eq!(lines, expect);
    }

    #[test]
    fn headers_are_sent_as_upstream_sends_them() {
        let plain = [
            "accept: */*",
            "connection: close",
            "host: 10.42.0.2:80",
            "user-agent: kube-probe/1.36",
        ];
        check(&[], &plain);
        check(
            &[("X-Test", "2"), ("x-test", "1"), ("X-Test", "2")],
            &[
                "accept: */*",
                "connection: close",
                "host: 10.42.0.2:80",
                "user-agent: kube-probe/1.36",
                "x-test: 2",
                "x-test: 1",
                "x-test: 2",
            ],
        );
        check(
            &[("Host", "a.test"), ("host", "b.test"), ("User-Agent", "me"), ("user-agent", "you")],
            &["accept: */*", "connection: close", "host: a.test", "user-agent: me"],
        );
        check(
            &[("Host", ""), ("Accept", ""), ("User-Agent", ""), ("Content-Length", "5")],
            &["connection: close", "host: 10.42.0.2:80"],
        );
        check(
            &[("Accept", "a/b"), ("Accept", "c/d"), ("Connection", "x")],
            &[
                "accept: a/b",
                "accept: c/d",
                "connection: x",
                "connection: close",
                "host: 10.42.0.2:80",
                "user-agent: kube-probe/1.36",
            ],
        );
    }

    /// Answers each connection with `begin` and then with `more` for ever.
    async fn endless(begin: &'static [u8], more: &'static [u8]) -> SocketAddr {
        use tokio::io::AsyncWriteExt;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(begin).await;
                while stream.write_all(more).await.is_ok() {}
            }
        });
        address
    }

    /// Reads the request of each connection, gives one answer and ends it.
    async fn answering(answer: String) -> SocketAddr {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        address
    }

    #[tokio::test]
    async fn an_answer_counts_however_the_connection_ends() {
        let many: String = (0..300).map(|n| format!("X-{n}: v\r\n")).collect();
        for (answer, expected) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".to_owned(), Ok(200)),
            ("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".into(), Ok(200)),
            ("HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n".into(), Ok(204)),
            ("HTTP/1.0 503 Busy\r\n\r\n".into(), Ok(503)),
            ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok".into(), Ok(200)),
            (format!("HTTP/1.1 200 OK\r\n{many}Content-Length: 0\r\n\r\n"), Ok(200)),
            (String::new(), Err("EOF")),
        ] {
            let address = answering(answer.clone()).await;
            let request =
                Get { address, tls: false, path: "/", headers: &[], user_agent: "kube-probe/1.36" };
            for _ in 0..20 {
                let got = get(&request).await;
                let got = got.map(|status| status.as_u16()).map_err(|why| why.to_string());
                assert_eq!(got, expected.map_err(str::to_owned), "{answer}");
            }
        }
    }

    #[tokio::test]
    async fn an_endless_answer_is_not_read() {
        let ask = async |address: SocketAddr| {
            let request =
                Get { address, tls: false, path: "/", headers: &[], user_agent: "kube-probe/1.36" };
            tokio::time::timeout(std::time::Duration::from_secs(20), get(&request)).await
        };
        let body = endless(b"HTTP/1.1 200 OK\r\n\r\n", b"xxxxxxxxxxxxxxxxxxxxxxxx").await;
        let answer = ask(body).await.expect("answers");
        assert_eq!(answer.expect("a status"), StatusCode::OK);
        let head = endless(b"HTTP/1.1 200 OK\r\n", b"X-More: and more of it, for ever\r\n").await;
        let why = ask(head).await.expect("answers").expect_err("refused");
        assert!(!why.to_string().is_empty(), "{why:?}");
    }

    #[test]
    fn no_character_in_a_probe_splits_a_header_or_the_request_line() {
        let address = SocketAddr::from(([127, 0, 0, 1], 80));
        for c in '\0'..='\u{ff}' {
            let text = &*format!("a{c}b");
            let breaks_line = matches!(c, '\r' | '\n' | '\0');
            for (path, name, value) in
                [(text, "x", "v"), ("/", text, "v"), ("/", "x", text), ("/", "Host", text)]
            {
                let headers = &[HttpHeader { name: name.into(), value: value.into() }];
                match request(&Get { address, tls: false, path, headers, user_agent: "probe" }) {
                    Ok(request) => {
                        assert!(
                            !breaks_line && !request.uri().to_string().contains(' '),
                            "{text:?}"
                        );
                        assert_eq!(request.headers()[name].as_bytes(), value.as_bytes());
                    }
                    Err(_) => assert!(!c.is_ascii_alphanumeric(), "{text:?}"),
                }
            }
        }
    }
}
