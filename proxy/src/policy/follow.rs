//! Watches that feed the cluster's state. Only what rules need is kept of an object, and not its JSON: an agent has all
//! pods of the cluster here.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use skiff_client::api::{Api, ListOptions, Target, WatchEvent};
use skiff_client::watcher::{Step, Watcher};
use skiff_kit::panics;
use skiff_proto::model::{self, NetworkPolicy};
use skiff_proto::{Object, ObjectKey, Resource, Selector, resource};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::builtin::{self, IngressNode};
use super::cluster::Cluster;
use super::drops::NewAddresses;
use super::guards::Baseline;
use super::model::{Pod, Policy};

/// What is known, and what of it is not written yet.
#[derive(Debug, Default)]
pub struct State {
    pub cluster: Cluster,
    /// Everything has been seen that decides.
    pub is_known: bool,
    /// Why the rules cannot be written.
    pub error: Option<String>,
    pub policies_changed: bool,
    pub pods_changed: BTreeSet<ObjectKey>,
    /// The namespaces whose pods may use any address.
    pub routing_namespaces: BTreeSet<String>,
    pub knows_routing_namespaces: bool,
    /// The sandboxes that were created since the start, and have no guard yet.
    pub new_sandboxes: BTreeSet<String>,
    /// Why an interface has no guard.
    pub guard_error: Option<String>,
    /// By sandbox.
    pub guard_baselines: HashMap<String, Baseline>,
    pub new_addresses: NewAddresses,
}

#[derive(Debug, Default)]
pub struct Shared {
    state: Mutex<State>,
    pub wake: Notify,
    pub guards_changed: Notify,
    pub errors_changed: Notify,
    /// Wakes all waiters after `is_known` was set.
    pub known: Notify,
}

impl Shared {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Sets `State::error` or `State::guard_error`.
    pub fn set_error(&self, field: fn(&mut State) -> &mut Option<String>, error: Option<String>) {
        if std::mem::replace(field(&mut self.state()), error.clone()) != error {
            self.errors_changed.notify_one();
        }
    }
}

type Read = Result<(), String>;

/// A kind that is followed: what is known of it, and how one object is taken in; none: it is gone.
#[derive(Clone, Copy)]
pub struct Followed {
    resource: fn() -> Resource,
    /// Selects the objects with this label and value.
    label: Option<(&'static str, &'static str)>,
    known: fn(&State) -> Vec<ObjectKey>,
    take: fn(&mut State, &ObjectKey, Option<&Object>) -> Read,
}

pub const POLICIES: Followed = Followed {
    resource: || resource::NETWORK_POLICIES,
    label: None,
    known: |state| state.cluster.policies.keys().cloned().collect(),
    take: take_policy,
};

pub const NAMESPACES: Followed = Followed {
    resource: || resource::NAMESPACES,
    label: None,
    known: |state| state.cluster.namespaces.keys().map(|name| ObjectKey::new("", name)).collect(),
    take: take_namespace,
};

pub const ROUTING_NAMESPACES: Followed = Followed {
    resource: || resource::NAMESPACES,
    label: Some(model::POD_ROUTING_LABEL),
    known: |state| state.routing_namespaces.iter().map(|name| ObjectKey::new("", name)).collect(),
    take: |state, key, object| {
        match object {
            Some(_) => state.routing_namespaces.insert(key.name.clone()),
            None => state.routing_namespaces.remove(&key.name),
        };
        Ok(())
    },
};

pub const PODS: Followed = Followed {
    resource: || resource::PODS,
    label: None,
    known: |state| state.cluster.pods.keys().cloned().collect(),
    take: take_pod,
};

pub const NODES: Followed = Followed {
    resource: || resource::NODES,
    label: None,
    known: |state| {
        state.cluster.ingress_nodes.keys().map(|name| ObjectKey::new("", name)).collect()
    },
    take: take_node,
};

fn take_node(state: &mut State, key: &ObjectKey, object: Option<&Object>) -> Read {
    let node = object.map(|object| object.parse::<model::Node>()).transpose();
    let new = node.map_err(|error| error.to_string())?.as_ref().and_then(IngressNode::read);
    let nodes = &mut state.cluster.ingress_nodes;
    if nodes.get(&key.name) == new.as_ref() {
        return Ok(());
    }
    match new {
        Some(node) => drop(nodes.insert(key.name.clone(), node)),
        None => drop(nodes.remove(&key.name)),
    }
    state.pods_changed.insert(builtin::key());
    Ok(())
}

fn take_policy(state: &mut State, key: &ObjectKey, object: Option<&Object>) -> Read {
    let read = |object: &Object| {
        let policy: NetworkPolicy = object.parse().map_err(|error| error.to_string())?;
        Policy::read(&policy).map_err(|error| error.to_string())
    };
    let new = object.map(read).transpose()?;
    let same = state.cluster.policies.get(key) == new.as_ref();
    match new {
        Some(policy) => drop(state.cluster.policies.insert(key.clone(), policy)),
        None => drop(state.cluster.policies.remove(key)),
    }
    state.policies_changed |= !same;
    Ok(())
}

fn take_namespace(state: &mut State, key: &ObjectKey, object: Option<&Object>) -> Read {
    let new = object.map(|object| object.labels().clone());
    let namespaces = &mut state.cluster.namespaces;
    if namespaces.get(&key.name) == new.as_ref() {
        return Ok(());
    }
    match new {
        Some(labels) => drop(namespaces.insert(key.name.clone(), labels)),
        None => drop(namespaces.remove(&key.name)),
    }
    // The rules, not the sets, record which selectors match the built-in components.
    state.policies_changed |= state.cluster.builtins.is_in_namespace(&key.name);
    let pods = state.cluster.pods.range(ObjectKey::new(&key.name, "")..);
    let pods = pods.map(|(pod, _)| pod).take_while(|pod| pod.namespace == key.name);
    state.pods_changed.extend(pods.cloned());
    Ok(())
}

fn take_pod(state: &mut State, key: &ObjectKey, object: Option<&Object>) -> Read {
    let pod = object.map(|object| object.parse::<model::Pod>()).transpose();
    let pod = pod.map_err(|error| error.to_string())?;
    let pod = pod.as_ref().and_then(Pod::read);
    for &address in pod.iter().flat_map(|pod| &pod.ips) {
        if state.is_known && state.cluster.pod_at(address).is_none_or(|(owner, _)| owner != key) {
            state.new_addresses.insert(address, Instant::now());
        }
    }
    let changed = state.cluster.set_pod(key.clone(), pod);
    state.pods_changed.extend(changed);
    Ok(())
}

/// Follows a kind until `stop`. The receiver hears once all of it is known.
pub fn follow(
    api: Arc<dyn Api>,
    followed: Followed,
    shared: Arc<Shared>,
    stop: &CancellationToken,
) -> watch::Receiver<bool> {
    let (synced, receiver) = watch::channel(false);
    let stop = stop.clone();
    skiff_kit::spawn(async move {
        let target = Target::all(&(followed.resource)(), "");
        let labels = followed.label.iter().map(|(key, value)| (key.to_string(), value.to_string()));
        let labels = Selector::from_labels(&labels.collect());
        let mut watcher = Watcher::new(api, target, ListOptions { labels, ..Default::default() });
        while let Some(step) = stop.run_until_cancelled(watcher.next()).await {
            let listed = matches!(step, Step::Listed(_));
            followed.step(&shared, step);
            if listed {
                synced.send_replace(true);
            }
        }
    });
    receiver
}

impl Followed {
    fn step(&self, shared: &Shared, step: Step) {
        let mut state = shared.state();
        match step {
            Step::Listed(objects) => {
                let listed: BTreeSet<ObjectKey> = objects.iter().map(|o| o.key()).collect();
                for key in (self.known)(&state).iter().filter(|key| !listed.contains(*key)) {
                    self.take(&mut state, key, None);
                }
                for object in objects {
                    self.take(&mut state, &object.key(), Some(&object));
                }
            }
            Step::Event(WatchEvent::Added(object) | WatchEvent::Modified(object)) => {
                self.take(&mut state, &object.key(), Some(&object));
            }
            Step::Event(WatchEvent::Deleted(object)) => self.take(&mut state, &object.key(), None),
            Step::Event(WatchEvent::Bookmark { .. }) => return,
        }
        if state.policies_changed || !state.pods_changed.is_empty() {
            shared.wake.notify_one();
        }
        shared.guards_changed.notify_one();
    }

    /// An object that cannot be taken in stays as it was known before.
    fn take(&self, state: &mut State, key: &ObjectKey, object: Option<&Object>) {
        let taken = panics::catch(|| {
            panics::drill("policy", key);
            (self.take)(state, key, object)
        });
        match taken {
            Ok(Ok(())) => {}
            Ok(Err(why)) => {
                let kind = (self.resource)().plural;
                tracing::warn!(%key, "cannot decode an object in {kind}, keeping its previous state: {why}");
            }
            Err(panicked) => panicked.tell("policy", key),
        }
    }
}
