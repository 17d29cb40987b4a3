//! Follows the objects that have names, and the configuration.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::event::{Recorder, reference};
use skiff_client::watcher::{Step, Watcher};
use skiff_client::{Api, ListOptions, Target, WatchEvent};
use skiff_kit::panics;
use skiff_proto::model::{ConfigMap, EndpointSlice, Pod, Service};
use skiff_proto::resolv_conf::{ClusterDns, ResolvConf};
use skiff_proto::{FieldSelector, Object, ObjectKey, Resource, resource};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::resolver::Resolver;
use crate::settings::Settings;

const NAMESPACE: &str = "kube-system";
const CONFIG_MAP: &str = "skiff-dns";
const COMPONENT: &str = "skiff-dns";
/// Without a server, an agent lists from its offline cache, which may lack the newest Services. So the first lists
/// wait this long for one, which is less than a resolver's timeout.
const SERVER_WAIT: Duration = Duration::from_secs(3);
const SERVER_RETRY: Duration = Duration::from_millis(100);

/// One kind of object: what becomes of a change, and what is known of it.
trait Follow: Send + Sync + 'static {
    /// `None`: it is gone.
    fn set(&self, key: &ObjectKey, object: Option<&Object>) -> Result<(), serde_json::Error>;
    fn known(&self) -> Vec<ObjectKey>;
}

/// Follows everything until `shutdown`. Returns when each collection has been listed once.
pub async fn sync(
    api: &Arc<dyn Api>,
    resolver: &Arc<Resolver>,
    config: &Config,
    shutdown: &CancellationToken,
) {
    let _ = tokio::time::timeout(SERVER_WAIT, reachable(&**api)).await;
    let mut left = start(api, resolver, config, shutdown);
    if left.wait_for(|left| *left == 0).await.is_ok() {
        resolver.change().synced = true;
    }
}

async fn reachable(api: &dyn Api) {
    while api.version().await.is_err_and(|status| status.is_unavailable()) {
        tokio::time::sleep(SERVER_RETRY).await;
    }
}

/// Returns the number of collections that have not been listed yet.
fn start(
    api: &Arc<dyn Api>,
    resolver: &Arc<Resolver>,
    config: &Config,
    shutdown: &CancellationToken,
) -> watch::Receiver<usize> {
    let (left, seen) = watch::channel(0);
    let left = Arc::new(left);
    let follow = |resource: Resource, namespace: &str, fields: &str, kind: Box<dyn Follow>| {
        let target = Target::all(&resource, namespace);
        let fields = FieldSelector::parse(fields).unwrap_or_default();
        let selection = ListOptions { fields, ..Default::default() };
        let watcher = Watcher::new(api.clone(), target, selection);
        left.send_modify(|left| *left += 1);
        let left = left.clone();
        skiff_kit::spawn(shutdown.clone().run_until_cancelled_owned(async move {
            run(watcher, &resource, &*kind, || left.send_modify(|left| *left -= 1)).await;
        }));
    };
    let of = || resolver.clone();
    follow(resource::NAMESPACES, "", "", Box::new(Namespaces(of())));
    follow(resource::SERVICES, "", "", Box::new(Services(of())));
    follow(resource::ENDPOINT_SLICES, "", "", Box::new(Slices(of())));
    let pods = Pods {
        resolver: of(),
        servers: config.listen.iter().map(|at| at.ip()).collect(),
        domain: config.domain.clone(),
        resolv_conf: config.resolv_conf.clone(),
    };
    // Only pods of this node ask this server.
    let here = format!("spec.nodeName={}", config.node_name);
    follow(resource::PODS, "", &here, Box::new(pods));
    let settings = Settled {
        resolver: of(),
        recorder: Recorder::new(api.clone(), COMPONENT, &config.node_name),
    };
    let named = format!("metadata.name={CONFIG_MAP}");
    follow(resource::CONFIG_MAPS, NAMESPACE, &named, Box::new(settings));
    seen
}

async fn run(mut watcher: Watcher, resource: &Resource, kind: &dyn Follow, listed: impl FnOnce()) {
    let mut listed = Some(listed);
    loop {
        match watcher.next().await {
            Step::Listed(objects) => {
                let there: HashSet<ObjectKey> = objects.iter().map(|object| object.key()).collect();
                for gone in kind.known().iter().filter(|key| !there.contains(*key)) {
                    apply(resource, kind, gone, None);
                }
                objects.iter().for_each(|o| apply(resource, kind, &o.key(), Some(o)));
                if let Some(listed) = listed.take() {
                    listed();
                }
            }
            Step::Event(WatchEvent::Added(object) | WatchEvent::Modified(object)) => {
                apply(resource, kind, &object.key(), Some(&object));
            }
            Step::Event(WatchEvent::Deleted(object)) => apply(resource, kind, &object.key(), None),
            Step::Event(WatchEvent::Bookmark { .. }) => {}
        }
    }
}

/// An object that cannot be read keeps the names that it had.
fn apply(resource: &Resource, kind: &dyn Follow, key: &ObjectKey, object: Option<&Object>) {
    let applied = panics::catch(|| {
        panics::drill("dns", format_args!("{resource} {key}"));
        kind.set(key, object)
    });
    match applied {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%resource, %key, %error, "cannot decode an object"),
        Err(panicked) => panicked.tell("dns", format_args!("{resource} {key}")),
    }
}

struct Namespaces(Arc<Resolver>);

impl Follow for Namespaces {
    fn set(&self, key: &ObjectKey, object: Option<&Object>) -> Result<(), serde_json::Error> {
        self.0.change().zone.set_namespace(&key.name, object.is_some());
        Ok(())
    }

    fn known(&self) -> Vec<ObjectKey> {
        self.0.directory().zone.namespaces()
    }
}

struct Services(Arc<Resolver>);

impl Follow for Services {
    fn set(&self, key: &ObjectKey, object: Option<&Object>) -> Result<(), serde_json::Error> {
        let service = object.map(|object| object.parse::<Service>()).transpose()?;
        self.0.change().zone.set_service(key, service.as_ref());
        Ok(())
    }

    fn known(&self) -> Vec<ObjectKey> {
        self.0.directory().zone.services()
    }
}

struct Slices(Arc<Resolver>);

impl Follow for Slices {
    fn set(&self, key: &ObjectKey, object: Option<&Object>) -> Result<(), serde_json::Error> {
        let slice = object.map(|object| object.parse::<EndpointSlice>()).transpose()?;
        self.0.change().zone.set_slice(key, slice.as_ref());
        Ok(())
    }

    fn known(&self) -> Vec<ObjectKey> {
        self.0.directory().zone.slices()
    }
}

/// Their search lists, as the kubelet writes them.
struct Pods {
    resolver: Arc<Resolver>,
    servers: Vec<IpAddr>,
    domain: String,
    resolv_conf: PathBuf,
}

impl Follow for Pods {
    fn set(&self, key: &ObjectKey, object: Option<&Object>) -> Result<(), serde_json::Error> {
        let pod = object.map(|object| object.parse::<Pod>()).transpose()?;
        // One on the host's network has no address of its own, one that has ended none any more.
        let pod = pod.filter(|pod| !pod.spec.host_network && !pod.status.has_ended());
        let Some(pod) = pod else {
            self.resolver.change().pods.set(key, "", Vec::new(), &[]);
            return Ok(());
        };
        let addresses = pod.status.pod_ips.iter().filter_map(|ip| ip.ip.parse().ok()).collect();
        let host = skiff_kit::text::read(&self.resolv_conf, skiff_kit::text::Format::Commented)
            .unwrap_or_default();
        let cluster = ClusterDns { servers: &self.servers, domain: &self.domain };
        let (conf, _) =
            ResolvConf::of_pod(&pod.spec, &key.namespace, cluster, &ResolvConf::parse(&host));
        self.resolver.change().pods.set(key, &pod.metadata.uid, addresses, &conf.searches);
        Ok(())
    }

    fn known(&self) -> Vec<ObjectKey> {
        self.resolver.directory().pods.keys()
    }
}

/// The configuration. One that has a fault is told, and the one before stays.
struct Settled {
    resolver: Arc<Resolver>,
    recorder: Recorder,
}

impl Follow for Settled {
    fn set(&self, _: &ObjectKey, object: Option<&Object>) -> Result<(), serde_json::Error> {
        let config_map = object.map(|object| object.parse::<ConfigMap>()).transpose()?;
        let ConfigMap { data, binary_data, .. } = config_map.unwrap_or_default();
        match Settings::read(&data) {
            Ok(settings) => {
                let mut ignored = settings.install(&mut self.resolver.change());
                ignored.extend(
                    binary_data.keys().map(|key| {
                        format!("binaryData: {key} is not read, so save it as UTF-8 text")
                    }),
                );
                if let Some(object) = object.filter(|_| !ignored.is_empty()) {
                    let entries = ignored.join("; ");
                    tracing::warn!(
                        "ignoring entries of ConfigMap {NAMESPACE}/{CONFIG_MAP}: {entries}"
                    );
                    self.recorder.warning(&reference(object), "EntriesIgnored", entries);
                }
                self.resolver.forwarder().configure(settings.upstreams, settings.domains);
                // What others said before is not what these would say.
                self.resolver.cache().clear();
            }
            Err(faults) => {
                let words = format!("keeping the previous configuration: {}", faults.join("; "));
                tracing::warn!("ConfigMap {NAMESPACE}/{CONFIG_MAP} cannot be used: {words}");
                if let Some(object) = object {
                    self.recorder.warning(&reference(object), "InvalidConfiguration", words);
                }
            }
        }
        Ok(())
    }

    /// Asked for with each list: one that is gone is taken back then.
    fn known(&self) -> Vec<ObjectKey> {
        vec![ObjectKey::new(NAMESPACE, CONFIG_MAP)]
    }
}
