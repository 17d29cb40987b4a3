//! The HTTP/1.1 client of probes and hooks. It follows redirects within one host, and does not
//! verify certificates.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderName, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, InvalidMessage};
use skiff_kit::http::{ConnectionOptions, handshake};
use skiff_proto::model::HttpHeader;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::url::{LocationError, Url, split_scheme};

/// Of the answer's headers; a longer one is an error.
const HEADERS_MAX_BYTES: usize = 64 << 10;
/// How many there may be.
const HEADERS_MAX: usize = 1000;
/// The rest of a response body is not read.
const BODY_MAX_BYTES: usize = 10 << 10;
const MAX_REDIRECTS: usize = 10;
/// Headers that the client writes itself, as Go's does.
const OWN: [HeaderName; 4] =
    [header::HOST, header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::TRAILER];

/// What is asked.
pub struct Get<'a> {
    pub url: &'a Url,
    pub headers: &'a [HttpHeader],
    /// Who asks: `kube-probe/1.36`.
    pub user_agent: &'a str,
}

#[derive(Debug)]
pub struct Response {
    pub status: StatusCode,
    /// As much of the body as arrived in time, up to `BODY_MAX_BYTES`.
    pub body: Vec<u8>,
    /// The `Location` header, if the status is one that clients follow.
    redirect: Option<String>,
}

/// A failed request. After a redirect, `url` differs from the one in the manifest.
#[derive(Debug, thiserror::Error)]
#[error("Get {url:?}: {why}")]
pub struct RequestError {
    url: String,
    pub why: GetError,
}

/// Worded as upstream's client words them.
#[derive(Debug, thiserror::Error)]
pub enum GetError {
    #[error("dial tcp {address}: {}", dial_words(.why))]
    Dial { address: SocketAddr, why: io::Error },
    #[error("dial tcp: lookup {0}: no such host")]
    Lookup(String),
    #[error("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    Timeout,
    #[error("stopped after {MAX_REDIRECTS} redirects")]
    TooManyRedirects,
    #[error(transparent)]
    Location(#[from] LocationError),
    #[error("http: server gave HTTP response to HTTPS client")]
    PlainHttp,
    #[error("tls: {0}")]
    Tls(io::Error),
    #[error("tls: {0}")]
    TlsConfig(#[from] skiff_kit::tls::TlsError),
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

/// Returns the first response that is not a redirect to the same host. The port and the scheme may
/// change. `timeout` covers all requests together.
pub async fn get(first: &Get<'_>, timeout: Duration) -> Result<Response, RequestError> {
    let deadline = Instant::now() + timeout;
    let (mut url, mut headers) = (first.url.clone(), first.headers.to_vec());
    for _ in 0..MAX_REDIRECTS {
        let failed = |why| RequestError { url: url.to_string(), why };
        let request = Get { url: &url, headers: &headers, user_agent: first.user_agent };
        let response = get_once(&request, deadline).await.map_err(failed)?;
        let Some(location) = &response.redirect else { return Ok(response) };
        let next = url.join(location).map_err(|why| failed(why.into()))?;
        if next.host != url.host {
            return Ok(response);
        }
        // A custom Host header survives only relative redirects.
        if split_scheme(location).is_some() {
            headers.retain(|header| !header.name.eq_ignore_ascii_case("host"));
        }
        let is_referer = |header: &HttpHeader| header.name.eq_ignore_ascii_case("referer");
        if !first.headers.iter().any(is_referer) {
            headers.retain(|header| !is_referer(header));
            let referer = HttpHeader { name: "Referer".into(), value: url.to_string() };
            headers.extend((next.tls || !url.tls).then_some(referer));
        }
        url = next;
    }
    Err(RequestError { url: url.to_string(), why: GetError::TooManyRedirects })
}

/// Once the status has arrived, a body that stalls or is cut off is not an error.
async fn get_once(request: &Get<'_>, deadline: Instant) -> Result<Response, GetError> {
    let mut response = None;
    let sent = tokio::time::timeout_at(deadline, send(request, &mut response)).await;
    match (response, sent) {
        (Some(response), _) => Ok(response),
        (None, Ok(Err(why))) => Err(why),
        (None, _) => Err(GetError::Timeout),
    }
}

async fn send(request: &Get<'_>, response: &mut Option<Response>) -> Result<(), GetError> {
    let Url { tls, host, port, .. } = request.url;
    let (stream, address) = connect(host, *port).await?;
    if !tls {
        return exchange(stream, request, response).await;
    }
    let name = ServerName::try_from(host.clone());
    let name = name.unwrap_or_else(|_| ServerName::IpAddress(address.ip().into()));
    let stream = TlsConnector::from(tls_config()?).connect(name, stream).await;
    exchange(stream.map_err(tls_error)?, request, response).await
}

fn tls_error(error: io::Error) -> GetError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            GetError::PlainHttp
        }
        _ => GetError::Tls(error),
    }
}

/// Tries each address of `host` in turn, and reports the first error if none accepts.
pub async fn connect(host: &str, port: u16) -> Result<(TcpStream, SocketAddr), GetError> {
    let not_found = || GetError::Lookup(host.to_owned());
    let mut error = None;
    for address in tokio::net::lookup_host((host, port)).await.map_err(|_| not_found())? {
        match skiff_kit::tcp::connect(address).await {
            Ok(stream) => return Ok((stream, address)),
            Err(why) => error = error.or(Some(GetError::Dial { address, why })),
        }
    }
    Err(error.unwrap_or_else(not_found))
}

/// Fills in `response` as it arrives.
async fn exchange<S>(
    stream: S,
    get: &Get<'_>,
    response: &mut Option<Response>,
) -> Result<(), GetError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut options = ConnectionOptions::new();
    options.title_case_headers(true).max_buf_size(HEADERS_MAX_BYTES).max_headers(HEADERS_MAX);
    let (mut sender, connection) = handshake(stream, options).await?;
    let sent = sender.send_request(request(get)?);
    let received = async {
        let (head, mut frames) = sent.await?.into_parts();
        let is_redirect = matches!(head.status.as_u16(), 301..=303 | 307 | 308);
        let location =
            head.headers.get(header::LOCATION).filter(|to| is_redirect && !to.is_empty());
        let redirect = location.map(|to| String::from_utf8_lossy(to.as_bytes()).into_owned());
        let response =
            response.insert(Response { status: head.status, body: Vec::new(), redirect });
        // Closing with an unread body resets the connection, which many servers log as an error.
        while response.body.len() < BODY_MAX_BYTES {
            let Some(Ok(frame)) = frames.frame().await else { break };
            let data = frame.into_data().unwrap_or_default();
            response.body.extend(data.iter().take(BODY_MAX_BYTES - response.body.len()));
        }
        Ok::<_, hyper::Error>(())
    };
    tokio::pin!(received);
    // Given up together: nothing is left that could go on reading.
    tokio::select! {
        received = &mut received => Ok(received?),
        // An answer without a body may come in one piece with the connection's end.
        ended = connection => match (received.await, ended) {
            (Ok(()), _) => Ok(()),
            (Err(_), Err(why)) => Err(why.into()),
            (Err(_), Ok(())) => Err(GetError::Eof),
        },
    }
}

/// As upstream's `NewRequestForHTTPGetAction` and Go's client: repeated headers are all sent, the first Host is
/// the request's host, and of User-Agent the first counts.
fn request(get: &Get<'_>) -> Result<Request<Empty<Bytes>>, http::Error> {
    let first = |wanted: HeaderName| {
        let mut named =
            get.headers.iter().filter(|h| wanted.as_str().eq_ignore_ascii_case(&h.name));
        named.next().map(|header| header.value.as_str())
    };
    let address = get.url.authority();
    let host = first(header::HOST).filter(|host| !host.is_empty()).unwrap_or(&address);
    let mut request = Request::get(&get.url.target).header(header::HOST, host.as_bytes());
    let agent = first(header::USER_AGENT).unwrap_or(get.user_agent);
    if !agent.is_empty() {
        request = request.header(header::USER_AGENT, agent.as_bytes());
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
        request = request.header(name, given.value.as_bytes());
    }
    request.header(header::CONNECTION, "close").body(Empty::new())
}

fn tls_config() -> Result<Arc<ClientConfig>, GetError> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(config) = CONFIG.get() {
        return Ok(config.clone());
    }
    let config = skiff_kit::tls::unverified::probe_client()?;
    Ok(CONFIG.get_or_init(|| Arc::new(config)).clone())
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
            url: &Url::new(false, "10.42.0.2", 80, "healthz"),
            headers: &headers,
            user_agent: "kube-probe/1.36",
        };
        let request = request(&get).expect("a request");
        assert_eq!(request.uri(), "/healthz");
        let mut lines: Vec<String> = request
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", String::from_utf8_lossy(value.as_bytes())))
            .collect();
        // The order of values of one name is kept.
        lines.sort_by(|a, b| a.split(':').next().cmp(&b.split(':').next()));
        assert_eq!(lines, expect);
    }

    #[test]
    fn a_header_need_not_be_ascii() {
        check(
            &[("User-Agent", "größe"), ("X-Test", "café")],
            &[
                "accept: */*",
                "connection: close",
                "host: 10.42.0.2:80",
                "user-agent: größe",
                "x-test: café",
            ],
        );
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

    async fn get_root(address: SocketAddr) -> Result<Response, RequestError> {
        let url = &Url::new(false, &address.ip().to_string(), address.port(), "/");
        let request = Get { url, headers: &[], user_agent: "kube-probe/1.36" };
        get(&request, Duration::from_secs(20)).await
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
            for _ in 0..20 {
                let got = get_root(address).await;
                let got = got.map(|got| got.status.as_u16()).map_err(|e| e.why.to_string());
                assert_eq!(got, expected.map_err(str::to_owned), "{answer}");
            }
        }
    }

    #[tokio::test]
    async fn an_endless_answer_is_not_read() {
        let body = endless(b"HTTP/1.1 200 OK\r\n\r\n", b"xxxxxxxxxxxxxxxxxxxxxxxx").await;
        let response = get_root(body).await.expect("a response");
        assert_eq!((response.status, response.body.len()), (StatusCode::OK, BODY_MAX_BYTES));
        let head = endless(b"HTTP/1.1 200 OK\r\n", b"X-More: and more of it, for ever\r\n").await;
        let why = get_root(head).await.expect_err("refused").why;
        assert!(!matches!(why, GetError::Timeout), "{why:?}");
    }

    #[test]
    fn no_character_in_a_probe_splits_a_header_or_the_request_line() {
        for c in '\0'..='\u{ff}' {
            let text = &*format!("a{c}b");
            let breaks_line = matches!(c, '\r' | '\n' | '\0');
            for (path, name, value) in
                [(text, "x", "v"), ("/", text, "v"), ("/", "x", text), ("/", "Host", text)]
            {
                let headers = &[HttpHeader { name: name.into(), value: value.into() }];
                let url = &Url::new(false, "127.0.0.1", 80, path);
                match request(&Get { url, headers, user_agent: "probe" }) {
                    Ok(request) => {
                        // A path is escaped. A header cannot be.
                        assert!(!breaks_line || path == text, "{text:?}");
                        let uri = request.uri().to_string();
                        assert!(!uri.contains([' ', '\r', '\n', '\0']), "{text:?}");
                        assert_eq!(request.headers()[name].as_bytes(), value.as_bytes());
                    }
                    Err(_) => assert!(!c.is_ascii_alphanumeric(), "{text:?}"),
                }
            }
        }
    }
}
