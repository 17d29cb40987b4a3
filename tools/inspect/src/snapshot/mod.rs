//! What has been read from the cluster. All I/O of `why`, `trace`, `describe` and `history` is here.
//!
//! Pure checks read through `Facts`, which notes the queries that have no answer yet. `Snapshot`
//! fetches those, and runs the checks again.

mod changes;
mod facts;
pub mod list;
pub mod objects;
mod observe;

use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::Api;
use skiff_proto::model::{ALL_NAMESPACES, NodeTraceSpec, NodeTraceStatus, Records};
use skiff_proto::{Model, ObjectKey, Resource, Status};

pub use changes::Changes;
pub use facts::Facts;
pub(crate) use facts::GRACE;
use objects::Objects;
pub(crate) use observe::{Answer, Filter, Query};
pub use observe::{Observer, copies, history, last_log, records};

use crate::local::LocalCluster;

/// Each round follows the references one step further.
const MAX_ROUNDS: usize = 32;

/// It makes each query once, so all of its readers see the same objects.
pub struct Snapshot {
    api: Arc<dyn Api>,
    objects: Mutex<Objects>,
}

impl Snapshot {
    pub fn new(api: &Arc<dyn Api>, local: Option<&Arc<LocalCluster>>) -> Self {
        let mut objects = Objects::default();
        objects.observed.local = local.cloned();
        Self { api: api.clone(), objects: Mutex::new(objects) }
    }

    /// Returns false if all of them had an answer already.
    async fn fetch(&self, mut queries: std::collections::BTreeSet<Query>) -> bool {
        let local = {
            let observed = &self.objects.lock().observed;
            queries.retain(|query| !observed.answers.contains_key(query));
            observed.local.clone()
        };
        let answers = observe::fetch_all(self.api.clone(), local, queries).await;
        let has_news = !answers.is_empty();
        self.objects.lock().observed.answers.extend(answers);
        has_news
    }

    /// Runs `checks` until they need nothing more.
    pub async fn resolve<T>(&self, checks: impl Fn(Facts<'_>) -> T) -> T {
        let mut rounds = 0..MAX_ROUNDS;
        loop {
            let (result, queries) = {
                let mut objects = self.objects.lock();
                (checks(Facts::new(&objects, SystemTime::now())), objects.observed.take_used())
            };
            if rounds.next().is_none() || !self.fetch(queries).await {
                return result;
            }
        }
    }

    async fn read<T>(&self, query: Query, read: impl FnOnce(&Answer) -> T) -> Result<T, Status> {
        self.fetch([query.clone()].into()).await;
        match self.objects.lock().observed.answers.get(&query) {
            Some((answer, _)) => answer.as_ref().map(read).map_err(Status::clone),
            None => Err(Status::internal("a query has no answer")),
        }
    }

    /// Omits the objects that are not a `T`. An empty namespace stands for all.
    pub(crate) async fn list<T: Model>(
        &self,
        resource: &Resource,
        namespace: &str,
        filter: Filter,
    ) -> Result<Vec<T>, Status> {
        self.map(resource, namespace, filter, |object| T::from_value(object).ok()).await
    }

    pub(crate) async fn map<T>(
        &self,
        resource: &Resource,
        namespace: &str,
        filter: Filter,
        select: impl Fn(&Value) -> Option<T>,
    ) -> Result<Vec<T>, Status> {
        let query = Query::List(resource.clone(), namespace.into(), filter);
        self.read(query, |answer| match answer {
            Answer::List(objects) => objects.everything().filter_map(select).collect(),
            _ => Vec::new(),
        })
        .await
    }

    pub(crate) async fn get(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Value, Status> {
        let query = Query::Get(resource.clone(), ObjectKey::new(namespace, name));
        self.read(query, |answer| match answer {
            Answer::Object(object) => Ok(object.clone()),
            _ => Err(Status::not_found(resource, name)),
        })
        .await?
    }

    /// It is not remembered, because it can send a packet.
    pub(crate) async fn ask_node(
        &self,
        node: &str,
        spec: &NodeTraceSpec,
    ) -> Result<NodeTraceStatus, Status> {
        observe::trace(&*self.api, node, serde_json::json!(spec)).await
    }

    /// The failed connections of the whole cluster, read anew. `None` if the server keeps no such records.
    pub(crate) async fn connections(&self) -> Result<Option<Records>, Status> {
        observe::records(&*self.api, ALL_NAMESPACES, Records::CONNECTIONS).await
    }

    pub fn into_objects(self) -> Objects {
        self.objects.into_inner()
    }
}

/// Runs `checks` on a new snapshot. Also returns what they have read.
pub async fn resolve<T>(
    api: &Arc<dyn Api>,
    local: Option<&Arc<LocalCluster>>,
    checks: impl Fn(Facts<'_>) -> T,
) -> (T, Objects) {
    let snapshot = Snapshot::new(api, local);
    (snapshot.resolve(checks).await, snapshot.into_objects())
}
