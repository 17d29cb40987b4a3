//! Writes who has which address of the pool, and which node announces it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_client::cache::{Change, Entry};
use skiff_proto::model::{ConfigMap, Node, Service};
use skiff_proto::{ObjectKey, resource};

use super::plan::{Announcers, Observed, Plan, is_ours, networks, plan};
use super::reach::{Followed, Reach};
use crate::caches::{ANNOUNCERS, Caches};
use crate::config::Pool;
use crate::context::Context;
use crate::loadbalancer::plan::{matters, node_ips, takes_traffic};
use crate::loadbalancer::publisher::Publisher;
use crate::worker::{Activation, Controller, Reconcile, Workers};
use crate::write::{Result, Writer};

/// The only key: whose an address is can be said of all Services together alone.
const ALL: &str = "all services";

pub struct PoolController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<&'static str>>,
    publisher: Publisher,
    pool: Pool,
    own_node: String,
    reach: Arc<Reach>,
}

impl PoolController {
    /// The controller, and what follows its nodes.
    pub fn with_reach(context: &Context) -> [Arc<dyn Controller>; 2] {
        let config = &context.config;
        let queue = Queue::new();
        let wake = queue.clone();
        let reach = Reach::new(move || wake.add(ALL));
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue,
            publisher: Publisher::new(context),
            pool: if config.load_balancer {
                config.load_balancer_pool.clone()
            } else {
                Pool::default()
            },
            own_node: context.config.node_name.clone(),
            reach: reach.clone(),
        });
        controller.subscribe();
        [Workers::new("loadbalancer-pool", &controller, &controller.queue), reach]
    }

    fn subscribe(self: &Arc<Self>) {
        // Without a pool nothing may be announced any more.
        self.caches.announcers.notify(self, |this, _| this.queue.add(ALL));
        if self.pool.is_empty() {
            return;
        }
        self.caches.services.notify(self, |this, change| {
            let balanced = |service: &Entry<Service>| service.value.spec.type_ == "LoadBalancer";
            if change.old.into_iter().chain(change.new).any(balanced) {
                this.queue.add(ALL);
            }
        });
        self.caches.nodes.notify(self, Self::node_changed);
        self.caches.endpoint_slices.notify(self, |this, change| {
            if this.publisher.concerns(change, is_ours) {
                this.queue.add(ALL);
            }
        });
    }

    fn node_changed(&self, change: &Change<'_, Node>) {
        let has_moved = change.old.and_then(networks) != change.new.and_then(networks);
        if has_moved || matters(change.old, change.new) {
            self.queue.add(ALL);
        }
    }

    fn observe(&self, announcers: Announcers) -> Observed {
        let (services, nodes) = (self.caches.services.list(), self.caches.nodes.list());
        let (silent, restarting) = self.reach.silent_and_restarting();
        Observed {
            endpoints: self.publisher.endpoints(&services, is_ours, true),
            ready_endpoints: self.publisher.endpoints(&services, is_ours, false),
            services,
            nodes,
            silent,
            restarting,
            announcers,
            own_node: self.own_node.clone(),
        }
    }

    /// Follows those that announce, and those that were silent until they speak again.
    fn follow(&self, observed: &Observed, announcers: &Announcers) {
        let wanted = announcers.values().chain(&observed.silent);
        let wanted: BTreeSet<&str> = wanted.map(String::as_str).collect();
        let mut followed = BTreeMap::new();
        for node in &observed.nodes {
            let (name, status) = (node.object.name(), &node.value.status);
            let port = status.daemon_endpoints.kubelet_endpoint.port;
            if takes_traffic(node)
                && port != 0
                && wanted.contains(name)
                && let Some(address) = node_ips(node, "InternalIP").first()
            {
                let is_announcing = observed.announcers.values().any(|node| node == name);
                let kubelet = SocketAddr::new(*address, port);
                followed.insert(name.to_owned(), Followed { kubelet, is_announcing });
            }
        }
        self.reach.follow(followed);
    }

    /// All addresses change hands in one write, which fails if somebody else was faster.
    async fn announce(&self, known: Option<&Entry<ConfigMap>>, wanted: &Announcers) -> Result<()> {
        let mut data: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (address, node) in wanted {
            data.entry(node).or_default().push(address.to_string());
        }
        let data: BTreeMap<&str, String> =
            data.into_iter().map(|(node, addresses)| (node, addresses.join(" "))).collect();
        let config_maps = &resource::CONFIG_MAPS;
        if let Some(known) = known {
            let write = |value: &mut Value| value["data"] = json!(data);
            self.writer.update(config_maps, &known.object, write).await?;
        } else {
            let (namespace, name) = ANNOUNCERS;
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"namespace": namespace, "name": name}, "data": data});
            self.writer.create(config_maps, namespace, &object).await?;
        }
        Ok(())
    }
}

fn read(config_map: &Entry<ConfigMap>) -> Announcers {
    let mut announcers = Announcers::new();
    for (node, addresses) in &config_map.value.data {
        let addresses = addresses.split(' ').filter_map(|address| address.parse::<IpAddr>().ok());
        announcers.extend(addresses.map(|address| (address, node.clone())));
    }
    announcers
}

impl Reconcile for PoolController {
    type Key = &'static str;
    const MAX_WORKERS: usize = 1;

    async fn reconcile(&self, _: &&'static str) -> Result<Activation> {
        let known = self.caches.announcers.get(&ObjectKey::new(ANNOUNCERS.0, ANNOUNCERS.1));
        let current = known.as_ref().map(read).unwrap_or_default();
        if self.pool.is_empty() {
            if !current.is_empty() {
                self.announce(known.as_ref(), &Announcers::new()).await?;
            }
            return Ok(Activation::default());
        }
        let observed = self.observe(current);
        let Plan { actions, announcers, moved } = plan(&observed, &self.pool);
        self.follow(&observed, &announcers);
        // First: clients may be waiting for a node that has gone.
        if announcers != observed.announcers {
            self.announce(known.as_ref(), &announcers).await?;
        }
        moved.iter().for_each(|(service, node)| self.publisher.tell_announced(service, node));
        self.publisher.execute(&actions).await?;
        Ok(Activation::of(actions.len()))
    }
}
