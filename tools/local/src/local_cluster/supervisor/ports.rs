//! The supervisor's listening ports.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use skiff_client::Cache;
use skiff_host::file::{self, Survives};
use skiff_proto::model::Service;
use skiff_proto::resource;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::forward::{self, Nodes};
use super::udp::{self, Destination};
use crate::local_cluster::context;
use crate::local_cluster::port::{Change, HostPort, Port, Protocol, ServicePort};
use crate::local_cluster::spec::{API_PORT, REGISTRY_PORT, Spec};
use crate::local_cluster::state::{Cluster, LOAD_BALANCERS_FILE};

/// Added to a LoadBalancer's port below 1024, which only root could listen on.
const PRIVILEGED_OFFSET: u16 = 8000;

pub enum Listener {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

impl Listener {
    fn bind(address: SocketAddr, protocol: Protocol) -> io::Result<Self> {
        match protocol {
            Protocol::Tcp => TcpListener::bind(address).map(Self::Tcp),
            Protocol::Udp => UdpSocket::bind(address).map(Self::Udp),
        }
    }

    /// Sets the port that it has got.
    pub fn on_host(port: &mut Port) -> anyhow::Result<Self> {
        let listener = match Self::bind(port.host, port.protocol) {
            Err(_) if port.is_chosen => Self::bind((port.host.ip(), 0).into(), port.protocol),
            result => result,
        };
        let listener = listener.map_err(|error| {
            anyhow!(
                "cannot listen on {}: {error}; use a free port above 1023, or 0 for any",
                port.host
            )
        })?;
        port.host = match &listener {
            Self::Tcp(listener) => listener.local_addr()?,
            Self::Udp(socket) => socket.local_addr()?,
        };
        Ok(listener)
    }

    fn spawn(self, to: Destination) -> io::Result<Task> {
        let task = match self {
            Self::Udp(socket) => {
                socket.set_nonblocking(true)?;
                skiff_kit::spawn(udp::serve(socket.try_into()?, to))
            }
            Self::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                match (listener.try_into()?, to) {
                    (listener, Destination::Host(port)) => {
                        skiff_kit::spawn(forward::to_host(listener, port))
                    }
                    (listener, Destination::Nodes(nodes, port)) => {
                        skiff_kit::spawn(forward::to_nodes(listener, port, nodes))
                    }
                }
            }
        };
        Ok(Task(task))
    }
}

struct Task(JoinHandle<()>);

impl Task {
    /// The port is free when this returns.
    async fn close(self) {
        self.0.abort();
        let _ = self.0.await;
    }
}

/// The host's ports that a cluster needs for its start.
pub struct Bound {
    ports: Vec<(Port, Listener)>,
    pub registry: Option<TcpListener>,
}

impl Bound {
    /// Writes the ports that it has chosen to `spec`. Those that the user has chosen come first.
    pub fn bind(spec: &mut Spec) -> anyhow::Result<Self> {
        let mut api = Port::chosen(spec.api_port, API_PORT, Protocol::Tcp);
        let mut registry = spec.options.registry.map(|fixed| match fixed {
            0 => Port::chosen(spec.registry_port().unwrap_or(REGISTRY_PORT), 0, Protocol::Tcp),
            _ => Port::new((Ipv4Addr::LOCALHOST, fixed).into(), 0, Protocol::Tcp),
        });
        let mut wanted =
            Vec::from_iter(spec.options.ports.iter_mut().chain(&mut registry).chain([&mut api]));
        wanted.sort_by_key(|port| (port.is_chosen, port.host.port() == 0));
        let mut bound = Self { ports: Vec::new(), registry: None };
        for port in wanted {
            match Listener::on_host(port)? {
                Listener::Tcp(listener) if port.node == 0 => bound.registry = Some(listener),
                listener => bound.ports.push((*port, listener)),
            }
        }
        spec.api_port = api.host.port();
        if let Some(port) = registry.map(|registry| registry.host.port()) {
            spec.registry_ports.retain(|old| *old != 0 && *old != port);
            spec.registry_ports.push(port);
        }
        Ok(bound)
    }
}

pub struct Ports {
    nodes: Nodes,
    published: Vec<(Port, Task)>,
    of_host: BTreeMap<HostPort, Task>,
}

impl Ports {
    pub fn serve(bound: Bound, nodes: Nodes) -> anyhow::Result<Self> {
        let mut ports =
            Self { nodes: nodes.clone(), published: Vec::new(), of_host: BTreeMap::new() };
        for (port, listener) in bound.ports {
            ports.published.push((port, listener.spawn(Destination::Nodes(nodes.clone(), port))?));
        }
        nodes.cluster.spec.options.host_ports.iter().try_for_each(|port| ports.allow(*port))?;
        file::remove(&nodes.cluster.dir.join(LOAD_BALANCERS_FILE))?;
        if nodes.cluster.spec.options.publish_load_balancers {
            skiff_kit::spawn(publish_load_balancers(nodes));
        }
        Ok(ports)
    }

    fn allow(&mut self, port: HostPort) -> anyhow::Result<()> {
        if !self.of_host.contains_key(&port) {
            let switch = &self.nodes.switch;
            let address = (switch.options.ipv4(switch.options.bridge_byte()), port.port).into();
            let listener = switch.within(|| Listener::bind(address, port.protocol));
            let listener =
                listener.with_context(|| format!("listen on {address} in the cluster"))?;
            self.of_host.insert(port, listener.spawn(Destination::Host(port.port))?);
        }
        Ok(())
    }

    /// It blocks, so it must not run on the runtime's thread.
    pub fn change(&mut self, mut change: Change) -> anyhow::Result<()> {
        let mut cluster = Cluster::at(self.nodes.cluster.dir.clone())?;
        let options = &mut cluster.spec.options;
        let mut listener = None;
        if let Change::Publish(new) = &mut change
            && options.ports.iter().all(|old| (old.host, old.protocol) != (new.host, new.protocol))
        {
            listener = Some(Listener::on_host(new)?);
        }
        change.apply(&mut options.ports, &mut options.host_ports)?;
        let mut closed = Vec::new();
        match change {
            Change::Publish(port) => {
                let task =
                    listener.map(|new| new.spawn(Destination::Nodes(self.nodes.clone(), port)));
                self.published.extend(task.transpose()?.map(|task| (port, task)));
            }
            Change::Unpublish(port) => {
                let removed = self.published.extract_if(.., |(old, _)| old.on_host() == port);
                closed.extend(removed.map(|(_, task)| task));
            }
            Change::AllowHost(port) => self.allow(port)?,
            Change::DenyHost(port) => closed.extend(self.of_host.remove(&port)),
        }
        closed
            .into_iter()
            .for_each(|task| tokio::runtime::Handle::current().block_on(task.close()));
        cluster.save()
    }
}

/// The ports to publish for a Service, with the host's ports that they prefer.
fn load_balancer_ports(service: &Service) -> Vec<ServicePort> {
    let (name, spec) = (&service.metadata, &service.spec);
    let published = |port: &skiff_proto::model::ServicePort| {
        let preferred = port.port + if port.port < 1024 { PRIVILEGED_OFFSET } else { 0 };
        let node = if port.node_port == 0 { port.port } else { port.node_port };
        Some(ServicePort {
            service: format!("{}/{}", name.namespace, name.name),
            service_port: port.port,
            port: Port::chosen(preferred, node, Protocol::named(&port.protocol)?),
        })
    };
    spec.ports.iter().filter(|_| spec.type_ == "LoadBalancer").filter_map(published).collect()
}

async fn publish_load_balancers(nodes: Nodes) {
    let api = loop {
        // A new cluster has no credentials until its first server has started.
        match context::api(&nodes.cluster) {
            Ok(api) => break api,
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(100)).await,
        }
    };
    let (changed, never) = (Arc::new(Notify::new()), CancellationToken::new());
    let notify = changed.clone();
    let project = |object: &Arc<skiff_proto::Object>| Ok(load_balancer_ports(&object.parse()?));
    let services = Cache::projected(api, &resource::SERVICES, project).without_objects();
    let services = services.on_change(move |_| notify.notify_one()).start(&never);
    // What is wanted, what it has got, and its listener.
    let mut open: Vec<(ServicePort, Port, Task)> = Vec::new();
    loop {
        changed.notified().await;
        let mut wanted =
            Vec::from_iter(services.list().iter().flat_map(|entry| entry.value.to_vec()));
        wanted.sort_by(|a, b| a.service.cmp(&b.service));
        for (.., task) in Vec::from_iter(open.extract_if(.., |(old, ..)| !wanted.contains(old))) {
            task.close().await;
        }
        wanted.retain(|new| open.iter().all(|(old, ..)| old != new));
        for new in wanted {
            let mut port = new.port;
            let listener = Listener::on_host(&mut port);
            match listener.and_then(|it| Ok(it.spawn(Destination::Nodes(nodes.clone(), port))?)) {
                Ok(task) => open.push((new, port, task)),
                Err(error) => eprintln!("cannot publish the Service {}: {error:#}", new.service),
            }
        }
        let list =
            open.iter().map(|(wanted, port, _)| ServicePort { port: *port, ..wanted.clone() });
        let json = serde_json::to_vec(&Vec::from_iter(list)).unwrap_or_default();
        let path = nodes.cluster.dir.join(LOAD_BALANCERS_FILE);
        if let Err(error) = file::replace(&path, &json, 0o600, Survives::Restart) {
            eprintln!("cannot write {}: {error}", path.display());
        }
    }
}
