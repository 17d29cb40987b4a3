//! The kinds of the Gateway API's standard channel.
//!
//! An absent field with a default is `None` or empty here. The methods apply the defaults.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::meta::{Condition, ObjectMeta};
use crate::object::ObjectKey;
use crate::resource::{self, Resource};
use crate::selector::LabelSelector;

pub const GROUP: &str = "gateway.networking.k8s.io";
/// `spec.controllerName` of the GatewayClasses that skiff serves.
pub const CONTROLLER: &str = "skiff.dev/gateway";
/// The GatewayClass that skiff creates.
pub const CLASS: &str = "skiff";
/// The label that names the Gateway for which an object was generated.
pub const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// The node ports behind Gateways that have their own address. They are above the kernel's default
/// range of ephemeral ports.
pub const TARGET_PORTS: std::ops::RangeInclusive<u16> = 61000..=65535;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RouteKind {
    #[default]
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl RouteKind {
    pub const ALL: [Self; 5] = [Self::Http, Self::Grpc, Self::Tls, Self::Tcp, Self::Udp];

    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTPRoute",
            Self::Grpc => "GRPCRoute",
            Self::Tls => "TLSRoute",
            Self::Tcp => "TCPRoute",
            Self::Udp => "UDPRoute",
        }
    }

    pub fn resource(self) -> Resource {
        match self {
            Self::Http => resource::HTTP_ROUTES,
            Self::Grpc => resource::GRPC_ROUTES,
            Self::Tls => resource::TLS_ROUTES,
            Self::Tcp => resource::TCP_ROUTES,
            Self::Udp => resource::UDP_ROUTES,
        }
    }
}

/// A kind that has listeners, to which routes attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ParentKind {
    Gateway,
    ListenerSet,
}

impl ParentKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Gateway => "Gateway",
            Self::ListenerSet => "ListenerSet",
        }
    }

    pub fn resource(self) -> Resource {
        match self {
            Self::Gateway => resource::GATEWAYS,
            Self::ListenerSet => resource::LISTENER_SETS,
        }
    }
}

/// The name of the Service that skiff creates for a Gateway, in the Gateway's namespace.
pub fn service_name(gateway: &str) -> String {
    let is_label = gateway.starts_with(|c: char| c.is_ascii_lowercase()) && !gateway.contains('.');
    if is_label && gateway.len() <= 57 {
        return format!("{gateway}-skiff");
    }
    let hash = crate::fnv::hash32(gateway);
    let stem: String = gateway.replace('.', "-").chars().take(45).collect();
    format!("gw-{stem}-{hash:08x}-skiff")
}

impl Reference {
    /// True if this refers to `kind` in `group`. `default` is the kind of a reference without one.
    pub fn is_core(&self, kind: &str, default: &str) -> bool {
        self.group.as_deref().unwrap_or_default().is_empty()
            && self.kind.as_deref().unwrap_or(default) == kind
    }

    /// True if this parent reference is to a Gateway.
    pub fn is_gateway(&self) -> bool {
        self.parent_kind() == Some(ParentKind::Gateway)
    }

    /// The kind of a parent reference, unless skiff does not serve such parents.
    pub fn parent_kind(&self) -> Option<ParentKind> {
        match (self.group.as_deref().unwrap_or(GROUP), self.kind.as_deref()) {
            (GROUP, None | Some("Gateway")) => Some(ParentKind::Gateway),
            (GROUP, Some("ListenerSet")) => Some(ParentKind::ListenerSet),
            _ => None,
        }
    }

    /// The referent, for a reference in an object in `namespace`.
    pub fn key(&self, namespace: &str) -> ObjectKey {
        ObjectKey::new(self.namespace.as_deref().unwrap_or(namespace), &*self.name)
    }
}

impl ReferenceGrant {
    /// True if objects of the Gateway API kind `from_kind` in `from_namespace` may refer to `to`,
    /// whose kind `to_kind` is in the core group.
    pub fn allows(
        &self,
        from_kind: &str,
        from_namespace: &str,
        to_kind: &str,
        to: &ObjectKey,
    ) -> bool {
        let is_from = |from: &Reference| {
            from.group.as_deref() == Some(GROUP)
                && from.kind.as_deref() == Some(from_kind)
                && from.namespace.as_deref() == Some(from_namespace)
        };
        let is_to = |target: &Reference| {
            target.is_core(to_kind, "") && (target.name.is_empty() || target.name == to.name)
        };
        self.metadata.namespace == to.namespace
            && self.spec.from.iter().any(is_from)
            && self.spec.to.iter().any(is_to)
    }
}

impl RouteNamespaces {
    /// True if a namespace is allowed. `labels` returns its labels, or `None` if they are unknown.
    pub fn allows(
        &self,
        is_same: bool,
        labels: impl FnOnce() -> Option<BTreeMap<String, String>>,
    ) -> bool {
        match &*self.from {
            "All" => true,
            "" | "Same" => is_same,
            "Selector" => {
                let selector = self.selector.as_ref().and_then(|selector| selector.compile().ok());
                selector.zip(labels()).is_some_and(|(selector, labels)| selector.matches(&labels))
            }
            _ => false,
        }
    }
}

impl ListenerSet {
    /// The Gateway that `parentRef` names.
    pub fn gateway(&self) -> Option<ObjectKey> {
        let parent = &self.spec.parent_ref;
        parent.is_gateway().then(|| parent.key(&self.metadata.namespace))
    }
}

impl Gateway {
    /// True if `allowedListeners` allows any namespace.
    pub fn allows_listener_sets(&self) -> bool {
        !["", "None"].contains(&&*self.spec.allowed_listeners.namespaces.from)
    }

    /// True if `set` names this Gateway, which allows it. `labels` are those of the set's namespace.
    pub fn admits(
        &self,
        set: &ListenerSet,
        labels: impl FnOnce() -> Option<BTreeMap<String, String>>,
    ) -> bool {
        let ObjectMeta { namespace, name, .. } = &self.metadata;
        let is_same = set.metadata.namespace == *namespace;
        self.allows_listener_sets()
            && set.gateway().is_some_and(|key| key.namespace == *namespace && key.name == *name)
            && self.spec.allowed_listeners.namespaces.allows(is_same, labels)
    }

    /// The references to Secrets with a certificate and its key. Their default kind is `Secret`.
    pub fn certificate_refs(&self) -> impl Iterator<Item = &Reference> {
        let listeners = self.spec.listeners.iter().flat_map(|listener| &listener.tls);
        let client = self.spec.tls.backend.client_certificate_ref.iter();
        listeners.flat_map(|tls| &tls.certificate_refs).chain(client)
    }

    /// The references to ConfigMaps and Secrets with CAs for client certificates.
    pub fn ca_refs(&self) -> impl Iterator<Item = &Reference> {
        let frontend = &self.spec.tls.frontend;
        let all = frontend.per_port.iter().map(|port| &port.tls).chain([&frontend.default]);
        all.flat_map(|tls| &tls.validation).flat_map(|validation| &validation.ca_certificate_refs)
    }
}

model! {
    /// Any reference to an object: a parent, a backend, a certificate, or an entry of a grant.
    Reference {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        section_name: Option<String>,
        port: Option<u16>,
    }

    GatewayClass { metadata: ObjectMeta, spec: GatewayClassSpec, status: GatewayClassStatus }
    GatewayClassSpec { controller_name: String, parameters_ref: Option<Reference> }
    GatewayClassStatus { conditions: Vec<Condition> }

    Gateway { metadata: ObjectMeta, spec: GatewaySpec, status: GatewayStatus }
    GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<Listener>,
        addresses: Vec<GatewayAddress>,
        infrastructure: Infrastructure,
        allowed_listeners: AllowedRoutes,
        tls: GatewayTls,
    }
    /// An empty type is `IPAddress`.
    GatewayAddress { #[serde(rename = "type")] type_: String, value: String }
    Infrastructure {
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        parameters_ref: Option<Reference>,
    }
    GatewayTls { backend: GatewayBackendTls, frontend: FrontendTls }
    GatewayBackendTls { client_certificate_ref: Option<Reference> }
    FrontendTls { default: PortTls, per_port: Vec<PerPortTls> }
    PerPortTls { port: u16, tls: PortTls }
    PortTls { validation: Option<ClientValidation> }
    /// An empty mode is `AllowValidOnly`.
    ClientValidation { ca_certificate_refs: Vec<Reference>, mode: String }
    Listener {
        name: String,
        hostname: String,
        port: u16,
        protocol: String,
        tls: Option<ListenerTls>,
        allowed_routes: AllowedRoutes,
    }
    /// An empty mode is `Terminate`.
    ListenerTls {
        mode: String,
        certificate_refs: Vec<Reference>,
        options: BTreeMap<String, String>,
    }
    AllowedRoutes { namespaces: RouteNamespaces, kinds: Vec<Reference> }
    RouteNamespaces { from: String, selector: Option<LabelSelector> }
    GatewayStatus {
        addresses: Vec<GatewayAddress>,
        conditions: Vec<Condition>,
        listeners: Vec<ListenerStatus>,
    }
    ListenerStatus [
        name: String,
        attached_routes: u32,
        supported_kinds: Vec<Reference>,
        conditions: Vec<Condition>,
    ] {}

    /// Its status has no addresses.
    ListenerSet { metadata: ObjectMeta, spec: ListenerSetSpec, status: GatewayStatus }
    ListenerSetSpec { parent_ref: Reference, listeners: Vec<Listener> }

    /// A route of any kind. Each kind has a subset of these fields.
    Route { metadata: ObjectMeta, spec: RouteSpec, status: RouteStatus }
    RouteSpec {
        parent_refs: Vec<Reference>,
        hostnames: Vec<String>,
        rules: Vec<RouteRule>,
    }
    RouteRule {
        name: String,
        matches: Vec<RouteMatch>,
        filters: Vec<RouteFilter>,
        backend_refs: Vec<BackendRef>,
        timeouts: RouteTimeouts,
        retry: Option<RouteRetry>,
        session_persistence: Option<Value>,
    }
    RouteMatch {
        path: Option<ValueMatch>,
        headers: Vec<ValueMatch>,
        query_params: Vec<ValueMatch>,
        /// A string in an HTTPRoute, and an object with `type`, `service` and `method` in a GRPCRoute.
        method: Option<Value>,
    }
    ValueMatch { #[serde(rename = "type")] type_: String, name: String, value: String }
    RouteFilter {
        #[serde(rename = "type")] type_: String,
        request_header_modifier: HeaderModifier,
        response_header_modifier: HeaderModifier,
        request_mirror: RequestMirror,
        request_redirect: RequestRedirect,
        url_rewrite: UrlRewrite,
        cors: CorsFilter,
        extension_ref: Reference,
    }
    HeaderModifier { set: Vec<Header>, add: Vec<Header>, remove: Vec<String> }
    Header { name: String, value: String }
    RequestMirror { backend_ref: Reference, percent: Option<u32>, fraction: Option<Fraction> }
    Fraction { numerator: u32, denominator: Option<u32> }
    RequestRedirect {
        scheme: String,
        hostname: String,
        path: Option<PathModifier>,
        port: Option<u16>,
        status_code: Option<u16>,
    }
    UrlRewrite { hostname: String, path: Option<PathModifier> }
    PathModifier {
        #[serde(rename = "type")] type_: String,
        replace_full_path: String,
        replace_prefix_match: String,
    }
    CorsFilter {
        allow_origins: Vec<String>,
        allow_credentials: bool,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        max_age: Option<u32>,
    }
    BackendRef {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        port: Option<u16>,
        weight: Option<u32>,
        filters: Vec<RouteFilter>,
    }
    RouteTimeouts { request: Option<String>, backend_request: Option<String> }
    RouteRetry { codes: Vec<u16>, attempts: Option<i64>, backoff: Option<String> }
    RouteStatus { parents: Vec<ParentStatus> }
    ParentStatus { parent_ref: Reference, controller_name: String, conditions: Vec<Condition> }

    ReferenceGrant { metadata: ObjectMeta, spec: ReferenceGrantSpec }
    ReferenceGrantSpec { from: Vec<Reference>, to: Vec<Reference> }

    BackendTlsPolicy { metadata: ObjectMeta, spec: BackendTlsSpec, status: PolicyStatus }
    BackendTlsSpec {
        target_refs: Vec<Reference>,
        validation: BackendValidation,
        options: BTreeMap<String, String>,
    }
    BackendValidation {
        ca_certificate_refs: Vec<Reference>,
        #[serde(rename = "wellKnownCACertificates")] well_known_ca_certificates: String,
        hostname: String,
        subject_alt_names: Vec<SubjectAltName>,
    }
    SubjectAltName { #[serde(rename = "type")] type_: String, hostname: String, uri: String }
    PolicyStatus { ancestors: Vec<AncestorStatus> }
    AncestorStatus { ancestor_ref: Reference, controller_name: String, conditions: Vec<Condition> }
}

impl BackendRef {
    pub fn reference(&self) -> Reference {
        Reference {
            group: self.group.clone(),
            kind: self.kind.clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            section_name: None,
            port: self.port,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::service_name;

    #[test]
    fn service_names_are_distinct_dns_labels() {
        assert_eq!(service_name("web"), "web-skiff");
        let long = "a".repeat(252);
        let names =
            ["a.b", "a-b", "1st", &format!("{long}x"), &format!("{long}y")].map(service_name);
        for (index, name) in names.iter().enumerate() {
            assert!(name.len() <= 63 && !name.contains('.'), "{name}");
            assert!(name.starts_with(|c: char| c.is_ascii_lowercase()), "{name}");
            assert!(!names[..index].contains(name), "{name}");
        }
    }
}
