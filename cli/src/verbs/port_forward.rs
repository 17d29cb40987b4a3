//! `port-forward`: local ports that lead to those of a pod.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use clap::Args;
use futures_util::StreamExt;
use serde_json::Value;
use skiff_client::{Api, Target};
use skiff_proto::resource::PODS;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::connect::{Session, explain};
use crate::out::{errln, flush, outln};
use crate::verbs::{auth, pods};

const PIECE_BYTES: usize = 32 << 10;

#[derive(Debug, Args)]
pub struct PortForward {
    /// Pod name or TYPE/NAME, such as web-0, service/web or deployment/web
    pod: String,
    /// Ports to forward, as [LOCAL:]REMOTE. REMOTE may be a port name. An empty LOCAL picks a free
    /// port
    #[arg(required = true)]
    ports: Vec<String>,
    /// Comma-separated addresses to listen on. `localhost` means 127.0.0.1 and ::1
    #[arg(long, value_delimiter = ',', default_value = "localhost")]
    address: Vec<String>,
    #[command(flatten)]
    patience: pods::Patience,
}

/// A local port, 0 for any, and the pod's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pair {
    local: u16,
    remote: u16,
}

impl PortForward {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let object = self.patience.pod(session, &self.pod).await?;
        let pod: Value = object.parse()?;
        let phase = &pod["status"]["phase"];
        if phase != "Running" {
            let phase = phase.as_str().unwrap_or("Pending");
            anyhow::bail!(
                "unable to forward port because pod is not running. Current status={phase}"
            );
        }
        let service = self.service(session).await?;
        let target = Target::of(&PODS, &object);
        let is_denied =
            auth::is_denied(session, "create", &target.clone().subresource("portforward")).await;
        let mut listeners = JoinSet::new();
        for spec in &self.ports {
            let pair = pair(spec, &pod, service.as_ref())?;
            if is_denied {
                // Now, and in the server's words: not once for each connection that comes.
                let nothing = Box::pin(futures_util::stream::empty());
                drop(
                    session
                        .api
                        .port_forward(&target, pair.remote, nothing)
                        .await
                        .map_err(explain)?,
                );
            }
            for listener in self.listen(pair.local).await? {
                let address = listener.local_addr()?;
                outln!("Forwarding from {address} -> {}", pair.remote);
                let forwarding =
                    forward(session.api.clone(), target.clone(), listener, pair.remote);
                listeners.spawn(forwarding);
            }
        }
        flush();
        // They never end by themselves.
        match listeners.join_next().await {
            Some(ended) => ended?.map(|()| 0),
            None => Ok(0),
        }
    }

    /// The service, if one was named: its ports are not those of its pods.
    async fn service(&self, session: &Session) -> anyhow::Result<Option<Value>> {
        let Some((kind, name)) = self.pod.split_once('/') else { return Ok(None) };
        let info = session.catalog.find(kind)?;
        if info.kind != "Service" {
            return Ok(None);
        }
        let service = session.api.get(&session.target(info, name)).await.map_err(explain)?;
        Ok(Some(service.parse()?))
    }

    /// For `localhost` one family is enough; both get the same port.
    async fn listen(&self, mut port: u16) -> anyhow::Result<Vec<TcpListener>> {
        let mut listeners = Vec::new();
        for address in &self.address {
            if address != "localhost" {
                let ip: IpAddr =
                    address.parse().with_context(|| format!("{address} is not a valid IP"))?;
                listeners.push(listen(ip, port).await?);
                continue;
            }
            let v4 = listen(Ipv4Addr::LOCALHOST.into(), port).await;
            if let Ok(listener) = &v4 {
                port = listener.local_addr()?.port();
            }
            match (v4, listen(Ipv6Addr::LOCALHOST.into(), port).await) {
                (Err(why), Err(_)) => return Err(why),
                (v4, v6) => listeners.extend(v4.into_iter().chain(v6)),
            }
        }
        Ok(listeners)
    }
}

async fn listen(ip: IpAddr, port: u16) -> anyhow::Result<TcpListener> {
    let address = SocketAddr::new(ip, port);
    TcpListener::bind(address).await.with_context(|| format!("unable to listen on {address}"))
}

async fn forward(
    api: Arc<dyn Api>,
    target: Target,
    listener: TcpListener,
    remote: u16,
) -> anyhow::Result<()> {
    let local = listener.local_addr()?.port();
    loop {
        let (connection, _) = listener.accept().await.context("accept a connection")?;
        outln!("Handling connection for {local}");
        flush();
        let (api, target) = (api.clone(), target.clone());
        skiff_kit::spawn(async move {
            if let Err(why) = carry(&*api, &target, connection, remote).await {
                errln!("error: an error occurred forwarding {local} -> {remote}: {why:#}");
            }
        });
    }
}

/// Until both sides have said everything.
async fn carry(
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

/// `8080:80`, `80`, `:80`, `8080:http`
fn pair(spec: &str, pod: &Value, service: Option<&Value>) -> anyhow::Result<Pair> {
    let (local, remote) = spec.split_once(':').unwrap_or((spec, spec));
    let wanted = match service {
        Some(service) => target_port(service, remote)?,
        None => remote.to_owned(),
    };
    let remote_port = match wanted.parse() {
        Ok(port) => port,
        Err(_) => named_port(pod, &wanted)?,
    };
    let local = match local {
        "" => 0,
        // A name has no number of its own here.
        local if local == remote && local.parse::<u16>().is_err() => remote_port,
        local => local.parse().with_context(|| format!("error parsing local port {local:?}"))?,
    };
    anyhow::ensure!(remote_port > 0, "remote port must be > 0");
    Ok(Pair { local, remote: remote_port })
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ports_by_number_by_name_and_through_a_service() {
        let pod = json!({"spec": {"containers": [
            {"ports": [{"name": "http", "containerPort": 8080}]}]}});
        let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [
            {"name": "web", "port": 80, "targetPort": "http"}, {"port": 81, "targetPort": 9090}]}});
        let numbers = |spec: &str, service: Option<&Value>| {
            pair(spec, &pod, service).map(|p| (p.local, p.remote)).map_err(|e| e.to_string())
        };
        for (spec, expected) in [
            ("80", (80, 80)),
            ("8000:80", (8000, 80)),
            (":80", (0, 80)),
            ("http", (8080, 8080)),
            ("1:http", (1, 8080)),
        ] {
            assert_eq!(numbers(spec, None), Ok(expected), "{spec}");
        }
        assert_eq!(numbers("80", Some(&service)), Ok((80, 8080)));
        assert_eq!(numbers("8000:81", Some(&service)), Ok((8000, 9090)));
        assert_eq!(numbers(":web", Some(&service)), Ok((0, 8080)));
        let why = "Service web does not have a service port 82".to_owned();
        assert_eq!(numbers("82", Some(&service)), Err(why));
        assert_eq!(numbers("nope", None), Err("Pod does not have a named port 'nope'".to_owned()));
        for wrong in ["0", "x:80", "70000"] {
            assert!(numbers(wrong, None).is_err(), "{wrong}");
        }
    }
}
