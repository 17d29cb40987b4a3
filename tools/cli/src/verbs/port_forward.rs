//! `port-forward`: local ports that lead to those of a pod.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use serde_json::Value;
use skiff_client::{Api, Target};
use skiff_inspect::forward::{carry, pod_port};
use skiff_proto::resource::PODS;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::connect::{Session, explain};
use crate::out::{errln, flush, outln};
use crate::verbs::{auth, pods};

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
    let served = skiff_kit::accept::serve("port-forward", listener, usize::MAX, |connection, _| {
        outln!("Handling connection for {local}");
        flush();
        let (api, target) = (api.clone(), target.clone());
        async move {
            if let Err(why) = carry(&*api, &target, connection, remote).await {
                errln!("error: an error occurred forwarding {local} -> {remote}: {why:#}");
            }
        }
    });
    match served.await {}
}

/// `8080:80`, `80`, `:80`, `8080:http`
fn pair(spec: &str, pod: &Value, service: Option<&Value>) -> anyhow::Result<Pair> {
    let (local, remote) = spec.split_once(':').unwrap_or((spec, spec));
    let remote_port = pod_port(remote, pod, service)?;
    let local = match local {
        "" => 0,
        // A name has no number of its own here.
        local if local == remote && local.parse::<u16>().is_err() => remote_port,
        local => local.parse().with_context(|| format!("error parsing local port {local:?}"))?,
    };
    anyhow::ensure!(remote_port > 0, "remote port must be > 0");
    Ok(Pair { local, remote: remote_port })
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
