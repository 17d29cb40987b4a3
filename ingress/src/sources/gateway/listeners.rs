//! Reads a Gateway: which of its listeners are valid, and on which sockets they are served. Pure.

pub mod sets;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use skiff_proto::int_or_string::IntOrString;
use skiff_proto::model::Service;
use skiff_proto::model::gateway::{self as api, GROUP, RouteKind, TARGET_PORTS, service_name};
use skiff_proto::{ObjectKey, ObjectMeta};

use super::access::misplaced;
use super::references::{References, Referrer};
use super::status::{Condition, Content, ListenerStatus, Observed, Problem, Status, problem};
use super::{Cluster, NodePorts, RouteId};
use crate::claims::Claims;
use crate::model::auth::client::{ClientAuth, Mode};
use crate::model::matcher::{Matcher, Path, gateway_keys, key};
use crate::model::route::Route;
use crate::model::route::listener::{Listener, ListenerProtocol, Socket, Transport};
use crate::tls::Key;
use crate::tls::listener::ListenerCertificates;

#[derive(Debug)]
pub struct GatewayState {
    observed: Observed,
    rejected: Option<Problem>,
    /// Why it has no address.
    unassigned: Option<Problem>,
    addresses: Vec<String>,
    /// The certificate that it presents to backends, or why it cannot.
    pub client_key: Result<Option<Key>, Problem>,
    allows_listener_sets: bool,
    is_served: bool,
    /// Its Service, if that is of type LoadBalancer.
    balancer: Option<Service>,
    /// Its own listeners, followed by those of its ListenerSets.
    pub listeners: Vec<ListenerState>,
    pub own_listeners: usize,
    /// The ListenerSets that name it, whether or not it allows them.
    pub sets: HashMap<ObjectKey, sets::SetState>,
    pub selects_sets: bool,
}

#[derive(Debug)]
pub struct ListenerState {
    pub spec: api::Listener,
    pub kinds: Vec<RouteKind>,
    /// `None` for an unsupported protocol.
    pub model: Option<Listener>,
    /// `None` unless it is served.
    pub socket: Option<Socket>,
    pub shares_ingress_port: bool,
    rejected: Option<Problem>,
    conflict: Option<Problem>,
    overlap: Option<Problem>,
    unresolved: Option<Problem>,
    pub claims: Claims<(Path, Arc<Route>), Arc<RouteId>>,
    pub attached_routes: usize,
}

/// Reads Gateways, from the oldest to the newest.
pub struct GatewayReader<'r> {
    pub cluster: &'r dyn Cluster,
    pub references: &'r mut References,
    pub node: &'r NodePorts,
    /// The listeners of older Gateways, with their protocols and hostnames.
    pub taken: HashMap<Socket, Vec<(ObjectKey, ListenerProtocol, Arc<str>)>>,
}

pub fn key_of(metadata: &ObjectMeta) -> ObjectKey {
    ObjectKey::new(&*metadata.namespace, &*metadata.name)
}

pub fn service_of(gateway: &ObjectKey) -> ObjectKey {
    ObjectKey::new(&*gateway.namespace, service_name(&gateway.name))
}

impl GatewayReader<'_> {
    pub fn read(&mut self, gateway: &api::Gateway, class: &api::GatewayClass) -> GatewayState {
        let (key, spec) = (key_of(&gateway.metadata), &gateway.spec);
        let is_own = |service: &Service| {
            service.metadata.owner_references.iter().any(|owner| owner.uid == gateway.metadata.uid)
        };
        let service = self.cluster.service(&service_of(&key)).filter(is_own);
        let balancer = service.as_ref().filter(|service| service.spec.type_ == "LoadBalancer");
        let rejected =
            rejection(gateway, class).or_else(|| misplaced(&gateway.metadata.annotations));
        let (addresses, unassigned) = self.addresses(gateway, service.as_ref());
        let is_served = rejected.is_none() && (balancer.is_some() || unassigned.is_none());
        let from = Referrer { kind: "Gateway", namespace: &key.namespace };
        let mut listeners: Vec<_> =
            spec.listeners.iter().map(|listener| self.listener(gateway, from, listener)).collect();
        find_conflicts(&mut listeners);
        for listener in listeners.iter_mut().filter(|l| is_served && l.conflict.is_none()) {
            self.place(&key, listener, balancer);
        }
        let client_key = spec.tls.backend.client_certificate_ref.as_ref().map(|to| {
            let reason = "InvalidClientCertificateRef";
            Ok(self.references.certificate(self.cluster, from, to, reason)?.key)
        });
        GatewayState {
            observed: Observed::of(&gateway.metadata),
            rejected,
            unassigned,
            addresses,
            client_key: client_key.transpose(),
            allows_listener_sets: gateway.allows_listener_sets(),
            is_served,
            balancer: balancer.cloned(),
            own_listeners: listeners.len(),
            sets: HashMap::new(),
            selects_sets: spec.allowed_listeners.namespaces.from == "Selector",
            listeners,
        }
    }

    fn addresses(
        &self,
        gateway: &api::Gateway,
        service: Option<&Service>,
    ) -> (Vec<String>, Option<Problem>) {
        let name = service_name(&gateway.metadata.name);
        let is_static = gateway.spec.addresses.iter().any(|address| !address.value.is_empty());
        let (reason, message) = match service {
            None => ("Pending", format!("Waiting for its Service {name}")),
            Some(service) if service.spec.type_ == "LoadBalancer" => {
                let assigned = service.status.load_balancer.ingress.iter().map(|at| at.ip.clone());
                let assigned: Vec<_> = assigned.filter(|ip| !ip.is_empty()).collect();
                if !assigned.is_empty() {
                    let unused = unused_address(gateway, &assigned);
                    return (assigned, unused);
                }
                let reason = if is_static { "AddressNotUsable" } else { "AddressNotAssigned" };
                (reason, format!("Its Service {name} has no address; see the Service's Events"))
            }
            Some(_) if is_static => {
                ("AddressNotUsable", "spec.addresses requires --load-balancer-pool".to_owned())
            }
            Some(_) => {
                return (self.node.addresses.iter().map(ToString::to_string).collect(), None);
            }
        };
        (Vec::new(), Some(problem(reason, message)))
    }

    /// `owner` is the Gateway or one of its ListenerSets.
    fn listener(
        &mut self,
        gateway: &api::Gateway,
        owner: Referrer<'_>,
        spec: &api::Listener,
    ) -> ListenerState {
        let mut state = ListenerState {
            spec: spec.clone(),
            kinds: Vec::new(),
            model: None,
            socket: None,
            shares_ingress_port: false,
            rejected: None,
            conflict: None,
            overlap: None,
            unresolved: None,
            claims: Claims::default(),
            attached_routes: 0,
        };
        let Some((protocol, kinds)) = protocol_of(spec) else {
            let message =
                format!("Protocol {} is not supported with these TLS settings", spec.protocol);
            state.rejected = Some(problem("UnsupportedProtocol", message));
            return state;
        };
        let mut model = Listener {
            gateway: key_of(&gateway.metadata),
            name: spec.name.clone(),
            hostname: key(&spec.hostname).into(),
            protocol,
            certificates: None,
            client_auth: None,
            routes: Matcher::default(),
        };
        if matches!(protocol, ListenerProtocol::Https | ListenerProtocol::TlsTerminate) {
            self.read_tls(gateway, owner, &mut state, &mut model);
        }
        let allowed = &spec.allowed_routes.kinds;
        let is = |allowed: &api::Reference, kind: &RouteKind| {
            allowed.group.as_deref().unwrap_or(GROUP) == GROUP
                && allowed.kind.as_deref() == Some(kind.name())
        };
        state.kinds = kinds.to_vec();
        state.kinds.retain(|kind| allowed.is_empty() || allowed.iter().any(|to| is(to, kind)));
        if let Some(other) = allowed.iter().find(|to| !kinds.iter().any(|kind| is(to, kind))) {
            let kind = other.kind.as_deref().unwrap_or_default();
            let message = format!("A listener for {} cannot serve the kind {kind}", spec.protocol);
            state.unresolved.get_or_insert(problem("InvalidRouteKinds", message));
        }
        state.model = Some(model);
        state
    }

    /// Leaves the listener without certificates, and so without traffic, if its settings cannot be honored.
    fn read_tls(
        &mut self,
        gateway: &api::Gateway,
        owner: Referrer<'_>,
        state: &mut ListenerState,
        model: &mut Listener,
    ) {
        let from = Referrer { kind: "Gateway", namespace: &gateway.metadata.namespace };
        let (tls, mut certificates) = (state.spec.tls.clone().unwrap_or_default(), Vec::new());
        for to in &tls.certificate_refs {
            match self.references.certificate(self.cluster, owner, to, "InvalidCertificateRef") {
                Ok(certificate) => certificates.push(certificate),
                Err(problem) => _ = state.unresolved.get_or_insert(problem),
            }
        }
        if tls.certificate_refs.is_empty() {
            state.unresolved =
                Some(problem("InvalidCertificateRef", "tls.certificateRefs is empty"));
        }
        if let Some(option) = tls.options.keys().find(|name| is_own_option(name)) {
            let message = format!("The TLS option {option} is not supported");
            state.rejected = Some(problem("UnsupportedValue", message));
        }
        let frontend = &gateway.spec.tls.frontend;
        let of_port = frontend.per_port.iter().find(|of| of.port == state.spec.port);
        let validation = of_port.map_or(&frontend.default, |of| &of.tls).validation.as_ref();
        if let Some(validation) = validation.filter(|_| model.protocol == ListenerProtocol::Https) {
            let references = &validation.ca_certificate_refs;
            let (cas, unresolved) =
                self.references.cas(self.cluster, from, references, "InvalidCACertificateKind");
            state.unresolved = state.unresolved.take().or(unresolved);
            let is_insecure = validation.mode == "AllowInsecureFallback";
            let mode = if is_insecure { Mode::Unenforced } else { Mode::RequiredInHandshake };
            model.client_auth = ClientAuth::new(&cas, &[], mode).ok().map(Arc::new);
            if model.client_auth.is_none() {
                let message = "None of the CAs for client certificates can be used";
                state.rejected = Some(problem("NoValidCACertificate", message));
            }
        }
        if state.rejected.is_none() && !certificates.is_empty() {
            model.certificates = Some(Arc::new(ListenerCertificates(certificates)));
        }
    }

    /// Gives the listener its socket, unless that is unavailable or an older Gateway has it.
    fn place(
        &mut self,
        gateway: &ObjectKey,
        state: &mut ListenerState,
        balancer: Option<&Service>,
    ) {
        let Some(model) = &state.model else { return };
        let (protocol, transport) = (model.protocol, model.protocol.transport());
        let port = match balancer {
            Some(service) => target_port(service, state.spec.port, transport),
            None => match self.node_port(state.spec.port, protocol) {
                Ok(port) => Some(port),
                Err(message) => return state.rejected = Some(problem("PortUnavailable", message)),
            },
        };
        let Some(socket) = port.map(|port| Socket { port, transport }) else { return };
        let taken = self.taken.entry(socket).or_default();
        for (other, other_protocol, hostname) in taken.iter().filter(|of| of.0 != *gateway) {
            let (reason, what) = match protocol.is_compatible(*other_protocol) {
                true if *hostname == model.hostname => ("HostnameConflict", "port and hostname"),
                true if balancer.is_none() => continue,
                _ => ("ProtocolConflict", "port"),
            };
            let message = format!(
                "The Gateway {other} already uses this {what} on the nodes' addresses; change the \
                 listener, or give each Gateway an address with --load-balancer-pool"
            );
            return state.conflict = Some(problem(reason, message));
        }
        taken.push((gateway.clone(), protocol, model.hostname.clone()));
        let is_own = [self.node.http, self.node.https].contains(&Some(socket.port));
        state.shares_ingress_port = is_own && transport == Transport::Tcp;
        state.socket = Some(socket);
    }

    /// The port for a listener on the node's own addresses.
    fn node_port(&self, port: u16, protocol: ListenerProtocol) -> Result<u16, String> {
        let NodePorts { http, https, reserved, .. } = self.node;
        let is_tcp = protocol.transport() == Transport::Tcp;
        let port = match port {
            80 if is_tcp => http.unwrap_or(port),
            443 if is_tcp => https.unwrap_or(port),
            _ => port,
        };
        match is_tcp.then_some(port) {
            own @ Some(_) if own == *http && protocol != ListenerProtocol::Http => {
                Err(format!("Port {port} of the nodes serves HTTP for Ingresses"))
            }
            own @ Some(_) if own == *https && !protocol.is_tls() => {
                Err(format!("Port {port} of the nodes serves TLS for Ingresses"))
            }
            own @ Some(_) if own == *http || own == *https => Ok(port),
            _ if reserved.contains(&port) || TARGET_PORTS.contains(&port) => {
                Err(format!("Port {port} of the nodes is reserved for skiff"))
            }
            _ => Ok(port),
        }
    }
}

/// An option with a domain prefix is for that domain's implementation.
pub fn is_own_option(name: &str) -> bool {
    !name.contains('/') || name.starts_with("skiff.dev/")
}

/// Reports an address in `spec.addresses` that the Gateway did not get.
fn unused_address(gateway: &api::Gateway, assigned: &[String]) -> Option<Problem> {
    let parse = |text: &str| text.parse::<IpAddr>().ok();
    let mut requested = gateway.spec.addresses.iter().map(|address| &*address.value);
    let unused = requested
        .find(|value| !value.is_empty() && assigned.iter().all(|ip| parse(ip) != parse(value)))?;
    let message =
        format!("The address {unused} is not used; see the Events of the Gateway and its Service");
    Some(problem("AddressNotUsable", message))
}

fn rejection(gateway: &api::Gateway, class: &api::GatewayClass) -> Option<Problem> {
    let spec = &gateway.spec;
    if class.spec.parameters_ref.is_some() || spec.infrastructure.parameters_ref.is_some() {
        let message = "skiff has no parameters; remove parametersRef from the Gateway or its class";
        return Some(problem("InvalidParameters", message));
    }
    let other =
        spec.addresses.iter().find(|address| !["", "IPAddress"].contains(&&*address.type_))?;
    Some(problem(
        "UnsupportedAddress",
        format!("The address type {} is not supported", other.type_),
    ))
}

fn protocol_of(spec: &api::Listener) -> Option<(ListenerProtocol, &'static [RouteKind])> {
    let is_passthrough = spec.tls.as_ref().is_some_and(|tls| tls.mode == "Passthrough");
    Some(match (&*spec.protocol, is_passthrough) {
        ("HTTP", _) => (ListenerProtocol::Http, &[RouteKind::Http, RouteKind::Grpc]),
        ("HTTPS", false) => (ListenerProtocol::Https, &[RouteKind::Http, RouteKind::Grpc]),
        ("TLS", true) => (ListenerProtocol::TlsPassthrough, &[RouteKind::Tls]),
        ("TLS", false) => (ListenerProtocol::TlsTerminate, &[RouteKind::Tls]),
        ("TCP", _) => (ListenerProtocol::Tcp, &[RouteKind::Tcp]),
        ("UDP", _) => (ListenerProtocol::Udp, &[RouteKind::Udp]),
        _ => return None,
    })
}

/// The node port to which the Gateway's Service forwards a listener's port.
fn target_port(service: &Service, port: u16, transport: Transport) -> Option<u16> {
    let of = service.spec.ports.iter().find(|of| of.port == port && transport.is(&of.protocol))?;
    let Some(IntOrString::Int(target)) = &of.target_port else { return None };
    u16::try_from(*target).ok().filter(|target| TARGET_PORTS.contains(target))
}

/// Marks all listeners of one Gateway that cannot be told apart. None of them is served.
/// Listeners that have already lost a conflict do not count.
fn find_conflicts(listeners: &mut [ListenerState]) {
    let left: Vec<_> =
        (0..listeners.len()).filter(|at| listeners[*at].conflict.is_none()).collect();
    for &index in &left {
        let found = left.iter().filter(|at| **at != index).find_map(|at| {
            let other = &listeners[*at];
            let (reason, what) = conflict(&listeners[index], other)?;
            Some(problem(reason, format!("The listener {} has the same {what}", other.spec.name)))
        });
        listeners[index].conflict = found;
    }
}

/// The reason of a conflict between two listeners, and what they have in common.
fn conflict(own: &ListenerState, other: &ListenerState) -> Option<(&'static str, &'static str)> {
    let (own, other) = (own.model.as_ref()?, on_same_port(own, other)?);
    match own.protocol.is_compatible(other.protocol) {
        false => Some(("ProtocolConflict", "port with an incompatible protocol")),
        true => {
            (own.hostname == other.hostname).then_some(("HostnameConflict", "port and hostname"))
        }
    }
}

fn others(listeners: &[ListenerState], index: usize) -> impl Iterator<Item = &ListenerState> {
    listeners[..index].iter().chain(&listeners[index + 1..])
}

/// The other listener, if it has the same port and transport.
fn on_same_port<'l>(own: &ListenerState, other: &'l ListenerState) -> Option<&'l Listener> {
    let place = |of: &ListenerState| Some((of.spec.port, of.model.as_ref()?.protocol.transport()));
    other.model.as_ref().filter(|_| place(own) == place(other))
}

/// True if some host matches both keys (see `matcher::key`).
pub fn hostnames_intersect(one: &str, other: &str) -> bool {
    let covers = |wide: &str, narrow: &str| match narrow.starts_with('.') {
        true => wide.is_empty() || wide.starts_with('.') && narrow.ends_with(wide),
        false => gateway_keys(narrow).any(|key| key == wide),
    };
    covers(one, other) || covers(other, one)
}

impl GatewayState {
    /// Marks the TLS listeners that share a host with another. Call it after all sets are added.
    pub fn find_overlaps(&mut self) {
        for index in 0..self.listeners.len() {
            let state = &self.listeners[index];
            let own = state
                .model
                .as_ref()
                .filter(|own| own.protocol.is_tls() && state.conflict.is_none());
            let Some(own) = own else { continue };
            let other = others(&self.listeners, index).find(|other| {
                other.conflict.is_none()
                    && on_same_port(state, other)
                        .is_some_and(|of| hostnames_intersect(&own.hostname, &of.hostname))
            });
            self.listeners[index].overlap = other.map(|other| {
                let message =
                    format!("Its hostname overlaps that of the listener {}", other.spec.name);
                problem("OverlappingHostnames", message)
            });
        }
    }

    /// `failures` are the sockets that this node cannot open, and `sets` the result of `set_statuses`.
    pub fn status(
        &self,
        failures: &BTreeMap<Socket, String>,
        sets: &[(ObjectKey, Status)],
    ) -> Status {
        let sets_with = |type_: &str| {
            let conditions = sets.iter().flat_map(|(_, set)| match &set.content {
                Content::ListenerSet { conditions, .. } => &conditions[..],
                _ => &[],
            });
            conditions.filter(|condition| condition.type_ == type_ && condition.status).count()
        };
        let listeners: Vec<_> =
            (0..self.own_listeners).map(|index| self.listener_status(index, failures)).collect();
        let without = |type_: &str| {
            let lacks =
                |of: &&ListenerStatus| of.conditions.iter().any(|c| c.type_ == type_ && !c.status);
            listeners.iter().filter(lacks).map(|of| &*of.name).collect::<Vec<_>>()
        };
        let (invalid, unresolved) = (without("Accepted"), without("ResolvedRefs"));
        let mut accepted = Condition::unless("Accepted", self.rejected.as_ref());
        if accepted.status && !invalid.is_empty() {
            let message = format!("These listeners are not accepted: {}", invalid.join(", "));
            let is_accepted = invalid.len() < listeners.len() || sets_with("Accepted") > 0;
            accepted =
                Condition::new("Accepted", is_accepted, problem("ListenersNotValid", message));
        }
        let is_idle =
            without("Programmed").len() == listeners.len() && sets_with("Programmed") == 0;
        let unprogrammed = match &self.unassigned {
            Some(problem) if accepted.status => Some(problem.clone()),
            _ => is_idle.then(|| problem("Invalid", "None of the listeners is served")),
        };
        let unresolved = self.client_key.clone().err().or_else(|| {
            let message =
                format!("These listeners have invalid references: {}", unresolved.join(", "));
            (!unresolved.is_empty()).then(|| problem("ListenersNotResolved", message))
        });
        let mut conditions = vec![
            accepted,
            Condition::unless("Programmed", unprogrammed.as_ref()),
            Condition::unless("ResolvedRefs", unresolved.as_ref()),
        ];
        let mut auths =
            self.listeners.iter().filter_map(|of| of.model.as_ref()?.client_auth.as_ref());
        if auths.any(|auth| auth.mode == Mode::Unenforced) {
            let why =
                problem("ConfigurationChanged", "Clients without a valid certificate are accepted");
            conditions.push(Condition::new("InsecureFrontendValidationMode", true, why));
        }
        let attached_sets = self.allows_listener_sets.then(|| sets_with("Accepted"));
        let content = Content::Gateway {
            addresses: self.addresses.clone(),
            conditions,
            listeners,
            attached_sets,
        };
        Status { observed: self.observed.clone(), content }
    }

    fn listener_status(&self, index: usize, failures: &BTreeMap<Socket, String>) -> ListenerStatus {
        let state = &self.listeners[index];
        let failure = state.socket.and_then(|socket| {
            let message = format!("Cannot listen on {socket}: {}", failures.get(&socket)?);
            Some(problem("PortUnavailable", message))
        });
        let rejected = state.rejected.as_ref().or(state.conflict.as_ref()).or(failure.as_ref());
        let lacks_certificate = state.model.as_ref().is_some_and(|model| {
            matches!(model.protocol, ListenerProtocol::Https | ListenerProtocol::TlsTerminate)
                && model.certificates.is_none()
        });
        let invalid = rejected.or(self.rejected.as_ref());
        let invalid = invalid.or(state.unresolved.as_ref().filter(|_| lacks_certificate));
        let invalid = invalid.map(|why| problem("Invalid", &*why.message));
        // The API specifies the conflict's reason here only for ListenerSets.
        let conflict = state.conflict.clone().filter(|_| index >= self.own_listeners);
        let unprogrammed = conflict.or(invalid).or_else(|| {
            state.socket.is_none().then(|| problem("Pending", "Waiting for the Gateway's address"))
        });
        let no_conflicts =
            || problem("NoConflicts", "No other listener has the same port and hostname");
        let conflict = state.conflict.clone().unwrap_or_else(no_conflicts);
        let mut conditions = vec![
            Condition::unless("Accepted", rejected),
            Condition::unless("Programmed", unprogrammed.as_ref()),
            Condition::unless("ResolvedRefs", state.unresolved.as_ref()),
            Condition::new("Conflicted", state.conflict.is_some(), conflict),
        ];
        if let Some(why) = state.overlap.clone() {
            conditions.push(Condition::new("OverlappingTLSConfig", true, why));
        }
        let (name, kinds) = (state.spec.name.clone(), state.kinds.clone());
        ListenerStatus { name, kinds, attached_routes: state.attached_routes, conditions }
    }
}
