//! One question to one upstream, and its answer.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::server::{Server, Transport};
use crate::cache::{Entry, Question, is_good};
use crate::wire::query::UDP_MAX_BYTES;
use crate::wire::{CLASS_IN, HEADER_BYTES, Name, QUESTION_AT, Section, flag, kind, rcode, u16_at};

/// For one try.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Others are asked first for so long after a failure.
const FAILING_FOR: Duration = Duration::from_secs(10);
/// RFC 7766 lets servers close connections that rest; most take some seconds.
const REST_MAX: Duration = Duration::from_secs(5);
const MAX_RESTING: usize = 4;
const DATAGRAM_BYTES: usize = 4096;
/// Where Debian, Fedora and Alpine have the authorities that everybody trusts.
const AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub struct Upstream {
    pub server: Server,
    failed: Mutex<Option<Instant>>,
    resting: Mutex<Vec<(Instant, Box<dyn Stream>)>>,
}

impl Upstream {
    pub fn new(server: Server) -> Self {
        Self { server, failed: Mutex::default(), resting: Mutex::default() }
    }

    pub fn is_failing(&self) -> bool {
        let failed = self.failed.lock();
        failed.is_some_and(|at| at.elapsed() < FAILING_FOR)
    }

    pub async fn ask(&self, question: &Question) -> io::Result<Vec<u8>> {
        let answer = timeout(ANSWER_WITHIN, self.exchange(question)).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let failed = answer.is_err().then(Instant::now);
        *self.failed.lock() = failed;
        answer.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", self.server)))
    }

    async fn exchange(&self, question: &Question) -> io::Result<Vec<u8>> {
        let answer = self.send(question, true).await?;
        if rejects_edns(&answer) { self.send(question, false).await } else { Ok(answer) }
    }

    async fn send(&self, question: &Question, has_edns: bool) -> io::Result<Vec<u8>> {
        let id = rand::random();
        let message = render(question, id, has_edns);
        if self.server.transport == Transport::Udp {
            let answer = by_udp(self.server.address, &message, question, id).await?;
            if !Entry::is_truncated(&answer) {
                return Ok(answer);
            }
        }
        if let Some(mut stream) = self.rested() {
            // It may have been closed meanwhile.
            if let Ok(answer) = by_stream(&mut stream, &message, question, id).await {
                self.rest(stream);
                return Ok(answer);
            }
        }
        let mut stream = self.connect().await?;
        let answer = by_stream(&mut stream, &message, question, id).await?;
        self.rest(stream);
        Ok(answer)
    }

    fn rested(&self) -> Option<Box<dyn Stream>> {
        let mut resting = self.resting.lock();
        resting.retain(|(since, _)| since.elapsed() < REST_MAX);
        resting.pop().map(|(_, stream)| stream)
    }

    fn rest(&self, stream: Box<dyn Stream>) {
        let mut resting = self.resting.lock();
        if resting.len() < MAX_RESTING {
            resting.push((Instant::now(), stream));
        }
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let stream = skiff_kit::tcp::connect(self.server.address).await?;
        stream.set_nodelay(true)?;
        let Transport::Tls(name) = &self.server.transport else { return Ok(Box::new(stream)) };
        let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
        Ok(Box::new(connector()?.connect(name, stream).await?))
    }
}

/// Made when the first upstream needs it.
static CONNECTOR: OnceLock<TlsConnector> = OnceLock::new();

fn connector() -> io::Result<TlsConnector> {
    if let Some(connector) = CONNECTOR.get() {
        return Ok(connector.clone());
    }
    let config = skiff_kit::tls::client_config(&authorities()?, None).map_err(io::Error::other)?;
    Ok(CONNECTOR.get_or_init(|| TlsConnector::from(Arc::new(config))).clone())
}

/// Those that this host trusts.
fn authorities() -> io::Result<String> {
    let pem = AUTHORITIES
        .iter()
        .find_map(|path| skiff_kit::text::read(path, skiff_kit::text::Format::Commented).ok());
    pem.ok_or_else(|| {
        io::Error::other("this host has no trusted CA certificates: install ca-certificates")
    })
}

/// RFC 6891 prescribes FORMERR. Old servers also respond with other errors, and without an OPT record.
fn rejects_edns(answer: &[u8]) -> bool {
    let has_additional = u16_at(answer, Section::Additional as usize) != Some(0);
    let is_malformed = answer.get(3).is_some_and(|flags| flags & 0xf == rcode::FORMERR);
    is_malformed || (!is_good(answer) && !has_additional)
}

fn render(question: &Question, id: u16, has_edns: bool) -> Vec<u8> {
    let checking = if question.checking_disabled { flag::CHECKING_DISABLED } else { 0 };
    let mut message = id.to_be_bytes().to_vec();
    message.extend((flag::RECURSION_DESIRED | checking).to_be_bytes());
    message.extend([0, 1, 0, 0, 0, 0, 0, u8::from(has_edns)]);
    message.extend(question.name.as_bytes());
    message.extend(question.kind.to_be_bytes());
    message.extend(CLASS_IN.to_be_bytes());
    if has_edns {
        message.push(0);
        message.extend(kind::OPT.to_be_bytes());
        message.extend((UDP_MAX_BYTES as u16).to_be_bytes());
        message.extend([0, 0, if question.dnssec { 0x80 } else { 0 }, 0, 0, 0]);
    }
    message
}

/// Whether a message answers this question and no other. Whoever guesses an answer must guess the
/// port and the number.
fn answers(message: &[u8], question: &Question, id: u16) -> bool {
    let read = || {
        if u16_at(message, 0)? != id || u16_at(message, 2)? & flag::RESPONSE == 0 {
            return None;
        }
        // A server that cannot parse a query may respond with only a header.
        if u16_at(message, 4)? == 0 {
            return Some(!is_good(message));
        }
        let (name, end) = Name::read(message, QUESTION_AT)?;
        let is = u16_at(message, 4)? == 1
            && name == question.name
            && end - QUESTION_AT == name.as_bytes().len()
            && u16_at(message, end)? == question.kind;
        Some(is)
    };
    message.len() >= HEADER_BYTES && read().unwrap_or(false)
}

async fn by_udp(
    to: SocketAddr,
    message: &[u8],
    question: &Question,
    id: u16,
) -> io::Result<Vec<u8>> {
    let any: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    // A port of its own for each question, and only the upstream is heard.
    let socket = UdpSocket::bind(any).await?;
    socket.connect(to).await?;
    socket.send(message).await?;
    let mut answer = vec![0; DATAGRAM_BYTES];
    loop {
        let length = socket.recv(&mut answer).await?;
        if answer.get(..length).is_some_and(|message| answers(message, question, id)) {
            answer.truncate(length);
            return Ok(answer);
        }
    }
}

/// Each message behind its length (RFC 1035 4.2.2).
async fn by_stream(
    stream: &mut Box<dyn Stream>,
    message: &[u8],
    question: &Question,
    id: u16,
) -> io::Result<Vec<u8>> {
    let length = (message.len() as u16).to_be_bytes();
    stream.write_all(&[&length, message].concat()).await?;
    stream.flush().await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    if answers(&answer, question, id) {
        Ok(answer)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "the response does not match the query"))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use skiff_kit::pki::{Ca, Request};
    use skiff_kit::tls::{ClientAuth, client_config, server_config};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Says of each name that it is 192.0.2.1's.
    async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            let mut message = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut message).await?;
            message.truncate(message.len() - 11);
            message[2] |= 0x80;
            (message[7], message[11]) = (1, 0);
            message.extend(b"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x3c\x00\x04\xc0\x00\x02\x01");
            stream.write_u16(message.len() as u16).await?;
            stream.write_all(&message).await?;
        }
    }

    #[tokio::test]
    async fn by_tls_only_who_proves_the_name_is_asked() {
        assert!(client_config(&authorities().expect("a list"), None).is_ok(), "this host's own");
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("an authority");
        let config = client_config(&ca.cert_pem, None).expect("a client");
        assert!(CONNECTOR.set(TlsConnector::from(Arc::new(config))).is_ok());
        let ip = IpAddr::from([127, 0, 0, 1]);
        let names =
            Request { dns_names: vec!["dns.example".into()], ips: vec![ip], ..Request::default() };
        let identity = ca.issue(&names, Duration::from_secs(3600)).expect("issues");
        let server =
            server_config(&identity, &ca.cert_pem, ClientAuth::Optional).expect("a server");
        let listener = TcpListener::bind((ip, 0)).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(Arc::new(server));
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                tokio::spawn(async move { answer(acceptor.accept(stream).await?).await });
            }
        });
        let name = Name::from_text("www.example.org").expect("a name");
        let question = Question::plain(name, kind::A);
        for (suffix, expected) in [("#dns.example", true), ("", true), ("#other.example", false)] {
            let server = format!("tls://127.0.0.1:{port}{suffix}").parse().expect("a server");
            let upstream = Upstream::new(server);
            for _ in 0..2 {
                let answer = upstream.ask(&question).await;
                assert_eq!(answer.is_ok(), expected, "{suffix}: {answer:?}");
                assert!(
                    answer.is_err() || answer.is_ok_and(|bytes| bytes.ends_with(&[192, 0, 2, 1]))
                );
            }
            assert_eq!(upstream.is_failing(), !expected);
        }
    }
}
