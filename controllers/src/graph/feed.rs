//! Follows every resource and tells the graph. Objects are dropped after a look at their
//! metadata.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_client::watcher::{Step, Watcher};
use skiff_client::{Api, ListOptions, Queue, ResourceInfo, Target, WatchEvent};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::resource::{CUSTOM_RESOURCE_DEFINITIONS, IP_ADDRESSES};
use skiff_proto::{Object, ObjectKey, Resource, Selector};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::owners::{Effects, Graph, Node, Uid};
use super::table::{Change, Definitions, Table};

/// Times the server is asked for a kind that a definition promises: some twenty seconds.
const MAX_DISCOVERIES: usize = 14;
/// How long the controllers' start waits for the list of a kind that has a conversion webhook.
const CONVERTED_LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks what is served until the API answers.
pub async fn discover(api: &dyn Api) -> Vec<ResourceInfo> {
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
    loop {
        let why = match panics::caught(api.discover()).await {
            Ok(Ok(resources)) => return resources,
            Ok(Err(status)) => status.to_string(),
            Err(panicked) => {
                panicked.tell("graph-feed", "API discovery");
                panicked.to_string()
            }
        };
        let wait = backoff.next();
        tracing::warn!(?wait, "cannot discover resources, trying again: {why}");
        tokio::time::sleep(wait).await;
    }
}

/// An object that the garbage collector must look at.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Suspect {
    namespace: String,
    pub uid: Uid,
}

impl Display for Suspect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.uid.fmt(f)
    }
}

pub struct Feed {
    graph: Mutex<Graph>,
    /// For the garbage collector. Namespaces take turns.
    pub suspects: Arc<Queue<Suspect>>,
    /// Namespaces to look at, for their removal.
    pub namespaces: Arc<Queue<ObjectKey>>,
    /// Namespaces where something has gone, for their quotas.
    pub relieved: Arc<Queue<ObjectKey>>,
    /// Called whenever a ResourceClaim is seen, so that no other watch must run while there is none.
    on_device_claim: OnceLock<Box<dyn Fn() + Send + Sync>>,
    table: Mutex<Table>,
    definitions: Mutex<Definitions>,
    /// A definition came, went or changed.
    redefined: Notify,
    /// Resources served at the start whose first list is still to come.
    unsynced: watch::Sender<usize>,
}

/// Who follows which row of the table.
#[derive(Default)]
struct Followers {
    tasks: JoinSet<()>,
    by_place: HashMap<usize, AbortHandle>,
}

/// Counts a first list that is waited for, until it came or nobody waits for it any more.
struct FirstList(Arc<Feed>);

impl Drop for FirstList {
    fn drop(&mut self) {
        self.0.unsynced.send_modify(|left| *left -= 1);
    }
}

impl Feed {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            graph: Mutex::default(),
            suspects: Queue::by_tenant(|suspect: &Suspect| suspect.namespace.as_str()),
            namespaces: Queue::new(),
            relieved: Queue::new(),
            on_device_claim: OnceLock::new(),
            table: Mutex::default(),
            definitions: Mutex::default(),
            redefined: Notify::new(),
            unsynced: watch::Sender::new(0),
        })
    }

    /// Only the first call has an effect.
    pub fn on_device_claim(&self, call: impl Fn() + Send + Sync + 'static) {
        self.on_device_claim.get_or_init(|| Box::new(call));
    }

    pub fn graph(&self) -> MutexGuard<'_, Graph> {
        self.graph.lock()
    }

    pub fn resource(&self, at: usize) -> Option<Resource> {
        self.table.lock().resource(at).cloned()
    }

    /// Whether the objects of a resource, named as `widgets.example.com`, are followed.
    pub fn follows(&self, group_resource: &str) -> bool {
        self.table.lock().follows(group_resource)
    }

    pub fn named(&self, group_resource: &str) -> Option<Resource> {
        self.table.lock().named(group_resource).cloned()
    }

    /// The resource that owner references mean.
    pub fn of_kind(&self, api_version: &str, kind: &str) -> Option<ResourceInfo> {
        self.table.lock().of_kind(api_version, kind).cloned()
    }

    /// The resource of a kind, in whatever version.
    pub fn of_group(&self, group: &str, kind: &str) -> Option<ResourceInfo> {
        self.table.lock().of_group(group, kind).cloned()
    }

    pub async fn synced(&self) {
        // The sender lives as long as the feed.
        let _ = self.unsynced.subscribe().wait_for(|left| *left == 0).await;
    }

    /// Follows what is served now, `resources`, and what will be.
    pub fn start(
        self: &Arc<Self>,
        api: &Arc<dyn Api>,
        resources: Vec<ResourceInfo>,
        tasks: &mut JoinSet<()>,
        shutdown: &CancellationToken,
    ) {
        let changes = self.table.lock().update(resources);
        self.unsynced.send_modify(|left| *left += changes.len());
        let (feed, api, shutdown) = (self.clone(), api.clone(), shutdown.clone());
        let mut followers = Followers::default();
        let counted = |_: &Change| Some(FirstList(feed.clone()));
        followers.apply(&feed, &api, changes, counted);
        tasks.spawn(async move {
            shutdown.run_until_cancelled(feed.keep_up(&api, followers)).await;
        });
    }

    /// Learns of kinds that come and go with their definitions.
    async fn keep_up(self: Arc<Self>, api: &Arc<dyn Api>, mut followers: Followers) {
        loop {
            tokio::select! {
                () = self.redefined.notified() => {}
                Some(ended) = followers.tasks.join_next() => {
                    // One that was let go was cancelled. Others do not end.
                    if let Err(error) = ended && error.is_panic() {
                        std::panic::resume_unwind(error.into_panic());
                    }
                    continue;
                }
            }
            // The server may hear of a definition a moment later than this feed does.
            let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(10));
            for _ in 0..MAX_DISCOVERIES {
                let resources = discover(&**api).await;
                let settled = self.definitions.lock().agree_with(&resources);
                let changes = self.table.lock().update(resources);
                followers.apply(&self, api, changes, |_| None);
                if settled {
                    break;
                }
                tokio::time::sleep(backoff.next()).await;
            }
        }
    }

    async fn follow(
        self: Arc<Self>,
        resource: usize,
        mut watcher: Watcher,
        first: Option<FirstList>,
    ) {
        let mut first = first;
        loop {
            match self.next_step(resource, &mut watcher, &mut first).await {
                Step::Listed(objects) => {
                    self.guarded(resource, "list", || self.listed(resource, &objects));
                    if first.take().is_none() {
                        // Both may wait for an object that came and went between two lists. An
                        // empty name stands for all namespaces.
                        self.namespaces.add(ObjectKey::new("", ""));
                        self.relieved.add(ObjectKey::new("", ""));
                    }
                    // An owner may have come and gone between two lists, and with the last
                    // first list the graph is whole.
                    self.guarded(resource, "list", || self.suspect_all());
                }
                Step::Event(WatchEvent::Added(o) | WatchEvent::Modified(o)) => {
                    self.upsert(resource, &o);
                }
                Step::Event(WatchEvent::Deleted(o)) => {
                    self.graph().note_deleted(o.uid());
                    self.remove(resource, o.uid());
                }
                Step::Event(WatchEvent::Bookmark { .. }) => {}
            }
        }
    }

    /// Stops waiting for a first list that a conversion webhook holds up. The webhook's pod may
    /// need the controllers in order to run.
    async fn next_step(
        &self,
        at: usize,
        watcher: &mut Watcher,
        first: &mut Option<FirstList>,
    ) -> Step {
        let mut next = std::pin::pin!(watcher.next());
        while first.is_some() {
            if let Ok(step) = tokio::time::timeout(CONVERTED_LIST_TIMEOUT, next.as_mut()).await {
                return step;
            }
            let resource = self.resource(at).map(|r| r.group_resource()).unwrap_or_default();
            let has_webhook = self.definitions.lock().has_conversion_webhook(&resource);
            if has_webhook {
                tracing::warn!(%resource, "not listed yet, starting the controllers without it");
                *first = None;
                self.guarded(at, "list", || self.suspect_all());
            }
        }
        next.await
    }

    /// Notes what an object says about the kinds that are served.
    fn note(&self, resource: usize, change: impl FnOnce(&mut Definitions)) {
        let definitions =
            self.table.lock().resource(resource) == Some(&CUSTOM_RESOURCE_DEFINITIONS);
        if definitions {
            change(&mut self.definitions.lock());
            self.redefined.notify_one();
        }
    }

    fn listed(&self, resource: usize, objects: &[Arc<Object>]) {
        let uids: HashSet<&str> = objects.iter().map(|o| o.uid()).collect();
        let gone = self.graph().missing(resource, &uids);
        gone.iter().for_each(|uid| self.remove(resource, uid));
        objects.iter().for_each(|object| self.upsert(resource, object));
    }

    fn upsert(&self, resource: usize, object: &Object) {
        self.guarded(resource, object.key(), || {
            self.note(resource, |definitions| definitions.put(object));
            if let Some(call) =
                self.on_device_claim.get().filter(|_| object.index.kind == "ResourceClaim")
            {
                call();
            }
            let effects = self.graph().upsert(object.uid(), Node::of(resource, object));
            self.wake(effects);
        });
    }

    fn remove(&self, resource: usize, uid: &str) {
        self.guarded(resource, uid, || {
            let key = self.graph().node(uid).map(|node| node.key.clone());
            if let Some(ObjectKey { namespace, name }) = key {
                self.note(resource, |definitions| definitions.remove(&name));
                if !namespace.is_empty() {
                    self.relieved.add(ObjectKey::new("", namespace));
                }
            }
            let effects = self.graph().remove(uid);
            self.wake(effects);
        });
    }

    /// A panic over one object leaves the graph without its last change: the garbage collector
    /// asks the server before anything goes, so no harm comes of it.
    fn guarded(&self, resource: usize, object: impl Display, change: impl FnOnce()) {
        let about = |object| match self.resource(resource) {
            Some(resource) => format!("{resource} {object}"),
            None => format!("{object}"),
        };
        let changed = panics::catch(|| {
            panics::drill("graph-feed", &object);
            change();
        });
        if let Err(panicked) = changed {
            panicked.tell("graph-feed", about(object));
        }
    }

    fn is_synced(&self) -> bool {
        *self.unsynced.borrow() == 0
    }

    /// Queues objects for the garbage collector. It can do nothing for one that the graph lacks.
    pub fn suspect(&self, uids: impl IntoIterator<Item = Uid>) {
        for uid in uids {
            let namespace = self.graph().node(&uid).map(|node| node.key.namespace.clone());
            if let Some(namespace) = namespace {
                self.suspects.add(Suspect { namespace, uid });
            }
        }
    }

    fn suspect_all(&self) {
        if self.is_synced() {
            let suspects = self.graph().suspects();
            self.suspect(suspects);
        }
    }

    fn wake(&self, effects: Effects) {
        // Before all lists are in, every owner listed late would look as if it were gone.
        if self.is_synced() {
            self.suspect(effects.suspects);
        }
        for namespace in effects.emptied {
            self.namespaces.add(ObjectKey::new("", namespace));
        }
    }
}

impl Followers {
    /// Follows what the table follows now. What it does not follow any more has no objects left.
    fn apply(
        &mut self,
        feed: &Arc<Feed>,
        api: &Arc<dyn Api>,
        changes: Vec<Change>,
        first: impl Fn(&Change) -> Option<FirstList>,
    ) {
        for change in changes {
            let (at, first) = (change.at, first(&change));
            if let Some(before) = self.by_place.remove(&at) {
                before.abort();
            }
            match change.resource {
                Some(resource) => {
                    let target = Target::all(&resource, "");
                    let watcher = Watcher::new(api.clone(), target, selection(&resource));
                    let follower = self.tasks.spawn(feed.clone().follow(at, watcher, first));
                    self.by_place.insert(at, follower);
                }
                None => feed.guarded(at, "list", || feed.listed(at, &[])),
            }
        }
    }
}

/// Leaves out the IPAddress of each Service, which has no owners and is deleted with its Service.
fn selection(resource: &Resource) -> ListOptions {
    const NOT_OF_SERVICES: &str = "ipaddress.kubernetes.io/managed-by!=ipallocator.k8s.io";
    let labels = if *resource == IP_ADDRESSES { NOT_OF_SERVICES } else { "" };
    ListOptions { labels: Selector::parse(labels).unwrap_or_default(), ..ListOptions::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn many_dependents_of_one_namespace_delay_another_by_one() {
        let feed = Feed::new();
        let orphans = (0..100).map(|number| ("flood", number)).chain([("shop", 100)]);
        for (namespace, number) in orphans {
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "gone", "uid": "gone"});
            let metadata = json!({"namespace": namespace, "name": format!("c-{number}"),
                "uid": format!("uid-{number}"), "ownerReferences": [owner]});
            let json = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
            let object = Object::from_json(json.to_string().into()).expect("an object");
            let effects = feed.graph().upsert(object.uid(), Node::of(0, &object));
            feed.wake(effects);
        }
        assert_eq!(feed.suspects.get().await.namespace, "flood");
        assert_eq!(feed.suspects.get().await.namespace, "shop");
    }
}
