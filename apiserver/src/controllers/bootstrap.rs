//! What every cluster has from its first second, and has again when somebody deletes it: the
//! default namespaces, the `kubernetes` Service through which pods reach the API server, the Service
//! of the cluster's DNS, the class of volumes that are folders of a node, the priorities of what the
//! cluster cannot be without, and whom servers of other groups may believe.
//!
//! A start does not depend on it. A full disk, above all, must not keep the server from serving
//! what is there and from deleting it, so what cannot be made now is tried again.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SelectAll, select_all};
use futures_util::{Stream, StreamExt};
use serde_json::{Value, json};
use skiff_client::{Api, Patch, Target, WatchEvent, WatchOptions, WatchStream, WriteOptions};
use skiff_kinds::SYSTEM_PRIORITIES;
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_kit::pki::Ca;
use skiff_proto::resource::{
    CONFIG_MAPS, ENDPOINT_SLICES, ENDPOINTS, NAMESPACES, PRIORITY_CLASSES, ROLES, SERVICES,
    STORAGE_CLASSES,
};
use skiff_proto::status::reason::INVALID;
use skiff_proto::storage::{IS_DEFAULT_CLASS, LOCAL};
use skiff_proto::{Object, Resource, Status};
use tokio::sync::watch;

use crate::authn::User;
use crate::config::SERVICE_PORT;
use crate::egress::aggregated::AGGREGATOR;
use crate::registry::Registry;

const DEFAULT_NAMESPACES: &[&str] = &["default", "kube-system", "kube-node-lease", "kube-public"];
const NAME: &str = "kubernetes";
/// Upstream's name, by which people and programs look for it, whatever answers there.
const DNS_NAME: &str = "kube-dns";
const DNS_NAMESPACE: &str = "kube-system";
const SYSTEM: &str = "kube-system";
/// Upstream's name, which those servers look for.
const AUTHENTICATION: &str = "extension-apiserver-authentication";
const STORAGE_CLASS: &str = "skiff-local";
/// Between two tries. No event tells that a disk has space again.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LAST_PAUSE: Duration = Duration::from_secs(10);
/// After an answer that the same object will get again, until something else has changed.
const REFUSED_PAUSE: Duration = Duration::from_secs(300);

/// Makes what is missing, as far as that is possible now, and keeps it there until the server
/// stops.
pub async fn start(registry: &Arc<Registry>) {
    let defaults = Defaults {
        registry: registry.clone(),
        api: registry.as_user(User::server()),
        service_ip: registry.config.service_ip(),
        advertise: registry.config.advertise,
        servers: registry.config.servers.clone(),
        cluster_dns: registry.config.cluster_dns.clone(),
    };
    if let Err(status) = defaults.make().await {
        tracing::warn!("cannot create the default objects, retrying: {status}");
    }
    let shutdown = registry.config.shutdown.clone();
    skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        while let Err(panicked) = panics::caught(defaults.keep()).await {
            panicked.tell("apiserver", "the default objects");
            tokio::time::sleep(backoff.next()).await;
        }
    }));
}

/// The default, until another one is annotated later.
fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": STORAGE_CLASS, "annotations": {IS_DEFAULT_CLASS: "true"}},
        "provisioner": LOCAL,
        "reclaimPolicy": "Delete",
        "allowVolumeExpansion": true,
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

fn priority_class(name: &str, value: i64) -> Value {
    let description = match name {
        "system-node-critical" => "The highest priority, for pods that their node needs to work.",
        _ => "For pods that the cluster needs to work, and that can run on any node.",
    };
    json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
        "metadata": {"name": name}, "value": value, "description": description,
    })
}

struct Defaults {
    registry: Arc<Registry>,
    api: Arc<dyn Api>,
    service_ip: IpAddr,
    advertise: Option<(IpAddr, u16)>,
    servers: Option<watch::Receiver<Vec<SocketAddr>>>,
    cluster_dns: Vec<IpAddr>,
}

impl Defaults {
    /// Whatever wakes it, it looks at everything anew: the event itself says no more than when.
    async fn keep(&self) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        loop {
            match self.watch_and_make().await {
                Ok(()) => backoff.reset(),
                Err(status) => tracing::debug!("watching the default objects: {status}"),
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }

    /// Until a watch ends, which is no failure.
    async fn watch_and_make(&self) -> Result<(), Status> {
        let mut changes = self.changes().await?;
        let mut servers = self.servers.clone();
        let mut authority = self.registry.config.join.as_ref().map(|join| join.ca.clone());
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        loop {
            let pause = match self.make().await {
                Ok(()) => None,
                Err(status) => {
                    tracing::debug!("cannot reconcile the default objects, retrying: {status}");
                    Some(if status.is(INVALID) { REFUSED_PAUSE } else { backoff.next() })
                }
            };
            let change = match pause {
                None => {
                    backoff.reset();
                    next(&mut changes, &mut servers, &mut authority).await
                }
                Some(pause) => {
                    let change = next(&mut changes, &mut servers, &mut authority);
                    let change = tokio::time::timeout(pause, change).await;
                    change.unwrap_or(Some(()))
                }
            };
            if change.is_none() {
                return Ok(());
            }
        }
    }

    /// An item for every change that may have taken something away.
    async fn changes(&self) -> Result<impl Stream<Item = ()> + Unpin + use<>, Status> {
        let mut watches = vec![
            self.watch(&NAMESPACES, "", "").await?,
            self.watch(&STORAGE_CLASSES, "", STORAGE_CLASS).await?,
            self.watch(&PRIORITY_CLASSES, "", "").await?,
            self.watch(&CONFIG_MAPS, SYSTEM, AUTHENTICATION).await?,
        ];
        if self.advertise.is_some() {
            for resource in [&SERVICES, &ENDPOINTS, &ENDPOINT_SLICES] {
                watches.push(self.watch(resource, "default", NAME).await?);
            }
        }
        if !self.cluster_dns.is_empty() {
            watches.push(self.watch(&SERVICES, DNS_NAMESPACE, DNS_NAME).await?);
        }
        // One that ends takes all with it, so that none is missed from then on.
        let end = || futures_util::stream::once(async { None });
        let ending = |watch: WatchStream| watch.map(Some).chain(end()).boxed();
        let all: SelectAll<_> = select_all(watches.into_iter().map(ending));
        let changes = all.take_while(|event| std::future::ready(matches!(event, Some(Ok(_)))));
        let changes = changes.filter_map(|event| {
            let counts = match event {
                Some(Ok(WatchEvent::Deleted(_))) => true,
                Some(Ok(WatchEvent::Modified(object))) => object.namespace() == "default",
                _ => false,
            };
            std::future::ready(counts.then_some(()))
        });
        Ok(changes)
    }

    async fn watch(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<WatchStream, Status> {
        let target = Target::one(resource, namespace, name);
        self.api.watch(&target, &WatchOptions::default()).await
    }

    /// Makes what is missing, and tries all of it before it tells of the first failure.
    async fn make(&self) -> Result<(), Status> {
        let mut made = Ok(());
        for name in DEFAULT_NAMESPACES {
            let mut namespace =
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
            // Only a new cluster lacks this namespace.
            if *name == SYSTEM {
                let enabled = self.registry.config.use_service_account_credentials.unwrap_or(true);
                namespace["metadata"]["annotations"]
                    [skiff_proto::USE_SERVICE_ACCOUNT_CREDENTIALS] = enabled.to_string().into();
                namespace["metadata"]["annotations"][skiff_proto::CHECK_OWNER_NAMESPACES_SINCE] =
                    "1970-01-01T00:00:00Z".into();
            }
            made = made.and(self.ensure(&NAMESPACES, "", name, namespace).await);
        }
        // Early: a Service that asks for no address may be given any that is free.
        if !self.cluster_dns.is_empty() {
            made = made.and(self.ensure_dns_service().await);
        }
        if self.registry.config.default_storage_class {
            let class = storage_class();
            made = made.and(self.ensure(&STORAGE_CLASSES, "", STORAGE_CLASS, class).await);
        }
        for (name, value) in SYSTEM_PRIORITIES {
            let class = priority_class(name, value);
            made = made.and(self.ensure(&PRIORITY_CLASSES, "", name, class).await);
        }
        if let Some(join) = &self.registry.config.join {
            let authority = join.ca.borrow().cert_pem.clone();
            made = made.and(self.ensure_authentication(&authority).await);
        }
        if let Some((address, port)) = self.advertise {
            made = made.and(self.ensure_service(port).await);
            let addresses = self.addresses(address, port);
            if !addresses.is_empty() {
                made = made.and(self.put(&ENDPOINTS, endpoints(&addresses, port)).await);
                made = made.and(self.put(&ENDPOINT_SLICES, slice(&addresses, port)).await);
            }
        }
        made
    }

    /// Of all API servers, so that each writes the same. Endpoints have one port: servers with another one are left out.
    /// Empty before they are known.
    fn addresses(&self, own: IpAddr, port: u16) -> Vec<IpAddr> {
        let Some(servers) = &self.servers else { return vec![own] };
        let like =
            |server: &&SocketAddr| server.port() == port && server.is_ipv4() == own.is_ipv4();
        servers.borrow().iter().filter(like).map(SocketAddr::ip).collect()
    }

    /// Makes it unless it is there.
    async fn ensure(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        object: Value,
    ) -> Result<(), Status> {
        let target = Target::one(resource, namespace, name);
        match self.api.get(&target).await {
            Err(status) if status.is_not_found() => {}
            other => return other.map(drop),
        }
        let json = Bytes::from(object.to_string());
        let all = Target::all(resource, namespace);
        match self.api.create(&all, json, &WriteOptions::default()).await {
            // Another server was faster. For a Service, the error says that its IP is taken.
            Err(_) if self.api.get(&target).await.is_ok() => Ok(()),
            other => other.map(drop),
        }
    }

    /// The Service, with the port that this server has now.
    async fn ensure_service(&self, port: u16) -> Result<(), Status> {
        let wanted = service(self.service_ip, port);
        let target = Target::one(&SERVICES, "default", NAME);
        let found = match self.api.get(&target).await {
            Err(status) if status.is_not_found() => {
                return self.ensure(&SERVICES, "default", NAME, wanted).await;
            }
            other => other?,
        };
        let found: Value = found.parse().map_err(Status::internal)?;
        let spec = json!({"type": wanted["spec"]["type"], "ports": wanted["spec"]["ports"]});
        if spec["type"] == found["spec"]["type"] && spec["ports"] == found["spec"]["ports"] {
            return Ok(());
        }
        let patch = Bytes::from(json!({"spec": spec}).to_string());
        self.api.patch(&target, Patch::Merge(patch), &WriteOptions::default()).await.map(drop)
    }

    /// What servers of other groups read to know who asks them, and the role by which they may.
    async fn ensure_authentication(&self, authority: &str) -> Result<(), Status> {
        let role = authentication_reader();
        self.ensure(&ROLES, SYSTEM, "extension-apiserver-authentication-reader", role).await?;
        let wanted = authentication(authority);
        self.ensure(&CONFIG_MAPS, SYSTEM, AUTHENTICATION, wanted.clone()).await?;
        let target = Target::one(&CONFIG_MAPS, SYSTEM, AUTHENTICATION);
        let found: Value = self.api.get(&target).await?.parse().map_err(Status::internal)?;
        if found["data"] == wanted["data"] {
            return Ok(());
        }
        let patch = Bytes::from(json!({"data": wanted["data"]}).to_string());
        self.api.patch(&target, Patch::Merge(patch), &WriteOptions::default()).await.map(drop)
    }

    /// The Service, with the addresses of both families if the cluster has both now.
    async fn ensure_dns_service(&self) -> Result<(), Status> {
        let wanted = dns_service(&self.cluster_dns);
        self.ensure(&SERVICES, DNS_NAMESPACE, DNS_NAME, wanted.clone()).await?;
        let target = Target::one(&SERVICES, DNS_NAMESPACE, DNS_NAME);
        let found: Value = self.api.get(&target).await?.parse().map_err(Status::internal)?;
        let (wanted, found) = (&wanted["spec"], &found["spec"]);
        // The first address stays as long as the Service does.
        if found["clusterIP"] != wanted["clusterIP"] || found["clusterIPs"] == wanted["clusterIPs"]
        {
            return Ok(());
        }
        let families = ["clusterIPs", "ipFamilies", "ipFamilyPolicy"];
        let spec: Value = families.iter().map(|key| (*key, wanted[*key].clone())).collect();
        let patch = Bytes::from(json!({"spec": spec}).to_string());
        self.api.patch(&target, Patch::Merge(patch), &WriteOptions::default()).await.map(drop)
    }

    /// Makes it what it should be: this server may have moved.
    async fn put(&self, resource: &Resource, object: Value) -> Result<(), Status> {
        let options = WriteOptions::default();
        let json = Bytes::from(object.to_string());
        let target = Target::one(resource, "default", NAME);
        // Even an update that changes nothing calls webhooks, which are unreachable during startup.
        if self.api.get(&target).await.is_ok_and(|found| has_fields(&found, &object)) {
            return Ok(());
        }
        match self.api.update(&target, json.clone(), &options).await {
            Err(status) if status.is_not_found() => {
                let target = Target::all(resource, "default");
                self.api.create(&target, json, &options).await.map(drop)
            }
            other => other.map(drop),
        }
    }
}

/// True if `found` has the labels of `wanted`, and all its fields outside the metadata.
fn has_fields(found: &Object, wanted: &Value) -> bool {
    let found: Value = found.parse().unwrap_or_default();
    wanted.as_object().into_iter().flatten().all(|(key, value)| match key.as_str() {
        "metadata" => found[key]["labels"] == value["labels"],
        _ => found[key] == *value,
    })
}

fn service(ip: IpAddr, port: u16) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": NAME, "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip], "sessionAffinity": "None",
            "ports": [{"name": "https", "port": SERVICE_PORT, "protocol": "TCP", "targetPort": port}],
        },
    })
}

/// Upstream's keys.
fn authentication(authority: &str) -> Value {
    let names = json!([AGGREGATOR]).to_string();
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": AUTHENTICATION, "namespace": SYSTEM},
        "data": {
            "client-ca-file": authority,
            "requestheader-client-ca-file": authority,
            "requestheader-allowed-names": names,
            "requestheader-username-headers": r#"["X-Remote-User"]"#,
            "requestheader-uid-headers": r#"["X-Remote-Uid"]"#,
            "requestheader-group-headers": r#"["X-Remote-Group"]"#,
            "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
        },
    })
}

fn authentication_reader() -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role",
        "metadata": {"name": "extension-apiserver-authentication-reader", "namespace": SYSTEM},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"],
            "resourceNames": [AUTHENTICATION], "verbs": ["get", "list", "watch"]}],
    })
}

/// Its server is on each node at this very address: no proxy is to send its packets elsewhere.
fn dns_service(addresses: &[IpAddr]) -> Value {
    let families: Vec<&str> = addresses.iter().map(family).collect();
    let policy = if addresses.len() > 1 { "PreferDualStack" } else { "SingleStack" };
    let port = |name: &str, protocol: &str| json!({"name": name, "port": 53, "protocol": protocol, "targetPort": 53});
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": DNS_NAME, "labels": {
            "k8s-app": DNS_NAME,
            "kubernetes.io/cluster-service": "true",
            "service.kubernetes.io/service-proxy-name": "skiff-dns",
        }},
        "spec": {
            "type": "ClusterIP", "clusterIP": addresses.first(), "clusterIPs": addresses,
            "ipFamilies": families, "ipFamilyPolicy": policy,
            "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")],
        },
    })
}

/// Something has changed, of the objects, of the servers or of the authority. None: the watch of the objects has ended.
async fn next(
    changes: &mut (impl Stream<Item = ()> + Unpin),
    servers: &mut Option<watch::Receiver<Vec<SocketAddr>>>,
    authority: &mut Option<watch::Receiver<Arc<Ca>>>,
) -> Option<()> {
    tokio::select! {
        change = changes.next() => change,
        () = changed(servers) => Some(()),
        () = changed(authority) => Some(()),
    }
}

/// Never, where there is nothing to follow.
async fn changed<T>(followed: &mut Option<watch::Receiver<T>>) {
    let changed = match followed {
        Some(followed) => followed.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

fn endpoints(addresses: &[IpAddr], port: u16) -> Value {
    let addresses: Vec<Value> =
        addresses.iter().map(|address| json!({"ip": address.to_string()})).collect();
    json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {"name": NAME, "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": [{
            "addresses": addresses,
            "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        }],
    })
}

fn slice(addresses: &[IpAddr], port: u16) -> Value {
    let endpoint = |address: &IpAddr| json!({"addresses": [address.to_string()], "conditions": {"ready": true}});
    let endpoints: Vec<Value> = addresses.iter().map(endpoint).collect();
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": NAME, "labels": {"kubernetes.io/service-name": NAME}},
        "addressType": addresses.first().map_or("IPv4", family),
        "endpoints": endpoints,
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    })
}

fn family(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}
