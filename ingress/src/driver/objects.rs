//! What the watches show, and what of it has changed since it was last looked at. A cluster has many more Services than
//! Ingresses lead to: all objects stay the text that the API has sent, and are read when somebody asks for them.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use skiff_client::cache::Builder;
use skiff_client::event::reference;
use skiff_client::{Api, Cache};
use skiff_kit::address::is_special;
use skiff_proto::endpoints::Location;
use skiff_proto::model::acme::{CHALLENGES_NAME, CHALLENGES_NAMESPACE};
use skiff_proto::model::{
    ConfigMap, EndpointSlice, Ingress, IngressClass, Node, SERVICE_NAME_LABEL, Service,
    ends_ingress_tls,
};
use skiff_proto::{FieldSelector, Model, Object, ObjectKey, ObjectReference, Resource, resource};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::driver::config::Config;
use crate::driver::first_list;
use crate::driver::gateway_objects::GatewayObjects;
use crate::driver::secrets::Secrets;
use crate::model::acme::Challenges;
use crate::model::secret_data::SecretData;
use crate::model::settings::{self, Settings};
use crate::model::target::Services;
use crate::sources::gateway;
use crate::sources::ingress::Classes;

pub struct Objects {
    pub ingresses: Arc<Cache<()>>,
    classes: Arc<Cache<IngressClass>>,
    services: Arc<Cache<()>>,
    slices: Arc<Cache<()>>,
    pub secrets: Secrets,
    pub settings: Arc<Cache<(Arc<Settings>, Vec<String>)>>,
    challenges: Arc<Cache<Challenges>>,
    pub gateway: GatewayObjects,
    /// This node alone; nobody waits for it.
    node: Option<Arc<Cache<Location>>>,
    pub news: Arc<News>,
    special_endpoints: bool,
    cluster_domain: String,
}

/// What is to be looked at.
#[derive(Debug, Default)]
pub struct Changed {
    pub ingresses: HashSet<ObjectKey>,
    /// Themselves, or their slices.
    pub services: HashSet<ObjectKey>,
    pub secrets: HashSet<ObjectKey>,
    /// Classes, settings, ACME challenges, or where this node is.
    pub rest: bool,
    pub gateway: gateway::Changes,
}

#[derive(Default)]
pub struct News {
    changed: Mutex<Changed>,
    slices: Mutex<HashMap<ObjectKey, Vec<Arc<Object>>>>,
    pub came: Notify,
}

impl News {
    pub fn note(&self, what: impl FnOnce(&mut Changed)) {
        what(&mut self.changed.lock());
        self.came.notify_one();
    }

    /// What was noted, which is then to be looked at.
    pub fn take(&self) -> Changed {
        std::mem::take(&mut self.changed.lock())
    }

    /// By Service.
    fn slices(&self) -> MutexGuard<'_, HashMap<ObjectKey, Vec<Arc<Object>>>> {
        self.slices.lock()
    }

    fn slice(&self, old: Option<&Arc<Object>>, new: Option<&Arc<Object>>) {
        let service = |slice: &&Arc<Object>| {
            let name = slice.labels().get(SERVICE_NAME_LABEL)?;
            Some(ObjectKey::new(slice.namespace(), name))
        };
        let (from, to) = (old.as_ref().and_then(service), new.as_ref().and_then(service));
        let mut slices = self.slices();
        if let (Some(from), Some(old)) = (&from, old)
            && let Some(of) = slices.get_mut(from)
        {
            of.retain(|slice| slice.name() != old.name());
            if of.is_empty() && to.as_ref() != Some(from) {
                slices.remove(from);
            }
        }
        if let (Some(to), Some(new)) = (&to, new) {
            slices.entry(to.clone()).or_default().push(new.clone());
        }
        drop(slices);
        self.note(|changed| changed.services.extend(from.into_iter().chain(to)));
    }
}

impl Objects {
    /// `sync_timeout` replaces the default time to wait for optional watches.
    pub fn start(
        api: &Arc<dyn Api>,
        shutdown: &CancellationToken,
        config: &Config,
        sync_timeout: Option<std::time::Duration>,
    ) -> Self {
        let news = Arc::<News>::default();
        macro_rules! start {
            ($cache:expr, $set:ident) => {{
                let news = news.clone();
                let note = move |key: &ObjectKey| {
                    news.note(|changed| {
                        changed.$set.insert(key.clone());
                    });
                };
                $cache.on_change(move |change| note(change.key)).start(shutdown)
            }};
            ($cache:expr) => {{
                let news = news.clone();
                $cache.on_change(move |_| news.note(|changed| changed.rest = true)).start(shutdown)
            }};
        }
        let unread = |resource: Resource| Cache::projected(api.clone(), &resource, |_| Ok(()));
        let all_secrets = config.tls.as_ref().is_some_and(|tls| tls.secrets);
        let settings = Cache::projected(api.clone(), &resource::CONFIG_MAPS, |object| {
            let (settings, faults) = Settings::read(&object.parse::<ConfigMap>()?.data);
            Ok((Arc::new(settings), faults))
        });
        let named = FieldSelector::equal("metadata.name", settings::NAME);
        let challenges = Cache::projected(api.clone(), &resource::CONFIG_MAPS, |object| {
            Ok(Challenges::read(&object.parse::<ConfigMap>()?.data))
        });
        let challenges = challenges.fields(FieldSelector::equal("metadata.name", CHALLENGES_NAME));
        let services = {
            let news = news.clone();
            unread(resource::SERVICES).on_change(move |change| {
                news.note(|changed| changed.gateway.services.extend([change.key.clone()]));
            })
        };
        let node = || {
            let read = |object: &Arc<Object>| Ok(Location::of(&object.parse::<Node>()?));
            let own = FieldSelector::equal("metadata.name", &config.node_name);
            start!(Cache::projected(api.clone(), &resource::NODES, read).fields(own))
        };
        let slices = {
            let news = news.clone();
            let of = move |change: skiff_client::Change<'_, ()>| {
                news.slice(change.old.map(|e| &e.object), change.new.map(|e| &e.object));
            };
            unread(resource::ENDPOINT_SLICES).on_change(of).start(shutdown)
        };
        Self {
            ingresses: start!(compressed(api, &resource::INGRESSES), ingresses),
            classes: start!(Cache::typed(api.clone(), &resource::INGRESS_CLASSES)),
            services: start!(services, services),
            slices,
            secrets: Secrets::start(api.clone(), news.clone(), shutdown.clone(), all_secrets),
            settings: start!(settings.namespace(settings::NAMESPACE).fields(named)),
            challenges: start!(challenges.namespace(CHALLENGES_NAMESPACE)),
            gateway: GatewayObjects::start(api, &news, shutdown, config, sync_timeout),
            node: (!config.node_name.is_empty()).then(node),
            news,
            special_endpoints: config.special_endpoints,
            cluster_domain: config.cluster_domain.clone(),
        }
    }

    pub async fn synced(&self) {
        tokio::join!(
            self.ingresses.synced(),
            self.classes.synced(),
            self.services.synced(),
            self.slices.synced(),
            self.settings.synced(),
            self.secrets.synced(),
        );
    }

    /// Waits for this Node and for the Gateway API's objects, unless they cannot be read.
    pub async fn wait_for_optional(&mut self, api: &dyn Api, node_name: &str) {
        if let Some(node) = &self.node {
            let key = ObjectKey::new("", node_name);
            first_list::wait(api, node, &resource::NODES, Some(&key)).await;
        }
        self.gateway.listed().await;
    }

    pub async fn node_synced(&self) {
        if let Some(node) = &self.node {
            node.synced().await;
        }
    }

    pub fn classes(&self) -> Classes {
        let all = self.classes.list();
        Classes::new(all.iter().map(|entry| &*entry.value))
    }

    pub fn has_class(&self, name: &str) -> bool {
        self.classes.get("", name).is_some()
    }

    pub fn settings(&self) -> Arc<Settings> {
        let entry = self.settings.get(settings::NAMESPACE, settings::NAME);
        entry.map(|entry| entry.value.0.clone()).unwrap_or_default()
    }

    pub fn challenges(&self) -> Arc<Challenges> {
        let entry = self.challenges.get(CHALLENGES_NAMESPACE, CHALLENGES_NAME);
        entry.map(|entry| entry.value).unwrap_or_default()
    }

    pub fn location(&self) -> Location {
        let entry = self.node.iter().flat_map(|node| node.list()).next();
        entry.map(|entry| Location::clone(&entry.value)).unwrap_or_default()
    }

    pub fn ingress(&self, key: &ObjectKey) -> Option<Ingress> {
        parse(&self.ingresses.get_key(key)?.object)
    }

    /// Whether this node has the label that lets it read the Secrets of Ingresses.
    pub fn node_ends_tls(&self) -> bool {
        self.node.iter().flat_map(|node| node.list()).any(|entry| ends_ingress_tls(&entry.object))
    }

    /// Of an Ingress.
    pub fn reference(&self, key: &ObjectKey) -> Option<ObjectReference> {
        self.ingresses.get_key(key).map(|entry| reference(&entry.object))
    }
}

impl Services for Objects {
    fn service(&self, key: &ObjectKey) -> Option<Service> {
        parse(&self.services.get_key(key)?.object)
    }

    fn slices(&self, service: &ObjectKey) -> Vec<EndpointSlice> {
        let slices = self.news.slices().get(service).cloned().unwrap_or_default();
        let mut slices: Vec<EndpointSlice> = slices.iter().filter_map(|s| parse(s)).collect();
        if !self.special_endpoints {
            slices.iter_mut().for_each(|slice| slice.endpoints.retain(|e| !leads_to_the_node(e)));
        }
        slices
    }

    fn secret(&self, key: &ObjectKey) -> Option<Arc<SecretData>> {
        self.secrets.get(key)
    }

    fn cluster_domain(&self) -> &str {
        &self.cluster_domain
    }

    fn leads_to_the_node(&self) -> bool {
        self.special_endpoints
    }
}

/// A cache for thousands of similar objects, which keeps only how each differs from an earlier one.
pub fn compressed(api: &Arc<dyn Api>, resource: &Resource) -> Builder<()> {
    let dictionary = Mutex::new(Bytes::new());
    Cache::projected(api.clone(), resource, move |object| {
        let mut dictionary = dictionary.lock();
        // An API server in this process compresses the objects that it shares.
        let is_own = Arc::strong_count(object) == 1;
        if is_own && object.json.is_plain() && !object.json.compress_with(&dictionary) {
            *dictionary = object.json.bytes().into_owned();
        }
        Ok(())
    })
}

/// One that cannot be read is left out.
pub fn parse<T: Model>(object: &Object) -> Option<T> {
    let told = |error: &serde_json::Error| {
        tracing::warn!(key = %object.key(), %error, "skipping an object that cannot be decoded");
    };
    object.parse().inspect_err(told).ok()
}

/// Endpoints by hand must not lead clients to what listens on the node's loopback, or to a
/// cloud's metadata server. The API server refuses them; a store may hold older ones.
fn leads_to_the_node(endpoint: &skiff_proto::model::Endpoint) -> bool {
    let first = endpoint.addresses.first().and_then(|address| address.parse::<IpAddr>().ok());
    first.is_some_and(is_special)
}
