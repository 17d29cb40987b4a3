//! HTTP requests to the demo's pods.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::select_ok;
use futures_util::{TryStreamExt, stream};
use skiff_cli::connect::explain;
use skiff_client::{Api, Target};
use skiff_kit::dial;
use skiff_proto::resource;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::{HOST, NAMESPACE, POD_PORT};
use crate::local_cluster::Cluster;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Service rules and ingress routes follow shortly after the pods are ready.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
const MAX_RESPONSE_BYTES: u64 = 4096;

pub struct Responses {
    pub address: SocketAddr,
    pub bodies: BTreeSet<String>,
}

/// Finds an address that responds, and sends requests to it until `pods` different pods have
/// responded or the time is up.
pub async fn collect(
    addresses: Vec<SocketAddr>,
    pods: usize,
    local: Option<&Cluster>,
) -> anyhow::Result<Responses> {
    ensure!(!addresses.is_empty(), "no node has an IP address");
    let deadline = Instant::now() + COLLECT_TIMEOUT;
    let (address, first) = loop {
        let requests = addresses.iter().map(|&address| {
            Box::pin(async move { get(address, local).await.map(|body| (address, body)) })
        });
        match select_ok(requests).await {
            Ok((found, _)) => break found,
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => sleep(5 * REQUEST_INTERVAL).await,
        }
    };
    let mut bodies = BTreeSet::from([first]);
    while bodies.len() < pods && Instant::now() < deadline + REQUEST_TIMEOUT {
        sleep(REQUEST_INTERVAL).await;
        bodies.extend(get(address, local).await.ok());
    }
    Ok(Responses { address, bodies })
}

async fn get(address: SocketAddr, local: Option<&Cluster>) -> anyhow::Result<String> {
    let exchange = async {
        let mut connection = match local {
            Some(cluster) => {
                dial::connect(&cluster.socket("dial"), &format!("http://{address}")).await?
            }
            None => skiff_kit::tcp::connect(address).await?,
        };
        connection.write_all(&request()).await?;
        let mut response = Vec::new();
        connection.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
        body(&response)
    };
    let result = timeout(REQUEST_TIMEOUT, exchange).await.ok().context("timed out");
    result.flatten().with_context(|| format!("http://{address}/"))
}

/// Sends a request through a port forward, which needs no route to the nodes.
pub async fn through_api(api: &dyn Api, pod: &str) -> anyhow::Result<String> {
    let target = Target::one(&resource::PODS, NAMESPACE, pod);
    let output = api.port_forward(&target, POD_PORT, Box::pin(stream::iter([request()]))).await;
    let chunks: Vec<Bytes> = output.map_err(explain)?.try_collect().await.map_err(explain)?;
    body(&chunks.concat())
}

/// With HTTP/1.0, the response is not chunked and ends with the connection.
fn request() -> Bytes {
    format!("GET / HTTP/1.0\r\nHost: {HOST}\r\n\r\n").into()
}

fn body(response: &[u8]) -> anyhow::Result<String> {
    let response = String::from_utf8_lossy(response);
    let (header, body) = response.split_once("\r\n\r\n").context("not an HTTP response")?;
    let status = header.lines().next().unwrap_or_default();
    ensure!(body.starts_with("Hello from "), "the response is not from the demo: {status:?}");
    Ok(body.trim_end().replace(char::is_control, " "))
}
