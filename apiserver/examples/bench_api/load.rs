//! The load generator: requests over HTTP/2 frames, without the layers of a general client, since
//! it shares the processor with what it measures. It keeps what a client cannot do without:
//! TLS with a certificate on both sides, the answer's status, and all of its body.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use http::{HeaderMap, Method, Request, StatusCode, Version};
use prost::Message;
use rustls::pki_types::ServerName;
use skiff_client::Target;
use skiff_client::grpc::Server;
use skiff_kit::cork::cork;
use skiff_kit::pki::Identity;
use skiff_kit::tls::client_config;
use skiff_proto::grpc::api;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{CLIENTS, CLIENTS_OF_A_CONNECTION};

const GRPC_CREATE: &str = "/skiff.api.v1.Api/Create";
/// gRPC's prefix of a message: not compressed, and four bytes of length.
const PREFIX_BYTES: usize = 5;
/// As Go's client has them, with which kubectl reads its lists.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Without a buffer, rustls reads from the socket in small pieces.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// One connection, which any number of clients share.
#[derive(Clone)]
pub struct Connection {
    requests: SendRequest<Bytes>,
    url: Arc<str>,
}

impl Connection {
    pub async fn open(server: &Server) -> Result<Self> {
        let identity =
            Identity { cert_pem: server.cert_pem.clone(), key_pem: server.key_pem.clone() };
        let identity = Some(&identity).filter(|identity| !identity.cert_pem.is_empty());
        let mut tls = client_config(&server.ca_pem, identity)?;
        // kube-apiserver speaks HTTP/2 only to a client that offers it.
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let tls = TlsConnector::from(Arc::new(tls));
        let address = server.url.trim_start_matches("https://");
        let stream = TcpStream::connect(address).await.context("connecting to the API server")?;
        stream.set_nodelay(true)?;
        let name = ServerName::from(stream.peer_addr()?.ip());
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        let stream = tls.connect(name, stream).await.context("TLS with the API server")?;
        let (stream, outlet) = cork(stream);
        let (requests, connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(stream)
            .await?;
        tokio::spawn(outlet.run(async { anyhow::Ok(connection.await?) }));
        Ok(Self { requests, url: server.url.as_str().into() })
    }

    /// A request of the REST API; the answer's body is still to come.
    pub async fn ask(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<(StatusCode, RecvStream)> {
        let uri = format!("{}{path}", self.url);
        let mut request = Request::builder().method(method).uri(uri).version(Version::HTTP_2);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, body) = self.send(request.body(())?, body).await?.into_parts();
        Ok((head.status, body))
    }

    async fn send(&self, request: Request<()>, body: Bytes) -> Result<http::Response<RecvStream>> {
        let mut requests = self.requests.clone().ready().await?;
        let (response, mut stream) = requests.send_request(request, body.is_empty())?;
        if !body.is_empty() {
            stream.send_data(body, true)?;
        }
        Ok(response.await?)
    }

    /// The response is not decoded, because its type differs in release 936b530.
    async fn create_by_grpc(&self, message: Bytes) -> Result<()> {
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("{}{GRPC_CREATE}", self.url))
            .version(Version::HTTP_2)
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let response = self.send(request.body(())?, message).await?;
        check(response.headers(), true)?;
        let mut body = response.into_body();
        let answer = collect(&mut body).await?;
        let trailers = body.trailers().await?.context("an answer without trailers")?;
        check(&trailers, false)?;
        ensure!(answer.len() > PREFIX_BYTES, "an answer without an object");
        Ok(())
    }

    async fn create_by_rest(&self, path: &str, json: Bytes) -> Result<()> {
        let headers = [("content-type", "application/json"), ("accept", "application/json")];
        let (status, mut body) = self.ask(Method::POST, path, &headers, json).await?;
        let answer = collect(&mut body).await?;
        ensure!(status == StatusCode::CREATED, "{status}: {}", String::from_utf8_lossy(&answer));
        Ok(())
    }
}

/// The next part of a body; `None`: it has ended.
pub async fn next(body: &mut RecvStream) -> Result<Option<Bytes>> {
    let Some(data) = body.data().await.transpose()? else { return Ok(None) };
    body.flow_control().release_capacity(data.len())?;
    Ok(Some(data))
}

pub async fn collect(body: &mut RecvStream) -> Result<Bytes> {
    let mut received = BytesMut::new();
    while let Some(data) = next(body).await? {
        received.extend_from_slice(&data);
    }
    Ok(received.freeze())
}

/// `grpc-status` must be zero; a failure may come with the headers already.
fn check(headers: &HeaderMap, optional: bool) -> Result<()> {
    let status = headers.get("grpc-status");
    let good = status.map_or(optional, |status| status == "0");
    ensure!(good, "refused: {:?} {:?}", status, headers.get("grpc-message"));
    Ok(())
}

/// How objects are created.
#[derive(Clone)]
pub enum Transport {
    Grpc(Target),
    /// The path of the collection.
    Rest(Arc<str>),
}

impl Transport {
    /// The whole body of a request to create `json`.
    fn encode(&self, json: String) -> Bytes {
        let Self::Grpc(target) = self else { return json.into() };
        let request = api::CreateRequest {
            resource: Some(api::Resource {
                group: target.resource.group.to_string(),
                version: target.resource.version.to_string(),
                resource: target.resource.plural.to_string(),
            }),
            namespace: target.namespace.clone(),
            json: json.into(),
            ..Default::default()
        };
        let mut out = BytesMut::with_capacity(PREFIX_BYTES + request.encoded_len());
        out.put_u8(0);
        out.put_u32(request.encoded_len() as u32);
        out.extend_from_slice(&request.encode_to_vec());
        out.freeze()
    }
}

/// What many creates took.
pub struct Creates {
    pub per_second: f64,
    pub each: Vec<Duration>,
}

/// Creates the objects by `CLIENTS` clients, each of which waits for one answer after the other.
pub async fn create_all(
    endpoint: &Server,
    transport: &Transport,
    objects: impl Iterator<Item = String>,
) -> Result<Creates> {
    let mut work: Vec<Vec<Bytes>> = vec![Vec::new(); CLIENTS];
    for (n, json) in objects.enumerate() {
        work[n % CLIENTS].push(transport.encode(json));
    }
    let mut connections = Vec::new();
    for _ in 0..CLIENTS.div_ceil(CLIENTS_OF_A_CONNECTION) {
        connections.push(Connection::open(endpoint).await?);
    }
    let began = Instant::now();
    let tasks = work.into_iter().enumerate().map(|(client, bodies)| {
        let connection = connections[client / CLIENTS_OF_A_CONNECTION].clone();
        let transport = transport.clone();
        tokio::spawn(async move {
            let mut each = Vec::with_capacity(bodies.len());
            for body in bodies {
                let began = Instant::now();
                match &transport {
                    Transport::Grpc(_) => connection.create_by_grpc(body).await,
                    Transport::Rest(path) => connection.create_by_rest(path, body).await,
                }
                .context("creating an object")?;
                each.push(began.elapsed());
            }
            anyhow::Ok(each)
        })
    });
    let mut each = Vec::new();
    for task in futures_util::future::join_all(tasks).await {
        each.extend(task??);
    }
    Ok(Creates { per_second: each.len() as f64 / began.elapsed().as_secs_f64(), each })
}
