//! A blocking REST client that follows the cluster's clock. Each request has its own connection,
//! so the client holds nothing while the cluster is measured.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use skiff_client::Kubeconfig;
use skiff_e2e::eventually;
use skiff_kit::pki::Identity;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use super::DEADLINE;
use super::clock::Clock;

const PORT: u16 = 6443;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub type Stream = StreamOwned<ClientConnection, TcpStream>;

#[derive(Clone)]
pub struct Api {
    pub address: IpAddr,
    /// It is read for each connection, because the server renews it.
    pub kubeconfig: PathBuf,
    pub clock: Arc<Clock>,
}

pub struct Response {
    pub code: u16,
    pub body: String,
}

impl Api {
    fn connect(&self) -> io::Result<Stream> {
        let kubeconfig = Kubeconfig::load(&self.kubeconfig).map_err(io::Error::other)?;
        let server = kubeconfig.to_endpoint("").map_err(io::Error::other)?;
        let identity = Identity { cert_pem: server.cert_pem, key_pem: server.key_pem };
        let mut config = skiff_kit::tls::client_config(&server.ca_pem, Some(&identity))
            .map_err(io::Error::other)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.time_provider = self.clock.clone();
        let session = ClientConnection::new(Arc::new(config), self.address.into());
        Ok(StreamOwned::new(session.map_err(io::Error::other)?, dial(self.address, PORT)?))
    }

    /// One attempt.
    pub fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Response, String> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Type: application/{format}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.address,
            body.len()
        );
        let response = self.connect().and_then(|stream| exchange(stream, &request));
        response.map_err(|error| format!("{method} {path}: {error}"))
    }

    pub fn text(&self, path: &str) -> Result<String, String> {
        match self.send("GET", path, None)? {
            Response { code: 200, body } => Ok(body),
            Response { code, body } => Err(format!("GET {path}: {code} {body}")),
        }
    }

    pub fn get(&self, path: &str) -> Result<Value, String> {
        serde_json::from_str(&self.text(path)?).map_err(|error| format!("GET {path}: {error}"))
    }

    pub fn list(&self, path: &str) -> Result<Vec<Value>, String> {
        match self.get(path)?["items"].take() {
            Value::Array(items) => Ok(items),
            other => Err(format!("GET {path}: the items are {other}")),
        }
    }

    pub fn create(&self, path: &str, object: &Value) {
        self.write("POST", path, Some(object), Some(409));
    }

    pub fn patch(&self, path: &str, patch: &Value) {
        self.write("PATCH", path, Some(patch), None);
    }

    /// Deletes an object or a collection, and waits until it is gone.
    pub fn delete(&self, path: &str) {
        self.write("DELETE", path, None, Some(404));
        self.wait_gone(path);
    }

    /// Repeats a write, because another server may be crashing. `already_done` is the status code
    /// if an earlier attempt took effect.
    fn write(&self, method: &str, path: &str, body: Option<&Value>, already_done: Option<u16>) {
        eventually(&format!("{method} {path}"), DEADLINE, || {
            let Response { code, body } = self.send(method, path, body)?;
            assert!(![400, 405, 415, 422].contains(&code), "{method} {path}: {body}");
            if code < 300 || Some(code) == already_done { Ok(()) } else { Err(body) }
        });
    }

    pub fn wait_gone(&self, path: &str) {
        eventually(&format!("{path} to be gone"), DEADLINE, || {
            let Response { code, body } = self.send("GET", path, None)?;
            let object: Value = serde_json::from_str(&body).unwrap_or_default();
            if code == 404 || object["items"].as_array().is_some_and(Vec::is_empty) {
                return Ok(());
            }
            Err(format!("{body:.1500}"))
        });
    }

    pub fn wait(&self, path: &str, state: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("{path} to be {state}"), DEADLINE, || {
            let object = self.get(path)?;
            if is_reached(&object) { Ok(object) } else { Err(object["status"].to_string()) }
        })
    }

    /// Starts a streaming request, or a WebSocket, and returns it after the response's headers.
    pub fn open(&self, path: &str, is_websocket: bool) -> Stream {
        let mut request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n", self.address);
        if is_websocket {
            request += "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                Sec-WebSocket-Key: c29hayBzb2FrIHNvYWsgIQ==\r\n\
                Sec-WebSocket-Protocol: v4.channel.k8s.io\r\n";
        }
        request += "\r\n";
        eventually(&format!("a stream from {path}"), DEADLINE, || {
            let mut stream = self.connect().map_err(|error| error.to_string())?;
            match start(&mut stream, &request).map_err(|error| error.to_string())? {
                101 | 200 => Ok(stream),
                code => Err(format!("status {code}")),
            }
        })
    }
}

pub fn dial(address: IpAddr, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends a request, reads the headers of the response, and returns its status code.
pub fn start(stream: &mut (impl Read + Write), request: &str) -> io::Result<u16> {
    stream.write_all(request.as_bytes())?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head);
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    code.ok_or_else(|| io::Error::other(format!("not HTTP: {head}")))
}

/// For HTTP/1.0, whose response ends with the connection.
fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Response> {
    let code = start(&mut stream, request)?;
    let mut body = String::new();
    stream.read_to_string(&mut body)?;
    Ok(Response { code, body })
}

/// Requests a page from a node's ingress, and expects this status code.
pub fn ask_ingress(node: IpAddr, host: &str, expected: u16) -> Result<(), String> {
    let request = format!("GET /?{host} HTTP/1.0\r\nHost: {host}\r\n\r\n");
    match dial(node, 80).and_then(|stream| exchange(stream, &request)) {
        Ok(response) if response.code == expected => Ok(()),
        Ok(response) => Err(format!("the ingress of {node} returns {} for {host}", response.code)),
        Err(error) => Err(format!("the ingress of {node} fails for {host}: {error}")),
    }
}
