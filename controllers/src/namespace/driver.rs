//! Empties namespaces that are being removed. Between passes it waits for the events of
//! what it deleted.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use skiff_client::cache::Entry;
use skiff_client::{DeleteOptions, ListOptions, Propagation, ResourceInfo, Target, VersionMatch};
use skiff_proto::model::Namespace;
use skiff_proto::{Object, ObjectKey, Status, resource};

use super::plan::{self, Action, Contents, FINALIZER};
use crate::caches::Caches;
use crate::context::Context;
use crate::graph::{Feed, preferred};
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

/// For what no event tells about: kinds that are not followed, and requests that failed.
const LOOK_AGAIN: Duration = Duration::from_secs(5);

/// As upstream. `kubectl delete -f` of a file that begins with its Namespace fails on each object
/// that has gone before the client comes to it.
const GRACE: Duration = Duration::from_secs(5);

pub struct NamespaceController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
}

impl NamespaceController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let Context { writer, caches, feed, .. } = context;
        let queue = feed.namespaces.clone();
        caches.namespaces.subscribe(move |change| {
            if change.new.is_some_and(|namespace| namespace.object.is_terminating()) {
                queue.add(change.key.clone());
            }
        });
        let (writer, caches, feed) = (writer.clone(), caches.clone(), feed.clone());
        let controller = Arc::new(Self { writer, caches, feed });
        Workers::new("namespace", &controller, &controller.feed.namespaces)
    }

    /// One pass: pods first, since other objects (secrets, network policies) serve them
    /// until they are gone.
    async fn empty(&self, namespace: &Object) -> Contents {
        let mut contents = Contents::default();
        let resources = match self.writer.api.discover().await {
            Ok(resources) => resources,
            Err(status) => {
                contents.discovery_failure = Some(format!("Discovery failed: {status}"));
                return contents;
            }
        };
        let can = |info: &ResourceInfo, verb: &str| info.verbs.iter().any(|v| v == verb);
        let removable: Vec<&ResourceInfo> = preferred(&resources)
            .into_iter()
            .filter(|info| info.namespaced && can(info, "list") && can(info, "delete"))
            .collect();
        let (pods, others): (Vec<_>, Vec<_>) =
            removable.into_iter().partition(|info| info.resource == resource::PODS);
        for info in pods {
            self.empty_of(namespace, info, &mut contents).await;
        }
        if contents.remaining.is_empty() && contents.failures.is_empty() {
            for info in others {
                self.empty_of(namespace, info, &mut contents).await;
            }
        }
        contents
    }

    async fn empty_of(&self, namespace: &Object, info: &ResourceInfo, contents: &mut Contents) {
        // Upstream writes the group after a dot even if it is the empty core group.
        let name = format!("{}.{}", info.resource.plural, info.resource.group);
        if let Err(why) = self.delete_and_count(namespace, info, &name, contents).await {
            contents.failures.push(format!("{name}: {why}"));
        }
    }

    async fn delete_and_count(
        &self,
        namespace: &Object,
        info: &ResourceInfo,
        name: &str,
        contents: &mut Contents,
    ) -> skiff_client::Result<()> {
        let api = &self.writer.api;
        let all = Target::all(&info.resource, namespace.name());
        let everything = ListOptions::default();
        let options =
            DeleteOptions { propagation: Propagation::Background, ..DeleteOptions::default() };
        // A new namespace may take the name at any time. So only objects that were listed while
        // this one existed are deleted, however late the request arrives.
        let listed = api.list(&all, &everything).await?;
        let own = Target::of(&resource::NAMESPACES, namespace);
        if !listed.items.is_empty() && api.get(&own).await?.uid() != namespace.uid() {
            return Err(Status::not_found(&own.resource, &own.name));
        }
        if info.verbs.iter().any(|v| v == "deletecollection") {
            let as_listed = ListOptions {
                resource_version: listed.resource_version,
                resource_version_match: VersionMatch::Exact,
                ..ListOptions::default()
            };
            // This also takes the damaged objects that no list shows.
            if api.delete_collection(&all, &as_listed, &options).await?.is_empty() {
                return Ok(());
            }
        } else {
            for object in listed.items.iter().filter(|object| !object.is_terminating()) {
                let options = DeleteOptions { uid: object.uid().into(), ..options.clone() };
                match api.delete(&Target::of(&info.resource, object), &options).await {
                    Err(status) if !status.is_not_found() => return Err(status),
                    _ => {}
                }
            }
        }
        let left = api.list(&all, &everything).await?.items;
        if !left.is_empty() {
            contents.remaining.insert(name.to_owned(), left.len());
        }
        for finalizer in left.iter().flat_map(|object| &object.index.metadata.finalizers) {
            *contents.finalizers.entry(finalizer.clone()).or_default() += 1;
        }
        Ok(())
    }

    /// Whether an event will come when what is left is gone.
    fn will_hear(&self, contents: &Contents) -> bool {
        // The core group is empty here, and left out there.
        let followed = |name: &String| self.feed.follows(name.trim_end_matches('.'));
        contents.failures.is_empty()
            && contents.discovery_failure.is_none()
            && contents.remaining.keys().all(followed)
    }

    async fn execute(&self, namespace: &Entry<Namespace>, action: Action) -> Result<()> {
        let namespaces = &resource::NAMESPACES;
        match action {
            Action::UpdateStatus(status) => {
                self.writer.set_status(namespaces, &namespace.object, &status).await?;
            }
            Action::Finalize => {
                let target = Target::of(namespaces, &namespace.object).subresource("finalize");
                let edit = |value: &mut Value| {
                    let list = value.pointer_mut("/spec/finalizers");
                    if let Some(list) = list.and_then(Value::as_array_mut) {
                        list.retain(|f| f != FINALIZER);
                    }
                };
                self.writer.update_at(target, &namespace.object, edit).await?;
            }
        }
        Ok(())
    }
}

impl Reconcile for NamespaceController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        if key.name.is_empty() {
            let all = self.caches.namespaces.list();
            let terminating = all.iter().filter(|namespace| namespace.object.is_terminating());
            terminating.for_each(|namespace| self.feed.namespaces.add(namespace.object.key()));
        }
        let Some(namespace) = self.caches.namespaces.get(key) else {
            return Ok(Activation::default());
        };
        let ours = namespace.value.spec.finalizers.iter().any(|f| f == FINALIZER);
        if !namespace.object.is_terminating() || !ours {
            return Ok(Activation::default());
        }
        let asked = namespace.object.index.metadata.deletion_timestamp;
        // A clock that was set back holds nothing up.
        let since = asked.and_then(|at| SystemTime::now().duration_since(at.system_time()).ok());
        if let Some(left) = since.and_then(|since| GRACE.checked_sub(since)) {
            return Ok(Activation::default().recheck(Some(left)));
        }
        let contents = self.empty(&namespace.object).await;
        let actions = plan::plan(&namespace.value, &contents, SystemTime::now());
        let recheck = (!self.will_hear(&contents)).then_some(LOOK_AGAIN);
        let activation = Activation::of(actions.len()).recheck(recheck);
        for action in actions {
            match self.execute(&namespace, action).await {
                // Gone, or finalized by another.
                Err(failure) if failure.is_not_found() => {}
                other => other?,
            }
        }
        Ok(activation)
    }
}
