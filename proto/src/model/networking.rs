//! Ingress, IngressClass and NetworkPolicy.

use std::collections::BTreeSet;

use super::LoadBalancerIngress;
use crate::int_or_string::IntOrString;
use crate::meta::ObjectMeta;
use crate::object::Object;
use crate::selector::LabelSelector;

/// `spec.controller` of the classes that skiff's own ingress serves.
pub const INGRESS_CONTROLLER: &str = "skiff.dev/ingress";
/// The class that it makes at its first start.
pub const INGRESS_CLASS: &str = "skiff";

/// The ingress is not a pod, but selectors match it as one in this namespace.
pub const INGRESS_NAMESPACE: &str = "kube-system";
/// The labels of that pod. The first one identifies it.
pub const INGRESS_POD_LABELS: [(&str, &str); 2] =
    [("app.kubernetes.io/name", "skiff-ingress"), ("app.kubernetes.io/component", "controller")];

impl super::Service {
    /// True if the Service's endpoints are the built-in ingresses.
    pub fn selects_ingress(&self) -> bool {
        let selector = &self.spec.selector;
        let [(name_key, _), _] = INGRESS_POD_LABELS;
        self.metadata.namespace == INGRESS_NAMESPACE
            && selector.contains_key(name_key)
            && selector.iter().all(|(key, value)| INGRESS_POD_LABELS.contains(&(key, value)))
    }
}

/// Any value other than `true` keeps the certificates and Secrets of the ingress from a node. A node
/// cannot set or remove a label with this prefix.
pub const INGRESS_TLS_LABEL: &str = "node-restriction.kubernetes.io/ingress-tls";

/// True unless [`INGRESS_TLS_LABEL`] opts the Node out.
pub fn ends_ingress_tls(node: &Object) -> bool {
    node.labels().get(INGRESS_TLS_LABEL).is_none_or(|value| value == "true")
}

/// Decides from all IngressClasses which Ingresses skiff serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServedClasses {
    names: BTreeSet<String>,
    has_default: bool,
}

impl FromIterator<IngressClass> for ServedClasses {
    fn from_iter<I: IntoIterator<Item = IngressClass>>(all: I) -> Self {
        const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
        let mut served = Self::default();
        for class in all.into_iter().filter(|class| class.spec.controller == INGRESS_CONTROLLER) {
            served.has_default |=
                class.metadata.annotations.get(DEFAULT).is_some_and(|value| value == "true");
            served.names.insert(class.metadata.name);
        }
        served
    }
}

impl ServedClasses {
    pub fn serves(&self, ingress: &Ingress) -> bool {
        // The annotation is older than `ingressClassName`, and still widely used.
        let annotation = ingress.metadata.annotations.get("kubernetes.io/ingress.class");
        match (&ingress.spec.ingress_class_name, annotation) {
            (Some(name), _) => self.names.contains(name),
            (None, Some(name)) => name == INGRESS_CLASS || self.names.contains(name),
            (None, None) => self.has_default,
        }
    }
}

impl Ingress {
    /// The hosts in `spec.rules` and `spec.tls`.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        let tls = self.spec.tls.iter().flat_map(|tls| &tls.hosts);
        let hosts = self.spec.rules.iter().map(|rule| &rule.host).chain(tls);
        hosts.map(String::as_str).filter(|host| !host.is_empty())
    }

    /// The names of the Secrets in `spec.tls`, which are in the namespace of the Ingress.
    pub fn tls_secrets(&self) -> impl Iterator<Item = &str> {
        self.spec.tls.iter().map(|tls| tls.secret_name.as_str()).filter(|name| !name.is_empty())
    }

    /// The Secret that an annotation such as `auth-secret` names, as `name` or `namespace/name`.
    /// `None` if it is not set or is in another namespace, which an Ingress cannot use.
    pub fn annotated_secret(&self, annotation: &str) -> Option<&str> {
        let key = format!("nginx.ingress.kubernetes.io/{annotation}");
        let value = self.metadata.annotations.get(&key)?.trim();
        let (namespace, name) = value.split_once('/').unwrap_or((&self.metadata.namespace, value));
        (namespace == self.metadata.namespace && !name.is_empty()).then_some(name)
    }

    /// The names of the Secrets with the passwords and CAs that authenticate clients.
    pub fn auth_secrets(&self) -> impl Iterator<Item = &str> {
        ["auth-secret", "auth-tls-secret"]
            .into_iter()
            .filter_map(|name| self.annotated_secret(name))
    }
}

model! {
    Ingress { metadata: ObjectMeta, spec: IngressSpec, status: IngressStatus }
    IngressSpec {
        ingress_class_name: Option<String>,
        default_backend: Option<IngressBackend>,
        tls: Vec<IngressTls>,
        rules: Vec<IngressRule>,
    }
    IngressTls { hosts: Vec<String>, secret_name: String }
    IngressRule { host: String, http: Option<HttpIngressRuleValue> }
    HttpIngressRuleValue [paths: Vec<HttpIngressPath>] {}
    /// `path_type` is `Exact`, `Prefix` or `ImplementationSpecific`.
    HttpIngressPath [backend: IngressBackend] { path: String, path_type: String }
    IngressBackend { service: Option<IngressServiceBackend> }
    IngressServiceBackend [name: String] { port: ServiceBackendPort }
    ServiceBackendPort { name: String, number: u16 }
    IngressStatus { load_balancer: IngressLoadBalancerStatus }
    IngressLoadBalancerStatus { ingress: Vec<LoadBalancerIngress> }
    IngressClass { metadata: ObjectMeta, spec: IngressClassSpec }
    IngressClassSpec { controller: String }
    NetworkPolicy { metadata: ObjectMeta, spec: NetworkPolicySpec }
    NetworkPolicySpec [pod_selector: LabelSelector] {
        ingress: Vec<NetworkPolicyIngressRule>,
        egress: Vec<NetworkPolicyEgressRule>,
        /// `Ingress`, `Egress` or both.
        policy_types: Vec<String>,
    }
    NetworkPolicyIngressRule { ports: Vec<NetworkPolicyPort>, from: Vec<NetworkPolicyPeer> }
    NetworkPolicyEgressRule { ports: Vec<NetworkPolicyPort>, to: Vec<NetworkPolicyPeer> }
    NetworkPolicyPort {
        protocol: String,
        port: Option<IntOrString>,
        end_port: Option<u16>,
    }
    NetworkPolicyPeer {
        pod_selector: Option<LabelSelector>,
        namespace_selector: Option<LabelSelector>,
        ip_block: Option<IpBlock>,
    }
    IpBlock [cidr: String] { except: Vec<String> }
}
