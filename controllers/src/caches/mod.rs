//! The caches that all controllers share: one watch a resource, however many read it.

pub mod acme;
pub mod csi;
pub mod devices;
pub mod endpoints;
mod expectations;
pub mod job;
pub mod pod;
pub mod selectors;
pub mod store;
pub mod workload;

use std::sync::Arc;

use skiff_client::Api;
use skiff_client::cache::{Builder, Entry};
use skiff_proto::model::acme::CHALLENGES_NAMESPACE;
use skiff_proto::model::device::ResourceClaim;
use skiff_proto::model::gateway::{Gateway, GatewayClass, ListenerSet};
use skiff_proto::model::{
    ApiService, ConfigMap, CsiDriver, CsiNode, HorizontalPodAutoscaler, IngressClass, Lease,
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, PodDisruptionBudget, ResourceQuota,
    SERVICE_NAME_LABEL, SIMULATED, Secret, Service, ServiceAccount, StorageClass,
    VerticalPodAutoscaler, VolumeAttachment,
};
use skiff_proto::{FieldSelector, Model, Object, ObjectKey, Selector, resource};
use tokio_util::sync::CancellationToken;

pub use expectations::{CACHE_TIMEOUT, Expectations};
use job::JobView;
pub use pod::{Pod, PodView};
pub use store::Store;
pub use workload::{Workload, compact};
use workload::{replication_controller, workload};

/// Node heartbeats live here.
pub const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";
/// Namespace and name of the ConfigMap that nodes follow: a node's name, and its addresses with
/// spaces between.
pub const ANNOUNCERS: (&str, &str) = ("kube-system", "skiff-load-balancer");
pub const ROOT_CA: &str = "kube-root-ca.crt";
const TOKEN_SECRET_TYPE: &str = "kubernetes.io/service-account-token";

/// One line a cache: its name, what it keeps of each object, and the store.
macro_rules! caches {
    ($($(#[$doc:meta])* $name:ident: $kept:ty = $store:expr;)*) => {
        pub struct Caches {
            $($(#[$doc])* pub $name: Arc<Store<$kept>>,)*
        }

        impl Caches {
            pub fn new() -> Arc<Self> {
                Arc::new(Self { $($name: Arc::new($store),)* })
            }

            /// Starts all watches; listeners must have subscribed.
            pub fn start(&self, api: &Arc<dyn Api>, shutdown: &CancellationToken) {
                $(self.$name.start(api, shutdown);)*
            }

            pub async fn synced(&self) {
                $(self.$name.synced().await;)*
            }
        }
    };
}

caches! {
    pods: PodView = Store::new(&resource::PODS, pod::view, pod_terms);
    services: Service = Store::new(&resource::SERVICES, typed, service_terms);
    deployments: Workload = Store::new(&resource::DEPLOYMENTS, workload, in_namespace);
    replica_sets: Workload = Store::new(&resource::REPLICA_SETS, workload, owned);
    jobs: JobView = Store::new(&resource::JOBS, job::view, owned);
    cron_jobs: Unread = Store::new(&resource::CRON_JOBS, unread, no_terms);
    quotas: ResourceQuota = Store::new(&resource::RESOURCE_QUOTAS, typed, in_namespace);
    autoscalers: HorizontalPodAutoscaler =
        Store::new(&resource::HORIZONTAL_POD_AUTOSCALERS, typed, no_terms);
    vertical_autoscalers: VerticalPodAutoscaler =
        Store::new(&resource::VERTICAL_POD_AUTOSCALERS, typed, no_terms).only(Builder::optional);
    disruption_budgets: PodDisruptionBudget =
        Store::new(&resource::POD_DISRUPTION_BUDGETS, typed, budget_terms);
    replication_controllers: Workload =
        Store::new(&resource::REPLICATION_CONTROLLERS, replication_controller, in_namespace);
    stateful_sets: Workload = Store::new(&resource::STATEFUL_SETS, workload, in_namespace);
    daemon_sets: Workload = Store::new(&resource::DAEMON_SETS, workload, in_namespace);
    controller_revisions: Unread = Store::new(&resource::CONTROLLER_REVISIONS, unread, owned);
    endpoint_slices: Unread = Store::new(&resource::ENDPOINT_SLICES, unread, of_service);
    /// Whether they may be mirrored. What else they say is asked for when it is needed
    /// (`backends::endpoints`): they are as large as the slices, and the server does not keep them.
    endpoints: bool =
        Store::new(&resource::ENDPOINTS, |object| Ok(endpoints::wants_mirror(object)), no_terms)
            .only(Builder::without_content);
    /// Read, a claim or volume takes five times its JSON. What a thousand of them leave when they
    /// are bound is in pieces between others, of no use to the system.
    claims: PersistentVolumeClaim =
        Store::new(&resource::PERSISTENT_VOLUME_CLAIMS, typed, what_is_open)
            .only(|claims| claims.unread_when(|_| true));
    volumes: PersistentVolume = Store::new(&resource::PERSISTENT_VOLUMES, typed, for_whom)
        .only(|volumes| volumes.unread_when(is_for_a_claim));
    storage_classes: StorageClass = Store::new(&resource::STORAGE_CLASSES, typed, no_terms);
    attributes_classes: Unread =
        Store::new(&resource::VOLUME_ATTRIBUTES_CLASSES, unread, no_terms);
    attachments: VolumeAttachment =
        Store::new(&resource::VOLUME_ATTACHMENTS, typed, of_volume);
    csi_drivers: CsiDriver = Store::new(&resource::CSI_DRIVERS, typed, no_terms);
    csi_nodes: CsiNode = Store::new(&resource::CSI_NODES, typed, no_terms);
    signing_requests: Unread =
        Store::new(&resource::CERTIFICATE_SIGNING_REQUESTS, unread, no_terms);
    api_services: ApiService = Store::new(&resource::API_SERVICES, typed, served_by);
    /// Without their resources, images and system info. Their labels are in the object.
    nodes: Node = Store::new(&resource::NODES, node, node_terms);
    namespaces: Namespace = Store::new(&resource::NAMESPACES, typed, no_terms);
    /// Only those of nodes, and only their spec.
    leases: Lease = Store::new(&resource::LEASES, lease, no_terms).only(of_nodes);
    service_accounts: ServiceAccount = Store::new(&resource::SERVICE_ACCOUNTS, typed, no_terms);
    /// The Secrets that hold a token of a service account.
    token_secrets: Secret = Store::new(&resource::SECRETS, typed, in_namespace).only(of_tokens);
    /// The ConfigMaps that publish the cluster CA.
    root_cas: ConfigMap = Store::new(&resource::CONFIG_MAPS, typed, no_terms).only(root_ca);
    /// The one that says which node answers for which address of the load balancer's pool.
    announcers: ConfigMap = Store::new(&resource::CONFIG_MAPS, typed, no_terms).only(announcers);
    gateways: Gateway = Store::new(&resource::GATEWAYS, typed, no_terms).on_demand();
    listener_sets: ListenerSet =
        Store::new(&resource::LISTENER_SETS, typed, no_terms).only(Builder::optional).on_demand();
    gateway_classes: GatewayClass =
        Store::new(&resource::GATEWAY_CLASSES, typed, no_terms).on_demand();
    device_claims: ResourceClaim =
        Store::new(&resource::RESOURCE_CLAIMS, typed, devices::claim_terms).on_demand();
    claim_templates: Unread =
        Store::new(&resource::RESOURCE_CLAIM_TEMPLATES, unread, no_terms).on_demand();
    device_slices: devices::SliceView =
        Store::new(&resource::RESOURCE_SLICES, devices::slice, devices::slice_terms).on_demand();
    ingresses: acme::Source = Store::new(&resource::INGRESSES, ingress, acme::terms).on_demand();
    ingress_classes: IngressClass =
        Store::new(&resource::INGRESS_CLASSES, typed, no_terms).on_demand();
    /// The Secrets with certificates from the ACME controller.
    acme_secrets: Unread =
        Store::new(&resource::SECRETS, unread, no_terms).only(of_acme).on_demand();
    /// The ConfigMap with that controller's backoff records.
    acme_backoff: Unread =
        Store::new(&resource::CONFIG_MAPS, unread, no_terms).only(acme_backoff).on_demand();
}

impl Caches {
    /// The Gateway of a ListenerSet, if it allows that set.
    pub fn gateway_of(&self, set: &ListenerSet) -> Option<Entry<Gateway>> {
        let namespace = ObjectKey::new("", &set.metadata.namespace);
        let labels = || Some(self.namespaces.get(&namespace)?.object.labels().clone());
        self.gateways.get(&set.gateway()?).filter(|gateway| gateway.value.admits(set, labels))
    }

    /// Calls `wake` when a change to a Gateway or a namespace may affect `gateway_of`.
    pub fn on_listener_set_admission(&self, wake: impl Fn() + Clone + Send + Sync + 'static) {
        let own = wake.clone();
        self.gateways.subscribe(move |change| {
            let [old, new] = [change.old, change.new].map(|gateway| {
                gateway.filter(|of| of.value.allows_listener_sets()).map(|of| &of.value.spec)
            });
            if old != new {
                own();
            }
        });
        let sets = Arc::downgrade(&self.listener_sets);
        self.namespaces.subscribe(move |change| {
            let sets = sets.upgrade().map(|sets| sets.list()).unwrap_or_default();
            if sets.iter().any(|set| set.object.namespace() == change.key.name) {
                wake();
            }
        });
    }
}

fn ingress(object: &Arc<Object>) -> Result<acme::Source, serde_json::Error> {
    Ok(acme::Source::of_ingress(&object.parse()?))
}

fn of_acme(secrets: Builder<Unread>) -> Builder<Unread> {
    let (key, value) = acme::MANAGED_BY;
    secrets.labels(Selector::from_labels(&[(key.into(), value.into())].into())).without_content()
}

fn acme_backoff(config_maps: Builder<Unread>) -> Builder<Unread> {
    let named = FieldSelector::equal("metadata.name", acme::BACKOFF_NAME);
    config_maps.namespace(CHALLENGES_NAMESPACE).fields(named).without_content()
}

fn of_nodes(leases: Builder<Lease>) -> Builder<Lease> {
    leases.namespace(NODE_LEASE_NAMESPACE)
}

/// The others are looked at for every new claim of their class.
fn is_for_a_claim(volume: &PersistentVolume) -> bool {
    volume.spec.claim_ref.is_some()
}

fn of_tokens(secrets: Builder<Secret>) -> Builder<Secret> {
    secrets.fields(FieldSelector::equal("type", TOKEN_SECRET_TYPE))
}

fn root_ca(config_maps: Builder<ConfigMap>) -> Builder<ConfigMap> {
    config_maps.fields(FieldSelector::equal("metadata.name", ROOT_CA))
}

fn announcers(config_maps: Builder<ConfigMap>) -> Builder<ConfigMap> {
    let named = FieldSelector::equal("metadata.name", ANNOUNCERS.1);
    config_maps.namespace(ANNOUNCERS.0).fields(named)
}

/// What objects are found by.
pub mod term {
    pub fn owner(uid: &str) -> String {
        format!("owner/{uid}")
    }

    /// Objects of a namespace without a controller.
    pub fn orphans(namespace: &str) -> String {
        format!("orphan/{namespace}")
    }

    pub fn namespace(namespace: &str) -> String {
        format!("namespace/{namespace}")
    }

    pub fn node(name: &str) -> String {
        format!("node/{name}")
    }

    pub fn label(namespace: &str, key: &str, value: &str) -> String {
        format!("label/{namespace}/{key}={value}")
    }

    /// Pods that use a claim.
    pub fn claim(namespace: &str, name: &str) -> String {
        format!("claim/{namespace}/{name}")
    }

    /// Pods that use a resource claim.
    pub fn device_claim(namespace: &str, name: &str) -> String {
        format!("device-claim/{namespace}/{name}")
    }

    /// Pods that wait for a resource claim from this template.
    pub fn claim_template(namespace: &str, name: &str) -> String {
        format!("claim-template/{namespace}/{name}")
    }

    /// The slices of a pool, and the resource claims that have devices of it.
    pub fn pool(driver: &str, name: &str) -> String {
        format!("pool/{driver}/{name}")
    }

    /// Pods that have succeeded or failed, and are not being deleted.
    pub const ENDED: &str = "ended";

    /// Services of the type LoadBalancer.
    pub const LOAD_BALANCER: &str = "load-balancer";

    /// Nodes whose Ready condition is not True.
    pub const NOT_READY: &str = "not-ready";

    /// Nodes that wait for a pod CIDR.
    pub const NEEDS_POD_CIDR: &str = "needs-pod-cidr";

    /// Claims that name no volume.
    pub const OPEN: &str = "open";

    /// Claims that name this volume, and are not bound to it.
    pub fn awaiting(volume: &str) -> String {
        format!("awaiting/{volume}")
    }

    /// Claims that ask for more than they have got.
    pub const GROWING: &str = "growing";

    /// Claims and volumes for which a CSI driver may have something to do.
    pub const DRIVEN: &str = "driven";

    /// Claims of a namespace, or volumes, that are being deleted.
    pub fn leaving(namespace: &str) -> String {
        format!("leaving/{namespace}")
    }

    /// Claims without a volume that are to be clones of a claim.
    pub fn clone_of(namespace: &str, claim: &str) -> String {
        format!("clone-of/{namespace}/{claim}")
    }

    /// Volumes whose folder has this name, which is not their own.
    pub fn folder(name: &str) -> String {
        format!("folder/{name}")
    }

    /// Volumes of a class that no claim has.
    pub fn free(class: &str) -> String {
        format!("free/{class}")
    }

    /// Volumes that name a claim.
    pub fn kept(namespace: &str, claim: &str) -> String {
        format!("kept/{namespace}/{claim}")
    }

    /// Claims and volumes that use a VolumeAttributesClass.
    pub fn attributes_class(name: &str) -> String {
        format!("attributes-class/{name}")
    }

    /// Attachments of a PersistentVolume.
    pub fn volume(name: &str) -> String {
        format!("volume/{name}")
    }

    pub fn service(namespace: &str, name: &str) -> String {
        format!("service/{namespace}/{name}")
    }
}

fn typed<T: Model>(object: &Arc<Object>) -> Result<T, serde_json::Error> {
    object.parse()
}

fn node(object: &Arc<Object>) -> Result<Node, serde_json::Error> {
    let mut node: Node = object.parse()?;
    node.metadata.labels.clear();
    node.status.capacity.clear();
    node.status.allocatable.clear();
    node.status.images = Vec::new();
    node.status.node_info = Default::default();
    Ok(node)
}

fn lease(object: &Arc<Object>) -> Result<Lease, serde_json::Error> {
    Ok(Lease { spec: object.parse::<Lease>()?.spec, ..Lease::default() })
}

/// Stands for an object that is read when it is looked at: its JSON is shared with the server,
/// and what it says, for thousands of endpoints, would be many times as large.
#[derive(Debug)]
pub struct Unread;

fn unread(_: &Arc<Object>) -> Result<Unread, serde_json::Error> {
    Ok(Unread)
}

/// The whole of an object of which little is kept. One that cannot be read is left out, with a warning.
pub fn read<T: Model, K>(entry: &Entry<K>) -> Option<Entry<T>> {
    read_as(entry, |object| object.parse())
}

/// The same, for what is read in a way of its own.
pub fn read_as<T, K>(
    entry: &Entry<K>,
    parse: impl FnOnce(&Object) -> Result<T, serde_json::Error>,
) -> Option<Entry<T>> {
    let object = entry.object.clone();
    match parse(&object) {
        Ok(value) => Some(Entry { object, value: Arc::new(value) }),
        Err(error) => {
            let key = object.key();
            tracing::warn!(kind = object.index.kind, %key, %error, "skipping an object that cannot be decoded");
            None
        }
    }
}

fn no_terms<T>(_: &Entry<T>) -> Vec<String> {
    Vec::new()
}

fn in_namespace<T>(entry: &Entry<T>) -> Vec<String> {
    vec![term::namespace(entry.object.namespace())]
}

fn service_terms(service: &Entry<Service>) -> Vec<String> {
    let spec = &service.value.spec;
    let mut terms = Vec::new();
    if !spec.selector.is_empty() {
        terms = selectors::terms(service.object.namespace(), &spec.selector);
    }
    terms.extend((spec.type_ == "LoadBalancer").then(|| term::LOAD_BALANCER.to_owned()));
    terms
}

fn budget_terms(budget: &Entry<PodDisruptionBudget>) -> Vec<String> {
    let selector = budget.value.spec.selector.iter();
    selector.flat_map(|s| selectors::terms(budget.object.namespace(), &s.match_labels)).collect()
}

fn node_terms(node: &Entry<Node>) -> Vec<String> {
    let not_ready = (!node.value.is_ready()).then_some(term::NOT_READY);
    let waits = needs_pod_cidr(node).then_some(term::NEEDS_POD_CIDR);
    not_ready.into_iter().chain(waits).map(str::to_owned).collect()
}

/// Simulated nodes have no pod network, and must not use up the ranges that real nodes need.
pub fn needs_pod_cidr(node: &Entry<Node>) -> bool {
    node.value.spec.pod_cidr.is_empty() && !node.object.labels().contains_key(SIMULATED)
}

fn owned<T>(entry: &Entry<T>) -> Vec<String> {
    vec![owner_term(&entry.object), term::namespace(entry.object.namespace())]
}

fn owner_term(object: &Object) -> String {
    match pod::controller_of(object) {
        Some(owner) => term::owner(&owner.uid),
        None => term::orphans(object.namespace()),
    }
}

fn of_service(entry: &Entry<Unread>) -> Vec<String> {
    service_of(&entry.object)
        .map(|key| term::service(&key.namespace, &key.name))
        .into_iter()
        .collect()
}

fn served_by(entry: &Entry<ApiService>) -> Vec<String> {
    let service = entry.value.spec.service.iter();
    service.map(|service| term::service(&service.namespace, &service.name)).collect()
}

/// The Service that an EndpointSlice belongs to.
pub fn service_of(slice: &Object) -> Option<ObjectKey> {
    let name = slice.labels().get(SERVICE_NAME_LABEL)?;
    Some(ObjectKey::new(slice.namespace(), name))
}

fn what_is_open(claim: &Entry<PersistentVolumeClaim>) -> Vec<String> {
    let open = claim.value.spec.volume_name.is_empty().then(|| term::OPEN.to_owned());
    let is_waiting = open.is_none() && claim.value.status.phase != "Bound";
    let awaiting = is_waiting.then(|| term::awaiting(&claim.value.spec.volume_name));
    let driven = csi::concerns(&claim.value).then(|| term::DRIVEN.to_owned());
    let (has, wants) = (&claim.value.status.capacity, &claim.value.spec.resources.requests);
    let grows = has.get("storage").is_some_and(|has| Some(has) < wants.get("storage"));
    let growing = grows.then(|| term::GROWING.to_owned());
    let source = skiff_proto::storage::source_claim(&claim.value).filter(|_| open.is_some());
    let clone = source.map(|source| term::clone_of(claim.object.namespace(), source));
    let states = [open, awaiting, driven, growing, clone, leaving(&claim.object)];
    let classes = csi::attributes_classes_of_claim(&claim.value);
    states.into_iter().flatten().chain(classes.into_iter().map(term::attributes_class)).collect()
}

fn leaving(object: &Object) -> Option<String> {
    object.is_terminating().then(|| term::leaving(object.namespace()))
}

fn for_whom(volume: &Entry<PersistentVolume>) -> Vec<String> {
    let spec = &volume.value.spec;
    let kept = spec.claim_ref.as_ref().map(|claim| term::kept(&claim.namespace, &claim.name));
    let whom = kept.unwrap_or_else(|| term::free(&spec.storage_class_name));
    let folder = spec.csi.as_ref().map(|csi| &csi.volume_handle);
    let named = folder.filter(|folder| *folder != volume.object.name());
    let named = named.map(|folder| term::folder(folder));
    let driven = csi::is_going(&volume.value).then(|| term::DRIVEN.to_owned());
    let more = named.into_iter().chain(driven).chain(leaving(&volume.object));
    let classes = csi::attributes_classes_of_volume(&volume.value);
    let classes = classes.into_iter().map(term::attributes_class);
    std::iter::once(whom).chain(more).chain(classes).collect()
}

fn of_volume(attachment: &Entry<VolumeAttachment>) -> Vec<String> {
    vec![term::volume(&attachment.value.spec.source.persistent_volume_name)]
}

fn pod_terms(pod: &Pod) -> Vec<String> {
    let mut terms = vec![owner_term(&pod.object)];
    if !pod.value.node_name.is_empty() {
        terms.push(term::node(&pod.value.node_name));
    }
    if pod.value.phase.is_terminal() && !pod.object.is_terminating() {
        terms.push(term::ENDED.to_owned());
    }
    let namespace = pod.object.namespace();
    terms.extend(pod.value.claims.iter().map(|claim| term::claim(namespace, claim)));
    if let Some(claims) = &pod.value.device_claims {
        terms.extend(claims.names.iter().map(|name| term::device_claim(namespace, name)));
        terms.extend(
            claims.awaited_templates.iter().map(|name| term::claim_template(namespace, name)),
        );
    }
    terms.extend(pod.object.labels().iter().map(|(k, v)| term::label(namespace, k, v)));
    terms
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod;

    #[test]
    fn a_pod_is_found_by_owner_node_and_labels() {
        let owned = pod(json!({
            "metadata": {"name": "p", "namespace": "shop", "labels": {"app": "web"},
                "ownerReferences": [{"uid": "other"}, {"uid": "rs", "controller": true}]},
            "spec": {"nodeName": "n1"}
        }));
        assert_eq!(pod_terms(&owned), ["owner/rs", "node/n1", "label/shop/app=web"]);
        let orphan = pod(json!({"metadata": {"name": "p", "namespace": "shop"}}));
        assert_eq!(pod_terms(&orphan), ["orphan/shop"]);
    }
}
