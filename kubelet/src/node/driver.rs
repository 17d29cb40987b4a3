//! Registers the Node and keeps its status true: written when it changed, and otherwise only
//! every few minutes.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::event::Recorder;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::cidr::Cidr;
use skiff_kit::edge;
use skiff_proto::model::{INGRESS_PORTS, MACHINE_KEY, Node, NodeStatus};
use skiff_proto::node::conditions::{COMPONENT_FAILING, DNS_UNAVAILABLE, POLICY_UNAVAILABLE};
use skiff_proto::phrases::kubelet::{CANNOT_START, NOT_TESTED, RUNTIME_DOWN};
use skiff_proto::{Status, resource};
use skiff_volume::trash::Trash;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::object_watch::ObjectWatch;
use super::status::{Input, LIMITS_UNAVAILABLE, beat, failures, node_status};
use super::volumes::{NodePaths, Told};
use crate::admission::pressure::NodePressure;
use crate::config::Config;
use crate::config::eviction::Pressure;
use crate::device::Devices;
use crate::host::capacity::{Machine, architecture};
use crate::pod::reference::about_node;
use crate::ports::{Network, Runtime, RuntimeError, RuntimeHealth};
use crate::volume::csi::AttachedVolumes;
use crate::worker::Workers;

const FIRST_RETRY: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(10);
/// How often the runtime is checked, for its health and for new images. Nothing is written unless
/// something changed.
const LOOK: Duration = Duration::from_secs(30);
/// A node that is not ready is looked at more often: it has just begun, or waits for its
/// runtime or network. The longer this lasts, the longer the pauses.
const LOOK_NOT_READY: Duration = Duration::from_millis(250);
const LOOK_NOT_READY_MAX: Duration = Duration::from_secs(10);
/// A runtime that hangs must not keep the node Ready, or hold up its other conditions.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_CONFLICTS: usize = 5;
/// The status code of a write while the store's disk is full.
const INSUFFICIENT_STORAGE: u16 = 507;

/// The sources of the Node's status.
pub struct NodeDeps {
    pub api: Arc<dyn Api>,
    pub runtime: Arc<dyn Runtime>,
    pub network: Arc<dyn Network>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub pressure: Arc<NodePressure>,
    pub devices: Arc<Devices>,
    pub attached_volumes: Arc<AttachedVolumes>,
    pub trash: Arc<Trash>,
    pub shutdown: CancellationToken,
}

pub struct Driver {
    deps: Arc<NodeDeps>,
    machine: Machine,
    /// What the API has.
    written: NodeStatus,
    written_at: Instant,
    volumes: Told,
    pub node_paths: NodePaths,
    /// Of the pods' addresses, as last seen.
    ranges: Vec<Cidr>,
    pub health: watch::Receiver<RuntimeHealth>,
}

/// True for an error that a pod can cause. A pressure condition reports it, and eviction ends it.
fn is_shortage(error: &str) -> bool {
    // containerd and the OCI runtimes pass on an errno only as the text of Go or the C library.
    let errors = [
        "no space left",
        "disk quota exceeded",
        "cannot allocate memory",
        "resource temporarily unavailable",
    ];
    errors.iter().any(|text| error.to_lowercase().contains(text))
}

async fn in_time<T>(call: impl Future<Output = Result<T, RuntimeError>>) -> Result<T, String> {
    match tokio::time::timeout(RUNTIME_TIMEOUT, call).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "containerd did not respond within {} s; restart skiff to replace it",
            RUNTIME_TIMEOUT.as_secs()
        )),
    }
}

impl Driver {
    pub fn new(deps: Arc<NodeDeps>, machine: Machine) -> Self {
        let (written, volumes) = (NodeStatus::default(), Told::default());
        let ranges = deps.network.ranges();
        let health = deps.runtime.health(&deps.config.node_name, &deps.config.cgroup_root);
        let (written_at, node_paths) = (Instant::now(), NodePaths::default());
        Self { deps, health, machine, written, written_at, volumes, node_paths, ranges }
    }

    fn target(&self) -> Target {
        Target::one(&resource::NODES, "", &self.deps.config.node_name)
    }

    /// As `register`, but false if no server answers, or if its disk is full: eviction must be able
    /// to start then.
    pub async fn registered(&mut self) -> bool {
        let done = self.try_to_register().await;
        if done.as_ref().is_err_and(|s| s.is_unavailable() || s.code == INSUFFICIENT_STORAGE) {
            return false;
        }
        if done.is_err() {
            self.register().await;
        }
        true
    }

    /// Makes or takes up the Node object; returns once it is there with its first status.
    pub async fn register(&mut self) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        while let Err(status) = self.try_to_register().await {
            let (node, wait) = (&self.deps.config.node_name, backoff.next());
            if !status.is_unavailable() {
                tracing::warn!(node, ?wait, "failed to register the node; retrying: {status}");
            }
            tokio::time::sleep(wait).await;
        }
    }

    async fn try_to_register(&mut self) -> Result<(), Status> {
        let deps = self.deps.clone();
        let done = async {
            self.take_up().await?;
            self.report(true).await
        };
        let done = edge::caught("kubelet-node", &deps.config.node_name, done).await;
        done.map_err(Status::internal).flatten()
    }

    async fn take_up(&mut self) -> Result<(), Status> {
        let options = WriteOptions::default();
        match self.deps.api.get(&self.target()).await {
            Ok(object) => {
                let node: Node = object.parse().map_err(Status::internal)?;
                self.check_key(&node)?;
                self.written = node.status;
                let ingress_ports = self.ingress_ports();
                // Labels of the configuration win; those of other people stay.
                let wanted = self.labels(|key| node.metadata.labels.contains_key(key));
                let patch = json!({"metadata": {"labels": wanted,
                    "annotations": {INGRESS_PORTS: ingress_ports}}});
                let patch = Patch::Merge(Bytes::from(patch.to_string()));
                let missing = wanted.as_object().is_some_and(|labels| {
                    labels
                        .iter()
                        .any(|(k, v)| node.metadata.labels.get(k).map(String::as_str) != v.as_str())
                });
                let told = node.metadata.annotations.get(INGRESS_PORTS);
                if missing || told != ingress_ports.as_ref() {
                    self.deps.api.patch(&self.target(), patch, &options).await?;
                }
                Ok(())
            }
            Err(status) if status.is_not_found() => {
                // Whatever an earlier Node said is to be written again.
                self.written = NodeStatus::default();
                self.volumes = Told::default();
                let body = self.new_node();
                let all = Target::all(&resource::NODES, "");
                match self.deps.api.create(&all, Bytes::from(body.to_string()), &options).await {
                    Err(status) if !status.is_already_exists() => Err(status),
                    _ => Ok(()),
                }
            }
            Err(status) => Err(status),
        }
    }

    /// Two machines of one name would fight for its pods.
    fn check_key(&self, node: &Node) -> Result<(), Status> {
        let name = &self.deps.config.node_name;
        match &self.deps.config.key {
            Some(key) if node.metadata.annotations.get(MACHINE_KEY) != Some(key) => {
                let why = "another machine has this name: set a unique name with --node-name, or remove the old node (skiff delete node NAME)";
                Err(Status::conflict(&resource::NODES, name, why))
            }
            _ => Ok(()),
        }
    }

    fn labels(&self, is_set: impl Fn(&str) -> bool) -> Value {
        let config = &self.deps.config;
        let mut labels = config.default_labels.clone();
        labels.retain(|key, _| !is_set(key));
        labels.extend(config.labels.clone());
        for (key, value) in well_known_labels(&config.node_name) {
            labels.entry(key.into()).or_insert_with(|| value.into());
        }
        json!(labels)
    }

    /// `None`: this node has no ingress.
    fn ingress_ports(&self) -> Option<String> {
        let ports: Vec<String> =
            self.deps.config.ingress_ports.iter().map(u16::to_string).collect();
        (!ports.is_empty()).then(|| ports.join(" "))
    }

    fn new_node(&self) -> Value {
        let config = &self.deps.config;
        let mut node = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": config.node_name, "labels": self.labels(|_| false)},
            "spec": {"taints": config.taints},
        });
        if let Some(key) = &config.key {
            node["metadata"]["annotations"][MACHINE_KEY] = json!(key);
        }
        if let Some(ports) = self.ingress_ports() {
            node["metadata"]["annotations"][INGRESS_PORTS] = json!(ports);
        }
        node
    }

    async fn observe(&self, volumes_in_use: Vec<String>) -> NodeStatus {
        let runtime = &self.deps.runtime;
        let (version, images) = tokio::join!(in_time(runtime.version()), in_time(runtime.images()));
        // Without this wait, every restart of skiff would briefly make the node not ready.
        let _ = tokio::time::timeout(LOOK, self.health.clone().wait_for(Option::is_some)).await;
        let health = self.health.borrow().clone();
        let has_result = health.is_some();
        let health = health.unwrap_or_else(|| Err(NOT_TESTED.into()));
        let pressure = self.deps.pressure.current();
        let failure = health.err().filter(|why| pressure.is_empty() || !is_shortage(why));
        self.publish_runtime_failure(failure.clone().filter(|_| has_result));
        let host = self.deps.config.host.borrow().clone();
        let failure = failure.map(|why| host.explain(&why));
        let network_failure = host.network_failure().or_else(|| self.deps.network.not_ready());
        let not_ready = match (&version, network_failure) {
            _ if self.deps.config.shutdown.has_begun() => Some("node is shutting down".to_owned()),
            (Err(why), _) => Some(format!("{RUNTIME_DOWN}: {why}")),
            (Ok(_), Some(why)) if failure.is_none() => Some(format!(
                "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:{why}"
            )),
            (Ok(_), _) => failure.map(|why| format!("{CANNOT_START}: {why}")),
        };
        let known = &self.written.node_info.container_runtime_version;
        let problems = self.deps.config.problems.borrow().clone();
        node_status(&Input {
            config: &self.deps.config,
            machine: &self.machine,
            pressure,
            images: &images.unwrap_or_default(),
            runtime_version: version.as_ref().unwrap_or(known),
            volumes_in_use,
            not_ready,
            policy_error: self.deps.network.policy_error(),
            limits_error: skiff_host::rootless::limits_error(),
            problems,
            previous: &self.written,
            now: SystemTime::now(),
        })
    }

    fn publish_runtime_failure(&self, failure: Option<String>) {
        self.deps.config.host.send_if_modified(|host| {
            let has_changed = host.runtime_failure != failure;
            host.runtime_failure = failure;
            has_changed
        });
    }

    async fn tell_of_volumes(&mut self) -> Result<(), Status> {
        let node_paths = self.node_paths.borrow().clone();
        let Some(news) = self.volumes.news(&self.deps, node_paths) else {
            return Ok(());
        };
        let patch = json!({"metadata": {"annotations": news}});
        let patch = Patch::Merge(Bytes::from(patch.to_string()));
        let told = self.deps.api.patch(&self.target(), patch, &WriteOptions::default()).await;
        if told.is_err() {
            self.volumes = Told::default();
        }
        told.map(drop)
    }

    async fn report(&mut self, always: bool) -> Result<(), Status> {
        self.tell_of_volumes().await?;
        let in_use = self.deps.attached_volumes.report(&self.deps.config.root_dir);
        self.write_status(always, in_use.volumes.clone()).await?;
        self.deps.attached_volumes.confirm(&in_use);
        Ok(())
    }

    async fn write_status(&mut self, always: bool, in_use: Vec<String>) -> Result<(), Status> {
        let mut status = self.observe(in_use).await;
        self.deps.devices.advertise(&mut status);
        let due = self.written_at.elapsed() >= self.deps.config.status_report_interval;
        if status == self.written && !always && !due {
            return Ok(());
        }
        if always || due {
            status = beat(status, SystemTime::now());
        }
        let mut body = json!({ "status": status });
        if status.volumes_in_use.is_empty() {
            // What a patch leaves out stays.
            body["status"]["volumesInUse"] = Value::Null;
        }
        // Others may have added external ones since: a list in a patch replaces the whole.
        if status.addresses == self.written.addresses
            && let Some(status) = body["status"].as_object_mut()
        {
            status.remove("addresses");
        }
        let mut conflicts = 0;
        while let Err(error) = self.patch_status(body.clone()).await {
            conflicts += 1;
            if !error.is_conflict() || conflicts == MAX_CONFLICTS {
                return Err(error);
            }
        }
        self.tell_change(&status);
        self.tell_pressure(&status);
        self.record_failures(&status);
        self.written = status;
        self.written_at = Instant::now();
        Ok(())
    }

    /// A merge patch replaces the whole list, so this adds the current conditions of other writers.
    async fn patch_status(&self, mut body: Value) -> Result<(), Status> {
        let node: Value =
            self.deps.api.get(&self.target()).await?.parse().map_err(Status::internal)?;
        body["metadata"]["resourceVersion"] = node["metadata"]["resourceVersion"].clone();
        super::extended::make_allocatable(&mut body["status"], &node["status"]);
        if let Some(own) = body["status"]["conditions"].as_array_mut() {
            let mut others = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
            others.retain(|c| {
                c["type"] != POLICY_UNAVAILABLE
                    && c["type"] != LIMITS_UNAVAILABLE
                    && c["reason"] != COMPONENT_FAILING
                    && own.iter().all(|own| own["type"] != c["type"])
            });
            own.splice(..0, others);
        }
        let (target, patch) =
            (self.target().subresource("status"), Patch::Merge(body.to_string().into()));
        self.deps.api.patch(&target, patch, &WriteOptions::default()).await.map(drop)
    }

    /// A node under pressure takes no new pods, and its own log is where people look first.
    fn tell_pressure(&self, new: &NodeStatus) {
        let on = |status: &NodeStatus, type_: &str| {
            status.conditions.iter().any(|c| c.type_ == type_ && c.status == "True")
        };
        let node = &self.deps.config.node_name;
        for pressure in Pressure::ALL {
            let type_ = pressure.name();
            match (on(&self.written, type_), on(new, type_)) {
                (false, true) => {
                    tracing::warn!(node, "{type_}, rejecting new pods until the pressure ends");
                }
                (true, false) => tracing::info!(node, "{type_} cleared"),
                _ => continue,
            }
            let reason = pressure.event(on(new, type_));
            let text = format!("Node {node} status is now: {reason}");
            self.deps.recorder.normal(&about_node(&self.deps.config), reason, text);
        }
    }

    /// Records an Event for each component that has begun to fail, or has recovered.
    fn record_failures(&self, new: &NodeStatus) {
        let has = |status, type_: &str| failures(status).any(|known| known.type_ == type_);
        let (recorder, node) = (&self.deps.recorder, about_node(&self.deps.config));
        for begun in failures(new).filter(|failure| !has(&self.written, &failure.type_)) {
            recorder.warning(&node, &begun.type_, &*begun.message);
        }
        for ended in failures(&self.written).filter(|failure| !has(new, &failure.type_)) {
            let text = format!("The condition {} has cleared", ended.type_);
            recorder.normal(&node, "ComponentRecovered", text);
        }
    }

    fn tell_change(&self, new: &NodeStatus) {
        let ready = |status: &NodeStatus| {
            status.conditions.iter().find(|c| c.type_ == "Ready").map(|c| c.status.clone())
        };
        if ready(new) == ready(&self.written) {
            return;
        }
        let name = &self.deps.config.node_name;
        let reason =
            if ready(new).as_deref() == Some("True") { "NodeReady" } else { "NodeNotReady" };
        let text = format!("Node {name} status is now: {reason}");
        self.deps.recorder.normal(&about_node(&self.deps.config), reason, text);
    }

    /// Looks at the machine now and then, for as long as the kubelet runs, and at once when the pod network's
    /// configuration has changed. When the node gets other ranges, each of `pods` checks its addresses.
    pub async fn run(mut self, pods: Arc<Workers>) {
        let deps = self.deps.clone();
        let NodeDeps { api, config, shutdown, network, .. } = &*deps;
        let own =
            ObjectWatch::follow(api.clone(), &resource::NODES, "", &config.node_name, shutdown);
        let (mut not_ready_since, mut retry) = (None, None);
        let (mut problems, mut node_paths) = (config.problems.clone(), self.node_paths.subscribe());
        let mut lacks_dns = problems.borrow().contains_key(DNS_UNAVAILABLE);
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            let ready = skiff_proto::Condition::is_ready;
            if self.written.conditions.iter().any(ready) {
                not_ready_since = None;
            } else {
                not_ready_since.get_or_insert_with(Instant::now);
            }
            // After a failed write, the API may have any status.
            let mut always = retry.is_some();
            let pause = pause(not_ready_since.map(|since| since.elapsed()));
            tokio::select! {
                () = tokio::time::sleep(retry.take().unwrap_or(pause)) => {}
                () = network.changed() => {
                    let before = std::mem::replace(&mut self.ranges, network.ranges());
                    if before != self.ranges {
                        pods.wake_all();
                    }
                }
                Ok(()) = problems.changed() => {
                    let lacked_dns = lacks_dns;
                    lacks_dns = problems.borrow().contains_key(DNS_UNAVAILABLE);
                    if lacked_dns && !lacks_dns {
                        pods.wake_all();
                    }
                }
                () = config.shutdown.news() => {}
                () = deps.pressure.changed() => {}
                () = deps.attached_volumes.changed() => {}
                () = deps.devices.changed() => {}
                Ok(()) = self.health.changed() => {}
                Ok(()) = node_paths.changed() => {}
                () = own.unknown.notified() => always = true,
                () = own.deleted.notified() => {
                    tracing::info!(node = config.node_name, "the Node was deleted; registering again");
                    self.register().await;
                }
            }
            let reported = self.report(always);
            let reported = edge::caught("kubelet-node", &config.node_name, reported).await;
            match reported.map_err(Status::internal).flatten() {
                Ok(()) => backoff.reset(),
                Err(status) if status.is_not_found() => self.register().await,
                Err(status) => {
                    if !status.is_unavailable() {
                        tracing::warn!("failed to update the node status; retrying: {status}");
                    }
                    retry = Some(backoff.next());
                }
            }
        }
    }
}

/// Until the next look at a node that has been not ready for this long.
fn pause(not_ready: Option<Duration>) -> Duration {
    not_ready.map_or(LOOK, |since| (since / 4).clamp(LOOK_NOT_READY, LOOK_NOT_READY_MAX))
}

/// Selectors of older manifests name the beta ones, which upstream's nodes have to this day.
fn well_known_labels(node_name: &str) -> [(&str, &str); 5] {
    [
        ("kubernetes.io/hostname", node_name),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", architecture()),
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", architecture()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_of_any_age_find_the_node() {
        let labels = std::collections::BTreeMap::from(well_known_labels("n1"));
        assert_eq!(labels["kubernetes.io/hostname"], "n1");
        for name in ["os", "arch"] {
            let (today, before) =
                (format!("kubernetes.io/{name}"), format!("beta.kubernetes.io/{name}"));
            assert_eq!(labels[today.as_str()], labels[before.as_str()]);
        }
    }

    #[test]
    fn looks_become_rare_the_longer_nothing_changes() {
        let after = |seconds| pause(Some(Duration::from_secs(seconds)));
        assert_eq!(pause(None), LOOK);
        assert_eq!(after(0), LOOK_NOT_READY);
        assert_eq!(after(8), Duration::from_secs(2));
        assert_eq!(after(3600), LOOK_NOT_READY_MAX);
    }
}
