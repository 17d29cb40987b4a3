//! Looks up Ingresses and Gateways in the caches, and the certificates that they may have.

use std::collections::BTreeSet;
use std::sync::Arc;

use skiff_client::cache::Entry;
use skiff_proto::ObjectKey;
use skiff_proto::model::gateway::{CONTROLLER, Gateway, ListenerSet};
use skiff_proto::model::{INGRESS_CONTROLLER, IngressClass};

use super::order::Wanted;
use super::plan;
use crate::caches::Caches;
use crate::caches::acme::{Class, Source, term, terms};
use crate::config::acme::Settings;

const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

pub struct Sources<'a> {
    caches: &'a Caches,
    settings: &'a Settings,
    /// With their terms. There are few of them, so they have no index.
    gateways: Vec<(Entry<Source>, Vec<String>)>,
}

pub fn of_gateway(gateway: &Entry<Gateway>) -> Entry<Source> {
    Entry { object: gateway.object.clone(), value: Arc::new(Source::of_gateway(&gateway.value)) }
}

pub fn of_listener_set(set: &Entry<ListenerSet>) -> Entry<Source> {
    Entry { object: set.object.clone(), value: Arc::new(Source::of_listener_set(&set.value)) }
}

impl<'a> Sources<'a> {
    pub fn new(caches: &'a Caches, settings: &'a Settings) -> Self {
        let mut gateways: Vec<_> = caches.gateways.list().iter().map(of_gateway).collect();
        gateways.extend(caches.listener_sets.list().iter().map(of_listener_set));
        gateways.sort_by_cached_key(|gateway| gateway.object.key());
        let gateways = gateways.into_iter().map(|gateway| (gateway.clone(), terms(&gateway)));
        Self { caches, settings, gateways: gateways.collect() }
    }

    pub fn by(&self, term: &str) -> Vec<Entry<Source>> {
        let gateways = self.gateways.iter().filter(|(_, terms)| terms.iter().any(|t| t == term));
        let mut found = self.caches.ingresses.by(term);
        found.extend(gateways.map(|(gateway, _)| gateway.clone()));
        found
    }

    fn is_served(&self, source: &Entry<Source>) -> bool {
        match &source.value.class {
            Class::ListenerSet => {
                let set = self.caches.listener_sets.get(&source.object.key());
                let gateway = set.and_then(|set| self.caches.gateway_of(&set.value));
                gateway.is_some_and(|gateway| self.is_served(&of_gateway(&gateway)))
            }
            Class::Gateway(name) => {
                let class = self.caches.gateway_classes.named(name);
                class.is_some_and(|class| class.value.spec.controller_name == CONTROLLER)
            }
            Class::Ingress(name) => self.caches.ingress_classes.list().iter().any(|class| {
                let IngressClass { metadata, spec } = &*class.value;
                let is_default =
                    metadata.annotations.get(DEFAULT_CLASS).is_some_and(|v| v == "true");
                spec.controller == INGRESS_CONTROLLER
                    && name.as_ref().map_or(is_default, |name| *name == metadata.name)
            }),
        }
    }

    fn rejection(&self, source: &Entry<Source>, host: &str) -> Option<String> {
        plan::rejection(source, host, &self.by(&term::host(host)), &self.settings.cluster_domain)
    }

    /// Why a source gets no certificate, or none for some of its hosts.
    pub fn problems(&self, source: &Entry<Source>) -> Vec<String> {
        let Some(request) = &source.value.request else { return Vec::new() };
        if !self.is_served(source) {
            let problem = match source.value.class {
                Class::ListenerSet => "its Gateway does not allow it, or is not served by skiff",
                _ => "its class does not exist or belongs to another controller",
            };
            return request.is_explicit.then(|| problem.to_owned()).into_iter().collect();
        }
        let hosts: BTreeSet<&String> = request.secrets.values().flatten().collect();
        let rejections = hosts.into_iter().filter_map(|host| self.rejection(source, host));
        request.problems.iter().cloned().chain(rejections).collect()
    }

    /// The certificate that a Secret should have, and the sources that request it.
    pub fn wanted(&self, secret: &ObjectKey) -> (Wanted, Vec<Entry<Source>>) {
        let mut sources = self.by(&term::secret(&secret.namespace, &secret.name));
        sources.retain(|source| self.is_served(source));
        let mut hosts = BTreeSet::new();
        for source in &sources {
            let requested = source.value.secrets().filter(|(name, _)| **name == secret.name);
            let requested = requested.flat_map(|(_, hosts)| hosts);
            hosts.extend(requested.filter(|host| self.rejection(source, host).is_none()).cloned());
        }
        let chosen = sources.iter().find_map(|source| source.value.request.as_ref()?.challenge);
        let challenge = chosen.unwrap_or(self.settings.challenge);
        (Wanted { secret: secret.clone(), hosts, challenge }, sources)
    }
}
