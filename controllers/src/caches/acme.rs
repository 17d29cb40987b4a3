//! Reads the hosts and the certificate requests of Ingresses and Gateways. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skiff_client::cache::Entry;
use skiff_proto::model::Ingress;
use skiff_proto::model::gateway::{Gateway, Listener, ListenerSet};
use skiff_proto::{ObjectMeta, Timestamp};

use crate::config::acme::Challenge;

/// The label by which the controller watches its Secrets.
pub const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "skiff-acme");
pub const BACKOFF_NAME: &str = "skiff-acme-backoff";
pub const OPT_IN: &str = "skiff.dev/acme";
/// Many charts set this one, but it may be meant for cert-manager.
const TLS_ACME: &str = "kubernetes.io/tls-acme";
const CERT_MANAGER: [&str; 2] = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];
const INGRESS_CLASS: &str = "kubernetes.io/ingress.class";

/// An Ingress, a Gateway or a ListenerSet.
#[derive(Debug, Clone, PartialEq)]
pub struct Source {
    pub created: Option<Timestamp>,
    pub class: Class,
    /// All of its hosts, with or without TLS.
    pub hosts: Vec<String>,
    /// `None` unless it opts in.
    pub request: Option<Box<Request>>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Class {
    /// `None` is the default class.
    Ingress(Option<String>),
    Gateway(String),
    /// The class is that of its Gateway.
    ListenerSet,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Request {
    /// True if it has skiff's own annotation.
    pub is_explicit: bool,
    pub challenge: Option<Challenge>,
    /// The hosts for each Secret in its namespace.
    pub secrets: BTreeMap<String, BTreeSet<String>>,
    /// Why some or all of it gets no certificate.
    pub problems: Vec<String>,
}

/// True if an object has skiff's own annotation, and does not opt out with it.
pub fn opts_in_explicitly(metadata: &ObjectMeta) -> bool {
    metadata.annotations.get(OPT_IN).is_some_and(|value| value != "false")
}

impl Request {
    /// `fill` adds the Secrets of an object whose annotations are valid.
    fn read(metadata: &ObjectMeta, fill: impl FnOnce(&mut Self)) -> Option<Box<Self>> {
        let annotations = &metadata.annotations;
        let has_issuer = CERT_MANAGER.iter().any(|key| annotations.contains_key(*key));
        let is_implied = !has_issuer && annotations.get(TLS_ACME).is_some_and(|on| on == "true");
        let value = annotations.get(OPT_IN).map(String::as_str).or(is_implied.then_some("true"))?;
        if value == "false" || metadata.deletion_timestamp.is_some() {
            return None;
        }
        let mut request = Self {
            is_explicit: opts_in_explicitly(metadata),
            challenge: value.parse().ok(),
            ..Self::default()
        };
        if value != "true" && request.challenge.is_none() {
            request.problems.push(format!(
                "{OPT_IN} is {value:?}, but must be true, false, http-01 or tls-alpn-01"
            ));
        } else if has_issuer {
            request.problems.push(format!(
                "an annotation also names an issuer of cert-manager: remove that one or {OPT_IN}"
            ));
        } else {
            fill(&mut request);
        }
        Some(Box::new(request))
    }

    fn add(&mut self, secret: &str, host: &str) {
        self.secrets.entry(secret.to_owned()).or_default().insert(host.to_ascii_lowercase());
    }
}

impl Source {
    pub fn of_ingress(ingress: &Ingress) -> Self {
        let (metadata, spec) = (&ingress.metadata, &ingress.spec);
        let request = Request::read(metadata, |request| {
            if spec.tls.is_empty() {
                request.problems.push("spec.tls is empty: add hosts and a secretName".into());
            }
            for (index, tls) in spec.tls.iter().enumerate() {
                if tls.secret_name.is_empty() || tls.hosts.is_empty() {
                    request
                        .problems
                        .push(format!("spec.tls[{index}] needs hosts and a secretName"));
                } else {
                    tls.hosts.iter().for_each(|host| request.add(&tls.secret_name, host));
                }
            }
        });
        let class = spec.ingress_class_name.as_ref().or(metadata.annotations.get(INGRESS_CLASS));
        let hosts = spec.rules.iter().map(|rule| &rule.host);
        let hosts = distinct(hosts.chain(spec.tls.iter().flat_map(|tls| &tls.hosts)));
        let class = Class::Ingress(class.cloned());
        Self { created: metadata.creation_timestamp, class, hosts, request }
    }

    pub fn of_gateway(gateway: &Gateway) -> Self {
        let class = Class::Gateway(gateway.spec.gateway_class_name.clone());
        Self::of_listeners(&gateway.metadata, &gateway.spec.listeners, class)
    }

    pub fn of_listener_set(set: &ListenerSet) -> Self {
        Self::of_listeners(&set.metadata, &set.spec.listeners, Class::ListenerSet)
    }

    fn of_listeners(metadata: &ObjectMeta, listeners: &[Listener], class: Class) -> Self {
        let request = Request::read(metadata, |request| {
            for listener in listeners {
                let terminated = listener.tls.iter().filter(|tls| tls.mode != "Passthrough");
                for secret in terminated.flat_map(|tls| &tls.certificate_refs) {
                    let is_local = secret.key(&metadata.namespace).namespace == metadata.namespace;
                    let problem = if !secret.is_core("Secret", "Secret") || !is_local {
                        "must refer to a Secret in the same namespace"
                    } else if listener.hostname.is_empty() {
                        "has no hostname"
                    } else {
                        request.add(&secret.name, &listener.hostname);
                        continue;
                    };
                    request.problems.push(format!("listener {} {problem}", listener.name));
                }
            }
            if request.secrets.is_empty() && request.problems.is_empty() {
                request.problems.push("no listener has tls.certificateRefs".into());
            }
        });
        let hosts = distinct(listeners.iter().map(|listener| &listener.hostname));
        Self { created: metadata.creation_timestamp, class, hosts, request }
    }

    pub fn secrets(&self) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        self.request.iter().flat_map(|request| &request.secrets)
    }
}

fn distinct<'a>(hosts: impl Iterator<Item = &'a String>) -> Vec<String> {
    let hosts = hosts.filter(|host| !host.is_empty()).map(|host| host.to_ascii_lowercase());
    hosts.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The terms by which sources are looked up.
pub mod term {
    /// Sources that opt in.
    pub const REQUESTING: &str = "requesting";

    /// Sources that have a host.
    pub fn host(host: &str) -> String {
        format!("host/{host}")
    }

    /// Sources that request a certificate for a host.
    pub fn requested(host: &str) -> String {
        format!("requested/{host}")
    }

    /// Sources that request a certificate in a Secret.
    pub fn secret(namespace: &str, name: &str) -> String {
        format!("secret/{namespace}/{name}")
    }
}

pub fn terms(entry: &Entry<Source>) -> Vec<String> {
    let source = &entry.value;
    let mut terms: Vec<String> = source.hosts.iter().map(|host| term::host(host)).collect();
    terms.extend(source.request.is_some().then(|| term::REQUESTING.to_owned()));
    for (secret, hosts) in source.secrets() {
        terms.push(term::secret(entry.object.namespace(), secret));
        terms.extend(hosts.iter().map(|host| term::requested(host)));
    }
    terms
}
