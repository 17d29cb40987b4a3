//! Forwards a local connection to a port of a pod.

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use serde_json::Value;
use skiff_client::{Api, Target};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use crate::errors::explain;

const PIECE_BYTES: usize = 32 << 10;

/// Copies data in both directions until the connection ends.
pub async fn carry(
    api: &dyn Api,
    target: &Target,
    connection: TcpStream,
    remote: u16,
) -> anyhow::Result<()> {
    connection.set_nodelay(true)?;
    let (read, mut write) = connection.into_split();
    let input = futures_util::stream::unfold((read, BytesMut::new()), next_piece);
    let mut output = api.port_forward(target, remote, Box::pin(input)).await.map_err(explain)?;
    while let Some(piece) = output.next().await {
        // Who asked may have gone.
        if write.write_all(&piece.map_err(explain)?).await.is_err() {
            return Ok(());
        }
    }
    let _ = write.shutdown().await;
    Ok(())
}

async fn next_piece(
    (mut read, mut buffer): (OwnedReadHalf, BytesMut),
) -> Option<(Bytes, (OwnedReadHalf, BytesMut))> {
    buffer.reserve(PIECE_BYTES);
    match read.read_buf(&mut buffer).await {
        Ok(0) | Err(_) => None,
        Ok(_) => Some((buffer.split().freeze(), (read, buffer))),
    }
}

/// Resolves a port number or name. With a Service, `port` is one of the Service's ports.
pub fn pod_port(port: &str, pod: &Value, service: Option<&Value>) -> anyhow::Result<u16> {
    let wanted = match service {
        Some(service) => target_port(service, port)?,
        None => port.to_owned(),
    };
    wanted.parse().or_else(|_| named_port(pod, &wanted))
}

/// The port of the pods behind a port of the service; a headless one has none of its own.
fn target_port(service: &Value, port: &str) -> anyhow::Result<String> {
    let spec = &service["spec"];
    let ports = spec["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
    let number = port.parse::<u64>().ok();
    let is_meant = |known: &&Value| match number {
        Some(number) => known["port"] == number,
        None => known["name"] == port,
    };
    let found = ports.iter().find(is_meant);
    let Some(found) = found else {
        let name = service["metadata"]["name"].as_str().unwrap_or_default();
        anyhow::bail!("Service {name} does not have a service port {port}");
    };
    Ok(match &found["targetPort"] {
        _ if spec["clusterIP"] == "None" && number.is_some() => port.to_owned(),
        Value::String(name) => name.clone(),
        Value::Null => found["port"].to_string(),
        number => number.to_string(),
    })
}

fn named_port(pod: &Value, name: &str) -> anyhow::Result<u16> {
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let mut ports = containers.flat_map(|c| c["ports"].as_array().into_iter().flatten());
    let port =
        ports.find(|port| port["name"] == name).and_then(|port| port["containerPort"].as_u64());
    let port = port.and_then(|port| u16::try_from(port).ok());
    port.with_context(|| format!("Pod does not have a named port '{name}'"))
}
