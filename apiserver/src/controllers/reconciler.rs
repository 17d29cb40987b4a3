//! The loop of a controller that runs inside every API server, over a few cluster-scoped objects.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{self, BoxFuture};
use futures_util::stream::{once, select_all};
use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, Target, WatchOptions, WriteOptions};
use skiff_kinds::KindRef;
use skiff_kinds::validation::{list, text};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::{Resource, Status, Timestamp};
use tokio_util::sync::CancellationToken;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_EVENTS_PER_RUN: usize = 1024;

/// Completes when the reconciler should run again, even though none of its objects has changed.
pub type Trigger = BoxFuture<'static, ()>;

#[async_trait]
pub trait Reconciler: Send + 'static {
    /// A change to any object of these resources runs `reconcile`.
    fn resources(&self) -> &'static [Resource];

    async fn reconcile(&mut self, api: &dyn Api) -> Result<Option<Trigger>, Status>;
}

/// Runs the reconciler until shutdown, with a backoff after each failure.
pub fn spawn(mut reconciler: Box<dyn Reconciler>, api: Arc<dyn Api>, shutdown: CancellationToken) {
    skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
        let name = reconciler.resources().first().map_or("", |resource| &*resource.plural);
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            match panics::caught(follow(&mut *reconciler, &*api, &mut backoff)).await {
                Ok(Ok(())) => {}
                Ok(Err(status)) => tracing::debug!("cannot reconcile {name}, retrying: {status}"),
                Err(panicked) => panicked.tell("apiserver", name),
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }));
}

/// Returns when a watch ends.
async fn follow(
    reconciler: &mut dyn Reconciler,
    api: &dyn Api,
    backoff: &mut Backoff,
) -> Result<(), Status> {
    let mut watches = Vec::new();
    for resource in reconciler.resources() {
        let events = api.watch(&Target::all(resource, ""), &WatchOptions::default()).await?;
        watches.push(events.map(|event| event.is_ok()).chain(once(future::ready(false))));
    }
    let mut changes = select_all(watches).ready_chunks(MAX_EVENTS_PER_RUN);
    loop {
        let trigger = reconciler.reconcile(api).await?;
        backoff.reset();
        tokio::select! {
            () = trigger.unwrap_or_else(|| future::pending().boxed()) => {}
            alive = changes.next() => if alive.is_none_or(|alive| alive.contains(&false)) {
                return Ok(());
            }
        }
    }
}

/// The objects of a built-in resource, and writes to them. A write that loses a race succeeds,
/// because the winner's event runs the reconciler again.
pub struct Collection<'a> {
    api: &'a dyn Api,
    resource: Resource,
    pub objects: Vec<Value>,
}

impl<'a> Collection<'a> {
    pub async fn list(api: &'a dyn Api, resource: Resource) -> Result<Self, Status> {
        let listed = api.list(&Target::all(&resource, ""), &ListOptions::default()).await?;
        let objects = listed.items.iter().filter_map(|object| object.parse().ok()).collect();
        Ok(Self { api, resource, objects })
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.objects.iter().find(|object| object["metadata"]["name"] == name)
    }

    /// Fills in `apiVersion` and `kind`.
    pub fn create(&self, mut object: Value) -> BoxFuture<'_, Result<(), Status>> {
        object["apiVersion"] = json!(self.resource.api_version());
        object["kind"] = json!(KindRef::builtin(&self.resource).as_ref().map(KindRef::name));
        Box::pin(async move {
            let (target, json) = (Target::all(&self.resource, ""), Bytes::from(object.to_string()));
            unless_outrun(self.api.create(&target, json, &WriteOptions::default()).await)
        })
    }

    pub fn update(&self, object: Value, subresource: &str) -> BoxFuture<'_, Result<(), Status>> {
        let name = text(&object["metadata"], "name");
        let target = Target::one(&self.resource, "", name).subresource(subresource);
        let json = Bytes::from(object.to_string());
        Box::pin(async move {
            unless_outrun(self.api.update(&target, json, &WriteOptions::default()).await)
        })
    }
}

fn unless_outrun<T>(result: Result<T, Status>) -> Result<(), Status> {
    match result {
        Err(status) if !matches!(status.code, 404 | 409) => Err(status),
        _ => Ok(()),
    }
}

/// The object with this status condition, or `None` if it has it already.
pub fn with_condition(object: &Value, mut condition: Value) -> Option<Value> {
    let mut conditions = list(&object["status"], "conditions").to_vec();
    let at = conditions.iter().position(|other| other["type"] == condition["type"]);
    let is_same = |key| at.is_some_and(|at| text(&conditions[at], key) == text(&condition, key));
    if ["status", "reason", "message"].into_iter().all(is_same) {
        return None;
    }
    condition["lastTransitionTime"] = json!(Timestamp::seconds(SystemTime::now()).to_string());
    match at {
        Some(at) => conditions[at] = condition,
        None => conditions.push(condition),
    }
    let mut object = object.clone();
    object["status"] = json!({"conditions": conditions});
    Some(object)
}
