//! What a trace reads from the snapshot, as typed objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_client::Api;
use skiff_kit::cidr::Cidr;
use skiff_proto::endpoints::Location;
use skiff_proto::model::{
    ConfigMap, Event, Node, NodeTraceSpec, NodeTraceStatus, Pod, SERVICE_NAME_LABEL, Service,
    ServicePort, TraceOutcome,
};
use skiff_proto::node::conditions::PROXY_UNAVAILABLE;
use skiff_proto::{Model, Resource, resource};
use tokio::time::timeout;

use super::container::receiver;
use super::endpoints::{Endpoint, NotReady, selected};
use super::packet::{Leg, Origin, SOMEBODY, SOMEBODY_IPV6, alike};
use super::path;
use super::target::{From, Named};
use crate::checks::{ANNOUNCERS, endpoints};
use crate::errors::explain;
use crate::fields::{items, text};
use crate::local::LocalCluster;
use crate::snapshot::{Filter, Snapshot};

/// A node that is away keeps nobody waiting for longer.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// Endpoints that are followed to their pods; the proxies choose among all.
pub const FOLLOWED: usize = 8;

pub struct World {
    pub snapshot: Snapshot,
    pub namespace: String,
    pub nodes: Vec<Node>,
    pub local: Option<Arc<LocalCluster>>,
}

/// What is seen from within pods, by their uid and the port that was asked for.
type Inside = BTreeMap<(String, u16), NodeTraceStatus>;

/// A Service with all that is behind one of its ports.
pub struct Backend {
    pub service: Service,
    pub port: ServicePort,
    pub taking: Vec<Endpoint>,
    slices: Vec<Value>,
    pub pods: Vec<Pod>,
    pub events: Vec<Event>,
}

impl Backend {
    /// With the endpoints that clients of a node are led to.
    pub fn near(mut self, world: &World, node: &str) -> Backend {
        self.taking = self.taking_near(world, node);
        self
    }

    pub fn taking_near(&self, world: &World, node: &str) -> Vec<Endpoint> {
        let node = world.nodes.iter().find(|known| known.metadata.name == node);
        let location = node.map(Location::of).unwrap_or_default();
        self.endpoints(&location)
    }

    fn endpoints(&self, location: &Location) -> Vec<Endpoint> {
        let slices = Vec::from_iter(&self.slices);
        endpoints::of(&json!(self.service), &json!(self.port), &slices, location)
    }

    pub fn selected(&self) -> Vec<(&Pod, Option<NotReady>)> {
        selected(&self.service, &self.pods, &self.events, &self.endpoints(&Location::default()))
    }
}

pub fn is_ready(node: &Node) -> bool {
    node.is_ready()
}

pub fn is_tcp(port: &ServicePort) -> bool {
    matches!(&*port.protocol, "" | "TCP")
}

/// Whether it runs with this address in a network of its own.
pub fn has_address(pod: &Pod, address: &str) -> bool {
    let has_ended = pod.status.has_ended();
    !has_ended && !pod.spec.host_network && pod.status.pod_ips.iter().any(|own| own.ip == address)
}

fn is_in(range: &str, address: &str) -> bool {
    matches!((range.parse::<Cidr>(), address.parse()), (Ok(range), Ok(address)) if range.contains(address))
}

pub fn silent(node: &str) -> String {
    format!("node {node} is not responding")
}

pub fn no_ready_node() -> anyhow::Error {
    anyhow::anyhow!("no node is ready: see `{}`", skiff_command::client("", "get nodes"))
}

impl World {
    pub async fn look(
        api: &Arc<dyn Api>,
        namespace: &str,
        local: Option<Arc<LocalCluster>>,
    ) -> anyhow::Result<Self> {
        let (snapshot, namespace) = (Snapshot::new(api, local.as_ref()), namespace.to_owned());
        let mut world = Self { snapshot, namespace, nodes: Vec::new(), local };
        world.nodes = world.all(resource::NODES, "").await?;
        Ok(world)
    }

    pub async fn one<T: Model>(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<T> {
        Ok(T::from_value(&self.snapshot.get(&resource, namespace, name).await.map_err(explain)?)?)
    }

    pub async fn is_missing(&self, resource: Resource, namespace: &str, name: &str) -> bool {
        let found = self.snapshot.get(&resource, namespace, name).await;
        found.is_err_and(|status| status.is_not_found())
    }

    /// One that cannot be read is left out.
    pub async fn all<T: Model>(
        &self,
        resource: Resource,
        namespace: &str,
    ) -> anyhow::Result<Vec<T>> {
        self.snapshot.list(&resource, namespace, Filter::All).await.map_err(explain)
    }

    pub fn place<'a>(&'a self, named: &'a Named) -> (&'a str, &'a str) {
        (named.namespace.as_deref().unwrap_or(&self.namespace), &named.name)
    }

    pub fn node_at(&self, address: &str) -> Option<&str> {
        let has = |node: &&Node| node.status.addresses.iter().any(|at| at.address == address);
        self.nodes.iter().find(has).map(|node| node.metadata.name.as_str())
    }

    /// The node whose range for pods has an address.
    fn node_around(&self, address: &str) -> Option<&str> {
        let has = |node: &&Node| node.spec.pod_cidrs.iter().any(|range| is_in(range, address));
        self.nodes.iter().find(has).map(|node| node.metadata.name.as_str())
    }

    /// Whom an address of the cluster's ranges is for.
    pub async fn range_of(&self, address: &str) -> Option<&'static str> {
        if self.node_around(address).is_some() {
            return Some("pod");
        }
        let has = |object: &Value| {
            let mut ranges = items(&object["spec"]["cidrs"]).iter();
            ranges.any(|range| is_in(text(range, &[]), address)).then_some("Service")
        };
        // Another Kubernetes may not tell them.
        self.snapshot.map(&resource::SERVICE_CIDRS, "", Filter::All, has).await.ok()?.pop()
    }

    /// The node that answers on its link for an address of the load balancers' pool.
    pub async fn announcer(&self, address: &str) -> Option<String> {
        let (namespace, name) = ANNOUNCERS;
        let known = self.one::<ConfigMap>(resource::CONFIG_MAPS, namespace, name).await.ok()?;
        let has = |(_, own): &(String, String)| own.split_whitespace().any(|one| one == address);
        known.data.into_iter().find(has).map(|(node, _)| node)
    }

    /// What a node's service proxy reports. It also announces the node's addresses of the pool.
    pub fn proxy_problem(&self, node: &str) -> Option<&str> {
        let node = self.nodes.iter().find(|known| known.metadata.name == node)?;
        let mut conditions = node.status.conditions.iter();
        let failing = conditions.find(|one| one.type_ == PROXY_UNAVAILABLE && one.status == "True");
        failing.map(|condition| &*condition.message)
    }

    pub fn address_of(&self, node: &str) -> Option<&str> {
        self.addresses_of(node).next()
    }

    /// Of one family or of both, the preferred one first.
    pub fn addresses_of(&self, node: &str) -> impl Iterator<Item = &str> {
        let node = self.nodes.iter().find(|known| known.metadata.name == node);
        let all = node.into_iter().flat_map(|node| &node.status.addresses);
        all.filter(|at| at.type_ == "InternalIP").map(|at| at.address.as_str())
    }

    /// That of the same family; empty: it has none.
    pub fn address_towards(&self, node: &str, other: &str) -> &str {
        self.addresses_of(node).find(|own| alike(own, other)).unwrap_or_default()
    }

    /// The first one that is ready.
    pub fn some_node(&self) -> anyhow::Result<String> {
        let node = self.nodes.iter().find(|node| is_ready(node));
        let node = node.ok_or_else(no_ready_node)?;
        Ok(node.metadata.name.clone())
    }

    pub async fn origin(&self, from: &From) -> anyhow::Result<Origin> {
        Ok(match from {
            From::Pod(named) => {
                let (namespace, name) = self.place(named);
                let pod: Pod = self.one(resource::PODS, namespace, name).await?;
                let running = !pod.spec.node_name.is_empty() && !pod.status.pod_ip.is_empty();
                anyhow::ensure!(running, "cannot trace from pod {name}: it is not running yet");
                let source = if pod.spec.host_network { "" } else { &pod.status.pod_ip };
                let other = pod.status.pod_ips.get(1).filter(|_| !pod.spec.host_network);
                Origin {
                    told: format!("Pod {name}"),
                    node: pod.spec.node_name.clone(),
                    source: source.to_owned(),
                    other: other.map(|second| second.ip.clone()).unwrap_or_default(),
                    pod: pod.metadata.uid.clone(),
                    pod_name: name.to_owned(),
                    ..Origin::default()
                }
            }
            From::Node(name) => {
                anyhow::ensure!(self.address_of(name).is_some(), "node {name} not found");
                let told = format!("Node {name}");
                Origin { told, node: name.clone(), ..Origin::default() }
            }
            From::Address(address) => {
                let told = format!("Client {address}");
                Origin { told, source: address.to_string(), ..Origin::default() }
            }
            From::Outside => Origin {
                told: "An external client".to_owned(),
                source: SOMEBODY.to_owned(),
                other: SOMEBODY_IPV6.to_owned(),
                ..Origin::default()
            },
        })
    }

    pub async fn ask(&self, node: &str, spec: NodeTraceSpec) -> Result<NodeTraceStatus, String> {
        let answer = timeout(PATIENCE, self.answer(node, spec)).await;
        answer.map_err(|_| silent(node))?
    }

    /// What the sender's own node does with its packet to an address.
    pub async fn first_step(
        &self,
        origin: &Origin,
        (address, port): (&str, u16),
        protocol: &str,
    ) -> Result<TraceOutcome, String> {
        let spec = NodeTraceSpec {
            source: origin.source.clone(),
            destination: address.to_owned(),
            port,
            protocol: protocol.to_owned(),
            ..NodeTraceSpec::default()
        };
        let status = self.ask(&origin.node, spec).await?;
        status.outcomes.into_iter().next().ok_or_else(|| status.unknown.join("; "))
    }

    /// However long it takes.
    pub async fn answer(&self, node: &str, spec: NodeTraceSpec) -> Result<NodeTraceStatus, String> {
        self.snapshot.ask_node(node, &spec).await.map_err(|status| match status.code {
            500.. => format!("{} ({status})", silent(node)),
            _ => format!("node {node}: {status}"),
        })
    }

    /// The port is given by number or name; none: the only one.
    pub async fn backend(
        &self,
        namespace: &str,
        name: &str,
        port: &str,
    ) -> anyhow::Result<Backend> {
        let own = |slice: &Value| {
            (slice["metadata"]["labels"][SERVICE_NAME_LABEL] == name).then(|| slice.clone())
        };
        let slices = async {
            self.snapshot.map(&resource::ENDPOINT_SLICES, namespace, Filter::All, own).await
        };
        let (service, slices, pods) = tokio::try_join!(
            self.one::<Service>(resource::SERVICES, namespace, name),
            async { slices.await.map_err(explain) },
            self.all::<Pod>(resource::PODS, namespace),
        )?;
        let ports = &service.spec.ports;
        let is_meant = |known: &&ServicePort| {
            known.port.to_string() == port || (!port.is_empty() && known.name == port)
        };
        let found = match (port, ports.as_slice()) {
            ("", [only]) => Some(only),
            // One number may be there for UDP and for TCP.
            _ => ports.iter().filter(is_meant).min_by_key(|port| !is_tcp(port)),
        };
        // Another name needs no ports: they are those of whoever has it.
        let is_name = service.spec.type_ == "ExternalName";
        let Some(port) = found.cloned().or_else(|| is_name.then(Default::default)) else {
            let known: Vec<String> = ports.iter().map(|port| port.port.to_string()).collect();
            let known = known.join(", ");
            anyhow::bail!("Service {name} has the ports {known}: specify one as svc/{name}:PORT");
        };
        let mut backend =
            Backend { service, port, taking: Vec::new(), slices, pods, events: Vec::new() };
        backend.taking = backend.endpoints(&Location::default());
        if backend.selected().iter().any(|(_, reason)| reason.is_some()) {
            let filter = Filter::Field("reason", "Unhealthy".into());
            // Without them the reason is told in fewer words.
            let events = self.snapshot.list(&resource::EVENTS, namespace, filter).await;
            backend.events = events.unwrap_or_default();
        }
        Ok(backend)
    }

    /// Asks the first node what it does to a packet, and meanwhile looks into its own pods that it may lead to.
    pub async fn begin(
        &self,
        node: &str,
        spec: NodeTraceSpec,
        endpoints: &[Endpoint],
        pods: &[Pod],
    ) -> Result<(NodeTraceStatus, Inside), String> {
        let protocol = spec.protocol.clone();
        let inside = endpoints.iter().take(FOLLOWED).filter_map(|endpoint| {
            let is_here =
                |pod: &&Pod| pod.metadata.name == endpoint.pod && pod.spec.node_name == node;
            let pod = pods.iter().find(is_here)?.metadata.uid.clone();
            let (port, protocol) = (endpoint.port, protocol.clone());
            let spec = NodeTraceSpec { port, protocol, pod, ..NodeTraceSpec::default() };
            let key = (spec.pod.clone(), spec.port);
            Some(async move { Some((key, self.ask(node, spec).await.ok()?)) })
        });
        let (status, inside) = tokio::join!(self.ask(node, spec), join_all(inside));
        Ok((status?, inside.into_iter().flatten().collect()))
    }

    /// Follows what the first node sends on to the pods.
    pub async fn follow(
        &self,
        origin: &Origin,
        outcomes: Vec<(Endpoint, TraceOutcome)>,
        protocol: &str,
        pods: &[Pod],
        inside: &Inside,
    ) -> Vec<Leg> {
        let outcomes: Vec<_> = outcomes.into_iter().take(FOLLOWED).collect();
        let named = |endpoint: &Endpoint| pods.iter().find(|pod| pod.metadata.name == endpoint.pod);
        // An endpoint that was written by hand may be a pod of any namespace, or none.
        let is_stray = |endpoint: &Endpoint| {
            named(endpoint).is_none() && self.node_around(&endpoint.address).is_some()
        };
        let all = match outcomes.iter().any(|(endpoint, _)| is_stray(endpoint)) {
            true => self.all::<Pod>(resource::PODS, "").await,
            false => Ok(Vec::new()),
        };
        let all = all.map_err(|why| format!("cannot list pods in all namespaces: {why}"));
        let remote = |endpoint: &Endpoint| {
            self.node_around(&endpoint.address).filter(|node| *node != origin.node)
        };
        let remotes = BTreeSet::from_iter(outcomes.iter().filter_map(|(to, _)| remote(to)));
        let legs = outcomes.into_iter().map(|(endpoint, outcome)| {
            let mut pod = named(&endpoint);
            let mut leg = Leg { endpoint, node: origin.node.clone(), outcome, ..Leg::default() };
            if is_stray(&leg.endpoint) {
                pod = all.iter().flatten().find(|pod| has_address(pod, &leg.endpoint.address));
                leg.is_vacant = pod.is_none();
                leg.silent = all.as_ref().err().cloned();
                leg.endpoint.pod = pod.map(|pod| pod.metadata.name.clone()).unwrap_or_default();
            }
            self.arrive(origin, leg, pod, protocol, inside)
        });
        let (mut legs, paths) =
            tokio::join!(join_all(legs), path::check(self, &origin.node, &remotes));
        for leg in &mut legs {
            leg.path = remote(&leg.endpoint).and_then(|node| paths.get(node).cloned());
        }
        legs
    }

    /// Asks the node at the end of a leg.
    async fn arrive(
        &self,
        origin: &Origin,
        mut leg: Leg,
        pod: Option<&Pod>,
        protocol: &str,
        inside: &Inside,
    ) -> Leg {
        if origin.relayed {
            // The relay connects from the node itself.
            leg.outcome.forwarding_off.clear();
        }
        let (address, port) = (leg.endpoint.address.clone(), leg.endpoint.port);
        // What is no pod's may be a node's own.
        let node = pod.map(|pod| &*pod.spec.node_name);
        if let Some(node) = node.or_else(|| self.node_at(&address).or(self.node_around(&address))) {
            node.clone_into(&mut leg.endpoint.node);
        }
        let node = leg.endpoint.node.clone();
        if node.is_empty() || leg.silent.is_some() || (pod.is_none() && node == origin.node) {
            return leg;
        }
        leg.container = pod.map(|pod| receiver(pod, port, protocol));
        let pod = pod.map_or(String::new(), |pod| pod.metadata.uid.clone());
        if let Some(known) = inside.get(&(pod.clone(), port)) {
            return Leg { there: Some(known.clone()), ..leg };
        }
        let protocol = protocol.to_owned();
        let mut spec = NodeTraceSpec { port, protocol, pod, ..NodeTraceSpec::default() };
        if node != origin.node {
            let routed = leg.outcome.route.as_ref().map(|route| &*route.source);
            let routed = routed.filter(|own| !own.is_empty());
            let seen = routed.unwrap_or_else(|| self.address_towards(&origin.node, &address));
            let hidden = leg.outcome.masqueraded || origin.relayed || origin.source.is_empty();
            spec.source = if hidden { seen } else { &origin.source }.to_owned();
            spec.destination = address;
            spec.from_ingress = origin.is_ingress;
        }
        match self.ask(&node, spec).await {
            Ok(there) => Leg { there: Some(there), ..leg },
            Err(why) => Leg { silent: Some(why), ..leg },
        }
    }
}
