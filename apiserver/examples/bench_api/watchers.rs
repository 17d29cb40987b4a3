//! The watching clients of `./dev bench compare watch`:
//! `bench_api watchers URL CA_FILE TOKEN PATH RESOURCE_VERSION WATCHERS EVENTS`.
//!
//! Prints `watching` when all watches are open, and `done` when each has received `EVENTS` events.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use h2::RecvStream;
use http::{Method, StatusCode};
use memchr::{memchr_iter, memrchr_iter};
use serde_json::Value;
use skiff_client::grpc::Server;

use super::load::{Connection, next};

pub fn run(arguments: &[String]) -> Result<()> {
    let [url, ca_file, token, path, version, watchers, events] = arguments else {
        bail!("expected: watchers URL CA_FILE TOKEN PATH RESOURCE_VERSION WATCHERS EVENTS");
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
            let watcher =
                Watcher { connection, path: path.clone(), authorization: authorization.clone() };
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
}

impl Watcher {
    async fn watch(&self, version: &str) -> Result<RecvStream> {
        let path = format!("{}?watch=1&resourceVersion={version}", self.path);
        let headers = [("authorization", self.authorization.as_str())];
        let (status, body) =
            self.connection.ask(Method::GET, &path, &headers, Bytes::new()).await?;
        ensure!(status == StatusCode::OK, "watching {path}: {status}");
        Ok(body)
    }

    /// Counts events without parsing them. A watch that the server ends is resumed, as an informer
    /// does. An error event is always the last of its watch, so only the last event is checked.
    async fn receive(self, mut body: RecvStream, mut version: String, events: usize) -> Result<()> {
        let mut received = 0;
        loop {
            // The last complete event, and the start of the next one.
            let mut tail = Vec::new();
            while received < events {
                let Some(data) = next(&mut body).await? else { break };
                received += memchr_iter(b'\n', &data).count();
                tail.extend_from_slice(&data);
                if let Some(end) = memrchr_iter(b'\n', &tail).nth(1) {
                    tail.drain(..=end);
                }
            }
            if let Some(end) = memchr::memchr(b'\n', &tail) {
                let event: Value = serde_json::from_slice(&tail[..end])?;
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
