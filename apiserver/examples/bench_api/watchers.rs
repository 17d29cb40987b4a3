//! The watching clients of `./dev bench compare watch`:
//! `bench_api watchers URL CA_FILE TOKEN PATH RESOURCE_VERSION WATCHERS EVENTS JSON|protobuf`.
//!
//! Prints `watching` when all watches are open, and `done` when each has received `EVENTS` events.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use h2::RecvStream;
use http::{Method, StatusCode};
use prost::Message;
use serde_json::Value;
use skiff_client::grpc::Server;

use super::load::{Connection, next};

pub fn run(arguments: &[String]) -> Result<()> {
    let [url, ca_file, token, path, version, watchers, events, encoding] = arguments else {
        bail!(
            "expected: watchers URL CA_FILE TOKEN PATH RESOURCE_VERSION WATCHERS EVENTS JSON|protobuf"
        );
    };
    let server = Server {
        url: url.clone(),
        ca_pem: std::fs::read_to_string(ca_file).with_context(|| format!("reading {ca_file}"))?,
        cert_pem: String::new(),
        key_pem: String::new(),
        tls_name: String::new(),
    };
    let (watchers, events): (usize, usize) = (watchers.parse()?, events.parse()?);
    let authorization = format!("Bearer {token}");
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut tasks = Vec::new();
        for _ in 0..watchers {
            let connection = Connection::open(&server).await?;
            let watcher = Watcher {
                connection,
                path: path.clone(),
                authorization: authorization.clone(),
                is_protobuf: encoding == "protobuf",
            };
            let body = watcher.watch(version).await?;
            let task = tokio::spawn(watcher.receive(body, version.clone(), events));
            tasks.push(async { task.await? });
        }
        println!("watching");
        try_join_all(tasks).await?;
        println!("done");
        Ok(())
    })
}

struct Watcher {
    connection: Connection,
    path: String,
    authorization: String,
    is_protobuf: bool,
}

#[derive(Message)]
struct WatchEvent {
    #[prost(string, tag = 1)]
    event_type: String,
    #[prost(message, required, tag = 2)]
    object: RawExtension,
}

#[derive(Message)]
struct RawExtension {
    #[prost(bytes, tag = 1)]
    raw: Vec<u8>,
}

impl Watcher {
    async fn watch(&self, version: &str) -> Result<RecvStream> {
        let path = format!("{}?watch=1&resourceVersion={version}", self.path);
        let accept = if self.is_protobuf {
            "application/vnd.kubernetes.protobuf"
        } else {
            "application/json"
        };
        let headers = [("authorization", self.authorization.as_str()), ("accept", accept)];
        let (status, body) =
            self.connection.ask(Method::GET, &path, &headers, Bytes::new()).await?;
        ensure!(status == StatusCode::OK, "watching {path}: {status}");
        Ok(body)
    }

    /// `None` if the first event is incomplete.
    fn event_length(&self, bytes: &[u8]) -> Option<usize> {
        if !self.is_protobuf {
            return Some(memchr::memchr(b'\n', bytes)? + 1);
        }
        Some(4 + u32::from_be_bytes(*bytes.first_chunk()?) as usize).filter(|n| *n <= bytes.len())
    }

    fn decode(&self, event: &[u8]) -> Result<Value> {
        if !self.is_protobuf {
            return Ok(serde_json::from_slice(event)?);
        }
        let WatchEvent { event_type, object } = WatchEvent::decode(&event[4..])?;
        let object = skiff_kinds::protobuf::read(&object.raw)?;
        Ok(serde_json::json!({"type": event_type, "object": object}))
    }

    /// Counts events without parsing them. A watch that the server ends is resumed, as an informer
    /// does. An error event is always the last of its watch, so only the last event is checked.
    async fn receive(self, mut body: RecvStream, mut version: String, events: usize) -> Result<()> {
        let mut received = 0;
        loop {
            // The last complete event, which ends at `end`, and the start of the next one.
            let (mut tail, mut end) = (Vec::new(), 0);
            while received < events {
                let Some(data) = next(&mut body).await? else { break };
                tail.extend_from_slice(&data);
                let mut start = 0;
                while let Some(length) = self.event_length(&tail[end..]) {
                    (start, end, received) = (end, end + length, received + 1);
                }
                tail.drain(..start);
                end -= start;
            }
            if end > 0 {
                let event = self.decode(&tail[..end])?;
                ensure!(event["type"] == "ADDED", "unexpected watch event: {event}");
                let last = event["object"]["metadata"]["resourceVersion"].as_str();
                version = last.context("an event without a resourceVersion")?.to_owned();
            }
            if received >= events {
                ensure!(received == events, "received {received} events instead of {events}");
                return Ok(());
            }
            body = self.watch(&version).await?;
        }
    }
}
