//! Watches the objects of the Gateway API. Until skiff has a Gateway to serve, only classes and
//! Gateways are watched. A kind has no objects if a CRD has replaced it with other versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skiff_client::{Api, Cache, Change};
use skiff_proto::model::ConfigMap;
use skiff_proto::model::gateway::{
    BackendTlsPolicy, CONTROLLER, Gateway, GatewayClass, ListenerSet, ReferenceGrant, Route,
    RouteKind,
};
use skiff_proto::{FieldSelector, Model, Object, ObjectKey, Resource, resource};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::driver::config::Config;
use crate::driver::first_list::wait;
use crate::driver::named::Named;
use crate::driver::objects::{News, Objects, compressed, parse};
use crate::model::route::RouteId;
use crate::model::secret_data::CA_KEY;
use crate::sources::gateway::Cluster;
use crate::sources::gateway::access::misplaced;
use crate::sources::gateway::status::missing_features;

/// How long routes wait for ListenerSets and for the HTTPRoute CRD. An older server forbids reading
/// them, and an older offline cache lacks them. If they arrive later, they count as a change.
const OPTIONAL_SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// Each object with its generation, and whether an annotation rejects it.
type Specs = Arc<Cache<Version>>;
type Version = (i64, bool);

pub struct GatewayObjects {
    api: Arc<dyn Api>,
    news: Arc<News>,
    shutdown: CancellationToken,
    classes: Specs,
    gateways: Specs,
    /// The features that the HTTPRoute CRD lacks. Only an ingress that writes statuses watches it.
    crd: Option<Arc<Cache<Vec<&'static str>>>>,
    /// See `OPTIONAL_SYNC_TIMEOUT`.
    deadline: Instant,
    in_use: Option<InUse>,
    pub config_maps: Named<Option<String>>,
}

#[derive(Clone)]
struct InUse {
    sets: Specs,
    grants: Specs,
    policies: Specs,
    namespaces: Arc<Cache<()>>,
    routes: [(RouteKind, Arc<Cache<()>>); 5],
}

impl InUse {
    fn is_synced(&self) -> bool {
        self.grants.is_synced()
            && self.policies.is_synced()
            && self.namespaces.is_synced()
            && self.routes.iter().all(|(_, routes)| routes.is_synced())
    }
}

fn watch_specs(
    api: &Arc<dyn Api>,
    news: &Arc<News>,
    resource: Resource,
    stop: &CancellationToken,
) -> Specs {
    let generation = |object: &Arc<Object>| {
        let metadata = object.parse::<GatewayClass>()?.metadata;
        Ok((metadata.generation, misplaced(&metadata.annotations).is_some()))
    };
    let (cache, news) = (Cache::projected(api.clone(), &resource, generation), news.clone());
    let note = move |change: Change<'_, Version>| {
        let version = |entry: &skiff_client::cache::Entry<Version>| {
            (entry.object.uid().to_owned(), *entry.value)
        };
        let is_status_only = change.old.map(version) == change.new.map(version);
        news.note(|changed| match is_status_only {
            true => changed.gateway.statuses.extend([(resource.clone(), change.key.clone())]),
            false => changed.gateway.all = true,
        });
    };
    cache.optional().on_change(note).start(stop)
}

fn parse_all<T: Model>(cache: Option<&Specs>) -> Vec<T> {
    cache.iter().flat_map(|cache| cache.list()).filter_map(|entry| parse(&entry.object)).collect()
}

impl GatewayObjects {
    pub fn start(
        api: &Arc<dyn Api>,
        news: &Arc<News>,
        shutdown: &CancellationToken,
        config: &Config,
        sync_timeout: Option<Duration>,
    ) -> Self {
        let (own_api, own_news) = (api.clone(), news.clone());
        let config_maps = move || {
            let read = |object: &Arc<Object>| Ok(object.parse::<ConfigMap>()?.data.remove(CA_KEY));
            Cache::projected(own_api.clone(), &resource::CONFIG_MAPS, read)
        };
        let changed = move |_: &ObjectKey| own_news.note(|changed| changed.gateway.all = true);
        let crd = (!config.node_addresses.is_empty()).then(|| {
            let (crds, news) = (resource::CUSTOM_RESOURCE_DEFINITIONS, news.clone());
            Cache::projected(api.clone(), &crds, |crd| Ok(missing_features(crd)))
                .fields(FieldSelector::equal(
                    "metadata.name",
                    &resource::HTTP_ROUTES.group_resource(),
                ))
                .without_content()
                .optional()
                .on_change(move |_| news.note(|changed| changed.gateway.all = true))
                .start(shutdown)
        });
        let objects = Self {
            crd,
            deadline: Instant::now() + sync_timeout.unwrap_or(OPTIONAL_SYNC_TIMEOUT),
            api: api.clone(),
            news: news.clone(),
            shutdown: shutdown.clone(),
            classes: watch_specs(api, news, resource::GATEWAY_CLASSES, shutdown),
            gateways: watch_specs(api, news, resource::GATEWAYS, shutdown),
            in_use: None,
            config_maps: Named::new("ConfigMaps", config_maps, changed, shutdown.clone()),
        };
        objects.note_when_synced();
        objects
    }

    /// Waits for the watches that have been started.
    pub fn synced(&self) -> impl Future<Output = ()> + use<> {
        let (classes, gateways, in_use) =
            (self.classes.clone(), self.gateways.clone(), self.in_use.clone());
        let (crd, deadline) = (self.crd.clone(), self.deadline);
        async move {
            tokio::join!(classes.synced(), gateways.synced());
            if let Some(crd) = crd {
                let _ = timeout_at(deadline, crd.synced()).await;
            }
            let Some(InUse { sets, grants, policies, namespaces, routes }) = in_use else { return };
            let _ = timeout_at(deadline, sets.synced()).await;
            tokio::join!(grants.synced(), policies.synced(), namespaces.synced());
            for (_, routes) in routes {
                routes.synced().await;
            }
        }
    }

    /// Starts the watches that are needed, and waits until each has synced or cannot be read.
    pub async fn listed(&mut self) {
        let api = &*self.api.clone();
        wait(api, &self.classes, &resource::GATEWAY_CLASSES, None).await;
        wait(api, &self.gateways, &resource::GATEWAYS, None).await;
        self.start_if_used();
        let Some(InUse { sets, grants, policies, namespaces, routes }) = &self.in_use else {
            return;
        };
        let mut all = vec![
            wait(api, sets, &resource::LISTENER_SETS, None),
            wait(api, grants, &resource::REFERENCE_GRANTS, None),
            wait(api, policies, &resource::BACKEND_TLS_POLICIES, None),
            wait(api, namespaces, &resource::NAMESPACES, None),
        ];
        all.extend(routes.iter().map(|(kind, cache)| wait(api, cache, &kind.resource(), None)));
        join_all(all).await;
    }

    fn note_when_synced(&self) {
        let (synced, news) = (self.synced(), self.news.clone());
        skiff_kit::spawn(self.shutdown.clone().run_until_cancelled_owned(async move {
            synced.await;
            news.note(|changed| changed.gateway.all = true);
        }));
    }

    /// False while a watch is being started. Its sync is then noted as a change of everything.
    pub fn is_synced(&self) -> bool {
        let has_optional = self.crd.as_ref().is_none_or(|crd| crd.is_synced())
            && self.in_use.as_ref().is_none_or(|in_use| in_use.sets.is_synced());
        (has_optional || Instant::now() >= self.deadline)
            && self.classes.is_synced()
            && self.gateways.is_synced()
            && self.in_use.as_ref().is_none_or(InUse::is_synced)
    }

    pub fn has_class(&self, name: &str) -> bool {
        self.classes.get("", name).is_some()
    }

    /// Starts the other watches, once a Gateway has one of skiff's classes.
    pub fn start_if_used(&mut self) {
        let is_ours = |gateway: &Gateway| {
            let class = self.classes.get("", &gateway.spec.gateway_class_name);
            let class = class.and_then(|entry| parse::<GatewayClass>(&entry.object));
            class.is_some_and(|class| class.spec.controller_name == CONTROLLER)
        };
        if self.in_use.is_some() || !parse_all::<Gateway>(Some(&self.gateways)).iter().any(is_ours)
        {
            return;
        }
        let (api, news, stop) = (&self.api, &self.news, &self.shutdown);
        let unread = |resource: Resource| Cache::projected(api.clone(), &resource, |_| Ok(()));
        let routes = RouteKind::ALL.map(|kind| {
            let news = news.clone();
            let note = move |change: Change<'_, ()>| {
                news.note(|changed| {
                    changed.gateway.routes.extend([RouteId { key: change.key.clone(), kind }])
                });
            };
            (kind, compressed(api, &kind.resource()).optional().on_change(note).start(stop))
        });
        let own_news = news.clone();
        let note_labels = move |change: Change<'_, ()>| {
            if change.old.map(|old| old.object.labels())
                != change.new.map(|new| new.object.labels())
            {
                own_news.note(|changed| changed.gateway.namespace_labels = true);
            }
        };
        self.deadline = self.deadline.max(Instant::now() + OPTIONAL_SYNC_TIMEOUT);
        self.in_use = Some(InUse {
            sets: watch_specs(api, news, resource::LISTENER_SETS, stop),
            grants: watch_specs(api, news, resource::REFERENCE_GRANTS, stop),
            policies: watch_specs(api, news, resource::BACKEND_TLS_POLICIES, stop),
            namespaces: unread(resource::NAMESPACES).on_change(note_labels).start(stop),
            routes,
        });
        self.note_when_synced();
    }

    /// The object as it is now, for writing its status.
    pub fn object(&self, resource: &Resource, key: &ObjectKey) -> Option<Arc<Object>> {
        let specs = |cache: &Specs| cache.get_key(key).map(|entry| entry.object);
        match &*resource.plural {
            "gatewayclasses" => specs(&self.classes),
            "gateways" => specs(&self.gateways),
            "listenersets" => specs(&self.in_use.as_ref()?.sets),
            "backendtlspolicies" => specs(&self.in_use.as_ref()?.policies),
            _ => {
                let mut routes = self.in_use.as_ref()?.routes.iter();
                let (_, routes) = routes.find(|(kind, _)| kind.resource() == *resource)?;
                routes.get_key(key).map(|entry| entry.object)
            }
        }
    }
}

impl Cluster for Objects {
    fn gateway_classes(&self) -> Vec<GatewayClass> {
        parse_all(Some(&self.gateway.classes))
    }

    fn gateways(&self) -> Vec<Gateway> {
        parse_all(self.gateway.in_use.as_ref().map(|_| &self.gateway.gateways))
    }

    fn listener_sets(&self) -> Vec<ListenerSet> {
        parse_all(self.gateway.in_use.as_ref().map(|in_use| &in_use.sets))
    }

    fn missing_features(&self) -> Vec<&'static str> {
        let crds = self.gateway.crd.iter().flat_map(|crd| crd.list());
        crds.flat_map(|crd| crd.value.to_vec()).collect()
    }

    fn reference_grants(&self) -> Vec<ReferenceGrant> {
        parse_all(self.gateway.in_use.as_ref().map(|in_use| &in_use.grants))
    }

    fn backend_policies(&self) -> Vec<BackendTlsPolicy> {
        parse_all(self.gateway.in_use.as_ref().map(|in_use| &in_use.policies))
    }

    fn route_ids(&self) -> Vec<RouteId> {
        let caches = self.gateway.in_use.iter().flat_map(|in_use| &in_use.routes);
        let ids = caches.flat_map(|(kind, routes)| {
            routes.list().into_iter().map(|entry| RouteId { key: entry.object.key(), kind: *kind })
        });
        ids.collect()
    }

    fn route(&self, id: &RouteId) -> Option<Route> {
        parse(&*self.gateway.object(&id.kind.resource(), &id.key)?)
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        let namespace = self.gateway.in_use.as_ref().and_then(|of| of.namespaces.get("", name));
        namespace.map(|entry| entry.object.labels().clone()).unwrap_or_default()
    }

    fn config_map_ca(&self, key: &ObjectKey) -> Option<Option<String>> {
        self.gateway.config_maps.get(key).map(|pem| Option::clone(&pem))
    }
}
