//! The ConfigMaps and Secrets that this node's pods refer to, and no others: each is
//! followed while a pod here needs it, and its pods are woken when it changes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_client::{Api, Cache};
use skiff_kit::fair::{Slot, Slots};
use skiff_proto::model::{ConfigMap, Pod, Referenced, Secret};
use skiff_proto::{FieldSelector, Resource, resource};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::pod::env::ReferencedObjects;

/// The first list of one object is a local read for the server; a pod waits no longer for it.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Objects that are watched, of which one namespace gets half. Each watch is a stream of an agent's
/// only connection, and a pod can name any number of objects that need not exist.
const MAX_WATCHES: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    ConfigMap,
    Secret,
}

impl Kind {
    fn resource(self) -> Resource {
        match self {
            Self::ConfigMap => resource::CONFIG_MAPS,
            Self::Secret => resource::SECRETS,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reference {
    pub kind: Kind,
    pub name: String,
}

#[derive(Debug, thiserror::Error)]
#[error("{} \"{namespace}/{}\": {cause}", .reference.kind.resource(), .reference.name)]
pub struct NotSynced {
    namespace: String,
    reference: Reference,
    cause: Cause,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Cause {
    #[error("the API server did not respond within {SYNC_TIMEOUT:?}")]
    Timeout,
    #[error("the namespace's pods on this node refer to too many ConfigMaps and Secrets")]
    TooMany,
}

/// The ConfigMaps and Secrets that a pod's spec names. Pure.
pub fn references(pod: &Pod) -> BTreeSet<Reference> {
    let all = skiff_proto::model::references(pod).into_iter();
    let kind = |of| match of {
        Referenced::ConfigMap => Some(Kind::ConfigMap),
        Referenced::Secret => Some(Kind::Secret),
        Referenced::Claim | Referenced::ServiceAccount => None,
    };
    all.filter_map(|(of, name)| Some(Reference { kind: kind(of)?, name: name.into_owned() }))
        .collect()
}

type Users = Arc<Mutex<HashMap<String, Arc<Notify>>>>;

#[derive(Default)]
struct Followed {
    /// `None` while the namespace has its part of the watches.
    watch: Option<Watch>,
    users: Users,
}

struct Watch {
    cache: Arc<Cache<()>>,
    _stop: DropGuard,
    _slot: Slot,
}

pub struct Objects {
    api: Arc<dyn Api>,
    shutdown: CancellationToken,
    followed: Mutex<HashMap<(String, Reference), Followed>>,
    watches: Slots,
}

impl Objects {
    pub fn new(api: Arc<dyn Api>, shutdown: CancellationToken) -> Self {
        Self { api, shutdown, followed: Mutex::default(), watches: Slots::new(MAX_WATCHES) }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, Reference), Followed>> {
        self.followed.lock()
    }

    /// From now on this pod is woken when one of these changes, and by no other.
    pub fn follow(&self, pod: &Pod, wake: &Arc<Notify>, wanted: &BTreeSet<Reference>) {
        let (namespace, uid) = (&pod.metadata.namespace, &pod.metadata.uid);
        let mut followed = self.lock();
        for reference in wanted {
            let key = (namespace.clone(), reference.clone());
            let entry = followed.entry(key).or_default();
            if entry.watch.is_none() {
                entry.watch = self.start(namespace, reference, &entry.users);
            }
            users(&entry.users).insert(uid.clone(), wake.clone());
        }
        followed.retain(|(space, reference), entry| {
            let mut users = users(&entry.users);
            if space == namespace && !wanted.contains(reference) {
                users.remove(uid);
            }
            !users.is_empty()
        });
    }

    /// The pod is gone.
    pub fn forget(&self, uid: &str) {
        self.lock().retain(|_, entry| {
            let mut users = users(&entry.users);
            users.remove(uid);
            !users.is_empty()
        });
    }

    fn start(&self, namespace: &str, reference: &Reference, users: &Users) -> Option<Watch> {
        let slot = self.watches.try_acquire(namespace)?;
        let stop = self.shutdown.child_token();
        let woken = users.clone();
        let cache = Cache::projected(self.api.clone(), &reference.kind.resource(), |_| Ok(()))
            .namespace(namespace)
            .fields(FieldSelector::equal("metadata.name", &reference.name))
            .on_change(move |_| {
                crate::worker::objects::users(&woken).values().for_each(|wake| wake.notify_one());
            })
            .start(&stop);
        Some(Watch { cache, _stop: stop.drop_guard(), _slot: slot })
    }

    /// Which versions of the followed objects are known; empty for one that is not there.
    pub fn versions(&self, namespace: &str, wanted: &BTreeSet<Reference>) -> Vec<String> {
        let followed = self.lock();
        let version = |reference: &Reference| {
            let entry = followed.get(&(namespace.to_owned(), reference.clone()))?;
            let cache = &entry.watch.as_ref()?.cache;
            Some(cache.get(namespace, &reference.name)?.object.resource_version().to_owned())
        };
        wanted.iter().map(|reference| version(reference).unwrap_or_default()).collect()
    }

    /// What exists of the followed objects. They must be followed already.
    pub async fn lookup(
        &self,
        namespace: &str,
        wanted: &BTreeSet<Reference>,
    ) -> Result<ReferencedObjects, NotSynced> {
        let mut found = ReferencedObjects::default();
        for reference in wanted {
            let key = (namespace.to_owned(), reference.clone());
            let failed = |cause| NotSynced {
                namespace: namespace.to_owned(),
                reference: reference.clone(),
                cause,
            };
            let cache = match self.lock().get(&key) {
                Some(Followed { watch: Some(watch), .. }) => watch.cache.clone(),
                Some(_) => return Err(failed(Cause::TooMany)),
                None => continue,
            };
            let synced = tokio::time::timeout(SYNC_TIMEOUT, cache.synced()).await;
            synced.map_err(|_| failed(Cause::Timeout))?;
            let Some(entry) = cache.get(namespace, &reference.name) else { continue };
            let name = reference.name.clone();
            match reference.kind {
                Kind::ConfigMap => {
                    if let Ok(map) = entry.object.parse::<ConfigMap>() {
                        found.config_maps.insert(name, map);
                    }
                }
                Kind::Secret => {
                    if let Ok(secret) = entry.object.parse::<Secret>() {
                        found.secrets.insert(name, secret);
                    }
                }
            }
        }
        Ok(found)
    }
}

fn users(users: &Users) -> MutexGuard<'_, HashMap<String, Arc<Notify>>> {
    users.lock()
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;

    use super::*;

    #[tokio::test]
    async fn a_pod_with_too_many_references_leaves_watches_for_other_namespaces() {
        let objects = Objects::new(FakeApi::new(), CancellationToken::new());
        let objects = Objects { watches: Slots::new(8), ..objects };
        let start = async |namespace: &str, uid: &str, count: usize| {
            let mut pod = Pod::default();
            pod.metadata.namespace = namespace.into();
            pod.metadata.uid = uid.into();
            let reference = |n| Reference { kind: Kind::ConfigMap, name: format!("{uid}-{n}") };
            let wanted: BTreeSet<Reference> = (0..count).map(reference).collect();
            objects.follow(&pod, &Arc::default(), &wanted);
            objects.lookup(namespace, &wanted).await.err().map(|error| error.cause)
        };
        assert_eq!(start("shop", "greedy", 100).await, Some(Cause::TooMany));
        assert_eq!(start("bank", "other", 2).await, None);
        assert_eq!(start("shop", "late", 1).await, Some(Cause::TooMany));
        objects.forget("greedy");
        assert_eq!(start("shop", "late", 1).await, None);
    }
}
