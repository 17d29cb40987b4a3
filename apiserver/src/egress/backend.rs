//! Whom a request to the subresource `proxy` of a pod or a service reaches, which names them as
//! `[SCHEME:]NAME[:PORT]`. Pods are reached through their kubelet, since a server may be no node and
//! have no way into the pods' network; only webhooks and aggregated API servers may be at other addresses.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::TryStreamExt;
use http::{Request, Response};
use hyper::body::Incoming;
use rand::seq::SliceRandom;
use skiff_client::{ListOptions, Target};
use skiff_kit::fair::{Slot, Slots};
use skiff_kit::http::{ConnectionOptions, handshake};
use skiff_kit::panics;
use skiff_proto::endpoints::{Readiness, taking_traffic};
use skiff_proto::model::{EndpointSlice, Pod, SERVICE_NAME_LABEL, Service};
use skiff_proto::resource::{ENDPOINT_SLICES, PODS, SERVICES};
use skiff_proto::selector::Selector;
use skiff_proto::status::reason;
use skiff_proto::{Labels, Status};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::body::Body;

use super::Egress;
use crate::authn::User;
use crate::storage::ObjectRef;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes on their way to a pod that reads slowly.
const BUFFER_BYTES: usize = 64 << 10;

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection to whom the request is meant for.
pub struct Backend {
    pub io: Box<dyn Io>,
    pub https: bool,
    /// The pod's own `IP:PORT`.
    pub address: String,
}

/// `[SCHEME:]NAME[:PORT]`
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Asked<'a> {
    https: bool,
    pub name: &'a str,
    pub port: &'a str,
}

/// An endpoint of a Service, with the pod that it refers to in the Service's namespace.
type ServiceEndpoint = (SocketAddr, Option<String>);

enum Endpoint {
    Pod(String, u16),
    Address(SocketAddr),
}

impl<'a> Asked<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts[..] {
            [name] => ("http", name, ""),
            [name, port] => ("http", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let known = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        known.then_some(Self { https: scheme == "https", name, port })
    }
}

impl Egress {
    /// Connects to the pod or the service that `target` names.
    pub async fn backend(&self, target: &Target) -> Result<Backend, Status> {
        let (namespace, is_pod) = (target.namespace.as_str(), target.resource == PODS);
        let asked = Asked::parse(&target.name).ok_or_else(|| {
            let kind = if is_pod { "pod" } else { "service" };
            Status::bad_request(format!("invalid {kind} request {:?}", target.name))
        })?;
        let endpoint = match is_pod {
            true => self.port_of_pod(namespace, &asked).await?,
            false => self.pod_of_service(namespace, &asked, &target.name).await?,
        };
        let connected = self.connect(namespace, endpoint).await;
        let (io, address) = connected.map_err(|why| unreachable(why.message))?;
        Ok(Backend { io, https: asked.https, address: address.to_string() })
    }
}

/// Connections to pods, of all clients.
const MAX_CONNECTIONS: usize = 1024;
static CONNECTIONS: LazyLock<Slots> = LazyLock::new(|| Slots::new(MAX_CONNECTIONS));

/// Room for one more connection of this user, or the advice to come again.
pub fn room(user: &User) -> Result<Slot, Status> {
    CONNECTIONS.try_acquire(user.tenant()).ok_or_else(|| {
        let why = "too many connections to pods, please try again later";
        Status::new(reason::TOO_MANY_REQUESTS, why)
    })
}

pub fn unreachable(why: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("error trying to reach service: {why}"))
}

impl Egress {
    /// Sends one request over a connection that lasts as long as what comes of it.
    pub async fn send(
        &self,
        io: Box<dyn Io>,
        request: Request<Body>,
        room: Slot,
    ) -> Result<Response<Incoming>, Status> {
        let (mut sender, connection) =
            handshake(io, ConnectionOptions::new()).await.map_err(unreachable)?;
        let path = request.uri().path().to_owned();
        let shutdown = self.config.shutdown.clone();
        skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
            let _held = room;
            match panics::caught(connection).await {
                Ok(Ok(())) => {}
                Ok(Err(why)) => tracing::debug!("a connection to a pod broke: {why}"),
                Err(panicked) => panicked.tell("apiserver", format_args!("the proxied {path}")),
            }
        }));
        sender.send_request(request).await.map_err(unreachable)
    }

    /// A connection to an endpoint of a service, for the server itself.
    pub async fn connect_to_service(
        &self,
        namespace: &str,
        name: &str,
        port: u16,
    ) -> Result<Box<dyn Io>, Status> {
        let asked = Asked { https: true, name, port: &port.to_string() };
        let endpoint = match self.shuffled_endpoints(namespace, &asked).await?.pop() {
            Some((address, Some(pod))) => Endpoint::Pod(pod, address.port()),
            Some((address, None)) => Endpoint::Address(address),
            None => return Err(no_endpoints(name)),
        };
        Ok(self.connect(namespace, endpoint).await?.0)
    }

    /// The host that a Service of type ExternalName stands for.
    pub async fn external_name(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<String>, Status> {
        let Some(entry) = self.storage.lookup(&SERVICES, namespace, name).await? else {
            return Ok(None);
        };
        let Service { spec, .. } = entry.object.parse().map_err(Status::internal)?;
        Ok((spec.type_ == "ExternalName").then_some(spec.external_name))
    }

    /// The port that is asked for, else the first that a container names.
    async fn port_of_pod(&self, namespace: &str, asked: &Asked<'_>) -> Result<Endpoint, Status> {
        let (pod, _) = self.scheduled_pod(namespace, asked.name).await?;
        let port = port_of(&pod, asked).ok_or_else(|| {
            Status::bad_request(format!("{:?} is not a port of pod {}", asked.port, asked.name))
        })?;
        Ok(Endpoint::Pod(asked.name.to_owned(), port))
    }

    /// Only pods count. Otherwise an EndpointSlice could expose the server's own network.
    async fn pod_of_service(
        &self,
        namespace: &str,
        asked: &Asked<'_>,
        id: &str,
    ) -> Result<Endpoint, Status> {
        let endpoints = self.shuffled_endpoints(namespace, asked).await?;
        for (address, pod) in &endpoints {
            let Some(name) = pod else { continue };
            let Ok((pod, _)) = self.scheduled_pod(namespace, name).await else { continue };
            if addresses_of(&pod).contains(&address.ip()) {
                return Ok(Endpoint::Pod(name.clone(), address.port()));
            }
        }
        Err(no_endpoints(if endpoints.is_empty() { asked.name } else { id }))
    }

    async fn shuffled_endpoints(
        &self,
        namespace: &str,
        asked: &Asked<'_>,
    ) -> Result<Vec<ServiceEndpoint>, Status> {
        let (kind, name) = (&self.storage.kind(&SERVICES)?, asked.name);
        let service = self.storage.read(ObjectRef { kind, namespace, name }).await?;
        let service: Service = service.object.parse().map_err(Status::internal)?;
        let port = name_of_port(&service, asked)?;
        let labels = Labels::from_iter([(SERVICE_NAME_LABEL.to_owned(), name.to_owned())]);
        let options =
            ListOptions { labels: Selector::from_labels(&labels), ..ListOptions::default() };
        let slices =
            self.storage.list(&self.storage.kind(&ENDPOINT_SLICES)?, namespace, &options).await?;
        let slices = slices.items.iter().map(|slice| slice.parse().map_err(Status::internal));
        let slices: Vec<EndpointSlice> = slices.collect::<Result<_, _>>()?;
        let mut ready = endpoints(&slices, namespace, &port);
        ready.shuffle(&mut rand::rng());
        Ok(ready)
    }

    async fn connect(
        &self,
        namespace: &str,
        endpoint: Endpoint,
    ) -> Result<(Box<dyn Io>, SocketAddr), Status> {
        match endpoint {
            Endpoint::Pod(name, port) => {
                // As upstream, by the pod's addresses: what listens on its localhost alone is for
                // those who may forward ports.
                let (pod, _) = self.scheduled_pod(namespace, &name).await?;
                let addresses = addresses_of(&pod);
                if addresses.is_empty() {
                    return Err(Status::bad_request(format!("pod {name} has no IP address")));
                }
                let (near, far) = tokio::io::duplex(BUFFER_BYTES);
                let input = ReaderStream::new(far);
                let input = futures_util::StreamExt::filter_map(input, |piece| {
                    std::future::ready(piece.ok())
                });
                let output =
                    self.port_forward(namespace, &name, &addresses, port, Box::pin(input)).await?;
                let output = StreamReader::new(output.map_err(io::Error::other));
                Ok((Box::new(tokio::io::join(output, near)), SocketAddr::new(addresses[0], port)))
            }
            Endpoint::Address(address) => {
                if !may_be_reached(address.ip()) {
                    return Err(Status::bad_request("address not allowed"));
                }
                let connected =
                    tokio::time::timeout(CONNECT_TIMEOUT, skiff_kit::tcp::connect(address));
                match connected.await {
                    Ok(connected) => {
                        let stream = connected.map_err(Status::internal)?;
                        stream.set_nodelay(true).map_err(Status::internal)?;
                        Ok((Box::new(stream), address))
                    }
                    Err(_) => Err(Status::unavailable(format!("dial tcp {address}: i/o timeout"))),
                }
            }
        }
    }
}

fn no_endpoints(service: &str) -> Status {
    Status::unavailable(format!("no endpoints available for service {service:?}"))
}

/// A pod on the host's network has its node's address, which may be a loopback one.
fn addresses_of(pod: &Pod) -> Vec<IpAddr> {
    let of_node = |text: &str| pod.spec.host_network && text == pod.status.host_ip;
    let allowed = |text: &str| text.parse().ok().filter(|ip| may_be_reached(*ip) || of_node(text));
    pod.status.pod_ips.iter().filter_map(|own| allowed(&own.ip)).collect()
}

fn port_of(pod: &Pod, asked: &Asked<'_>) -> Option<u16> {
    if !asked.port.is_empty() {
        return asked.port.parse().ok().filter(|port| *port > 0);
    }
    let ports = pod.spec.containers.iter().flat_map(|container| &container.ports);
    let first = ports.map(|port| port.container_port).next();
    Some(first.unwrap_or(if asked.https { 443 } else { 80 }))
}

/// Endpoints know the ports of their service by name.
fn name_of_port(service: &Service, asked: &Asked<'_>) -> Result<String, Status> {
    let Ok(number) = asked.port.parse::<u16>() else { return Ok(asked.port.to_owned()) };
    let found = service.spec.ports.iter().find(|port| port.port == number);
    found.map(|port| port.name.clone()).ok_or_else(|| {
        let name = asked.name;
        Status::unavailable(format!("no service port {number} found for service {name:?}"))
    })
}

/// Those that take traffic, with the port of this name.
fn endpoints(slices: &[EndpointSlice], namespace: &str, port: &str) -> Vec<ServiceEndpoint> {
    let mut found = Vec::new();
    for slice in slices {
        let Some(port) = slice.ports.iter().find(|known| known.name == port) else { continue };
        let port = port.port;
        for endpoint in &slice.endpoints {
            let address = endpoint.addresses.first().and_then(|address| address.parse().ok());
            let Some(address) = address else { continue };
            let pod = endpoint.target_ref.as_ref().filter(|target| {
                target.kind == "Pod"
                    && (target.namespace.is_empty() || target.namespace == namespace)
            });
            let to = (SocketAddr::new(address, port), pod.map(|pod| pod.name.clone()));
            found.push((to, Readiness::of(&endpoint.conditions)));
        }
    }
    taking_traffic(&found)
}

/// Who writes endpoints must not reach what listens on this machine alone, nor what a cloud tells
/// its machines.
fn may_be_reached(address: IpAddr) -> bool {
    !skiff_kit::address::is_special(address)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_with_scheme_and_port() {
        let asked = |https, name, port| Some(Asked { https, name, port });
        for (text, expected) in [
            ("web", asked(false, "web", "")),
            ("web:80", asked(false, "web", "80")),
            ("https:web:", asked(true, "web", "")),
            (":web:http", asked(false, "web", "http")),
            ("ftp:web:21", None),
            ("http::80", None),
            ("a:b:c:d", None),
        ] {
            assert_eq!(Asked::parse(text), expected, "{text}");
        }
    }

    #[test]
    fn endpoints_that_take_traffic_at_the_port_of_the_name() {
        let slice = json!({
            "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080}, {"name": "admin", "port": 9000}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "targetRef": {"kind": "Pod", "name": "a"}},
                {"addresses": ["10.0.0.2"], "conditions": {"ready": false},
                 "targetRef": {"kind": "Pod", "name": "b"}},
                {"addresses": ["192.0.2.7"]},
            ],
        });
        let slices = [serde_json::from_value(slice).expect("a slice")];
        let at = |address: &str| address.parse::<SocketAddr>().expect("an address");
        let expected = [(at("10.0.0.1:8080"), Some("a".to_owned())), (at("192.0.2.7:8080"), None)];
        assert_eq!(endpoints(&slices, "shop", "http"), expected);
        assert_eq!(endpoints(&slices, "shop", ""), []);
    }

    #[test]
    fn ports_by_number_and_by_default() {
        let asked = |text| Asked::parse(text).expect("a name");
        let service = json!({"spec": {"ports": [{"name": "http", "port": 80}]}});
        let service: Service = serde_json::from_value(service).expect("a service");
        assert_eq!(name_of_port(&service, &asked("web:80")).expect("a port"), "http");
        assert_eq!(name_of_port(&service, &asked("web:other")).expect("a name"), "other");
        let status = name_of_port(&service, &asked("web:81")).expect_err("no port");
        assert_eq!(status.message, r#"no service port 81 found for service "web""#);
        let pod =
            json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 8080}]}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        assert_eq!(port_of(&pod, &asked("web")), Some(8080));
        assert_eq!(port_of(&pod, &asked("web:0")), None);
        assert_eq!(port_of(&Pod::default(), &asked("https:web:")), Some(443));
    }

    #[test]
    fn addresses_that_nobody_reaches_through_the_server() {
        for address in ["127.0.0.1", "169.254.169.254", "0.0.0.0", "::1", "::ffff:127.0.0.1"] {
            assert!(!may_be_reached(address.parse().expect("an address")), "{address}");
        }
        assert!(may_be_reached("10.42.0.7".parse().expect("an address")));
    }

    #[test]
    fn one_user_leaves_proxied_connections_for_others() {
        let greedy = User::new("greedy", &[]);
        let held: Vec<Slot> = std::iter::from_fn(|| room(&greedy).ok()).collect();
        assert_eq!(held.len(), MAX_CONNECTIONS / 2);
        assert!(room(&User::new("other", &[])).is_ok());
    }
}
