//! Fetches what the checks have asked for. It is the only I/O of a diagnosis, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, LogOptions, ResourceInfo, Target, WriteOptions};
use skiff_proto::model::{Denials, NodeTrace, NodeTraceStatus};
use skiff_proto::resource::{NODES, PODS, SERVICE_ACCOUNTS};
use skiff_proto::{FieldSelector, ObjectKey, Resource, Selector, Status};
use tokio::task::JoinSet;

use super::finding::shorten;
use super::{ContainerLog, Facts};
use crate::list;
use crate::local::LocalCluster;
use crate::objects::{Objects, parse_without_secrets};

const LOG_LINES: i64 = 8;
const LOG_BYTES: i64 = 64 << 10;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const API_TIMEOUT: Duration = Duration::from_secs(30);
const PARALLEL_QUERIES: usize = 16;
/// Each round follows the references one step further.
const MAX_ROUNDS: usize = 32;
/// How long a live view keeps an answer. The time for each query limits its request rate.
const MAX_AGE: Duration = Duration::from_secs(3);
const MAX_AGE_PER_QUERY: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Query {
    Kinds,
    /// The string is the namespace.
    List(Resource, String, Filter),
    Get(Resource, ObjectKey),
    Sockets {
        node: String,
        pod_uid: String,
        port: u16,
        protocol: String,
    },
    Ingress {
        node: String,
    },
    Paths {
        node: String,
    },
    Denials(ObjectKey),
    Log(ObjectKey, ContainerLog),
    /// Of the machine that runs a local cluster.
    Shadowed {
        node: String,
        path: PathBuf,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Filter {
    All,
    Field(&'static str, String),
    Labels(String),
}

#[derive(Debug)]
pub(super) enum Answer {
    NotFound,
    Kinds(Vec<ResourceInfo>),
    List(Objects),
    Object(Value),
    Node(Box<NodeTraceStatus>),
    Denials(Denials),
    Log(Vec<String>),
    Path(PathBuf),
}

type Answers = BTreeMap<Query, (Result<Answer, Status>, Instant)>;

#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(super) answers: Answers,
    pub(super) local: Option<Arc<LocalCluster>>,
    /// The queries of the checks since the last fetch.
    pub(super) used: Mutex<BTreeSet<Query>>,
}

impl Observations {
    fn take_used(&mut self) -> BTreeSet<Query> {
        std::mem::take(self.used.get_mut())
    }

    /// The objects that were fetched. One may occur twice.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Value> {
        self.answers.values().flat_map(|(answer, _)| match answer {
            Ok(Answer::List(objects)) => objects.everything().collect(),
            Ok(Answer::Object(object)) => vec![object],
            _ => Vec::new(),
        })
    }
}

/// Runs `checks` until they need nothing more. Also returns what they have read.
pub async fn resolve<T>(
    api: &Arc<dyn Api>,
    local: Option<&Arc<LocalCluster>>,
    checks: impl Fn(Facts<'_>) -> T,
) -> (T, Objects) {
    let (mut objects, mut rounds) = (Objects::default(), 0..MAX_ROUNDS);
    objects.observed.local = local.cloned();
    loop {
        let result = checks(Facts::new(&objects, SystemTime::now()));
        let mut queries = objects.observed.take_used();
        queries.retain(|query| !objects.observed.answers.contains_key(query));
        if queries.is_empty() || rounds.next().is_none() {
            return (result, objects);
        }
        objects.observed.answers.extend(fetch_all(api.clone(), local.cloned(), queries).await);
    }
}

/// Keeps the answers of a live view current, without delaying the view.
#[derive(Default)]
pub struct Observer(JoinSet<Answers>);

impl Observer {
    /// Returns when `objects` has new answers, and never if none are due. Cancel-safe.
    pub async fn refresh(&mut self, api: &Arc<dyn Api>, objects: &mut Objects) {
        let observed = &mut objects.observed;
        let mut queries = if self.0.is_empty() { observed.take_used() } else { BTreeSet::new() };
        if !queries.is_empty() {
            observed.answers.retain(|query, _| queries.contains(query));
            let max_age = MAX_AGE + MAX_AGE_PER_QUERY * queries.len() as u32;
            queries.retain(|query| {
                observed.answers.get(query).is_none_or(|(_, at)| at.elapsed() > max_age)
            });
        }
        if !queries.is_empty() {
            self.0.spawn(fetch_all(api.clone(), observed.local.clone(), queries));
        }
        match self.0.join_next().await {
            Some(answers) => observed.answers.extend(answers.unwrap_or_default()),
            None => std::future::pending().await,
        }
    }
}

async fn fetch_all(
    api: Arc<dyn Api>,
    local: Option<Arc<LocalCluster>>,
    queries: BTreeSet<Query>,
) -> Answers {
    let one = move |query: Query| {
        let (api, local) = (api.clone(), local.clone());
        async move {
            let limit = match query {
                Query::Sockets { .. }
                | Query::Ingress { .. }
                | Query::Paths { .. }
                | Query::Log(..) => NODE_TIMEOUT,
                _ => API_TIMEOUT,
            };
            let answer = tokio::time::timeout(limit, fetch(&*api, local.as_deref(), &query)).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("no response")));
            (query, (answer, Instant::now()))
        }
    };
    stream::iter(queries).map(one).buffer_unordered(PARALLEL_QUERIES).collect().await
}

async fn fetch(
    api: &dyn Api,
    local: Option<&LocalCluster>,
    query: &Query,
) -> Result<Answer, Status> {
    let target =
        |resource: &Resource, key: &ObjectKey| Target::one(resource, &key.namespace, &key.name);
    Ok(match query {
        Query::Kinds => Answer::Kinds(api.discover().await?),
        Query::List(resource, namespace, filter) => {
            let (mut options, mut objects) = (ListOptions::default(), Objects::default());
            match filter {
                Filter::All => {}
                Filter::Field(path, value) => options.fields = FieldSelector::equal(path, value),
                Filter::Labels(text) => {
                    options.labels = Selector::parse(text).map_err(Status::internal)?
                }
            }
            match list::all(api, &Target::all(resource, namespace), options).await {
                Err(status) if status.code == 404 => {}
                listed => objects.replace(resource, listed?.0.iter().map(|object| &**object)),
            }
            Answer::List(objects)
        }
        Query::Get(resource, key) => match api.get(&target(resource, key)).await {
            Err(status) if status.code == 404 => Answer::NotFound,
            found => Answer::Object(parse_without_secrets(resource, &*found?)),
        },
        Query::Sockets { node, pod_uid, port, protocol } => {
            ask_node(api, node, json!({"pod": pod_uid, "port": port, "protocol": protocol})).await?
        }
        Query::Ingress { node } => ask_node(api, node, json!({"ingressReport": true})).await?,
        // An earlier version ignores `checkPaths`, and has nothing to compute for `ingressReport`.
        Query::Paths { node } => {
            ask_node(api, node, json!({"checkPaths": true, "ingressReport": true})).await?
        }
        Query::Denials(key) => {
            match api.get(&target(&SERVICE_ACCOUNTS, key).subresource("denials")).await {
                Err(status) if status.code == 404 => Answer::NotFound,
                found => Answer::Denials(found?.parse().map_err(Status::internal)?),
            }
        }
        Query::Shadowed { node, path } => local
            .and_then(|local| local.machine.shadowed(node, path))
            .map_or(Answer::NotFound, Answer::Path),
        Query::Log(pod, log) => {
            let options = LogOptions {
                container: log.container.clone(),
                previous: log.previous,
                tail_lines: Some(LOG_LINES),
                limit_bytes: Some(LOG_BYTES),
                ..LogOptions::default()
            };
            let (mut stream, mut bytes) =
                (api.logs(&target(&PODS, pod), &options).await?, Vec::new());
            while let Some(chunk) = stream.next().await {
                bytes.extend_from_slice(&chunk?);
            }
            Answer::Log(String::from_utf8_lossy(&bytes).lines().map(shorten).collect())
        }
    })
}

async fn ask_node(api: &dyn Api, node: &str, spec: Value) -> Result<Answer, Status> {
    let target = Target::one(&NODES, "", node).subresource("trace");
    let body = json!({"spec": spec}).to_string().into();
    let written = api.create(&target, body, &WriteOptions::default()).await?;
    let NodeTrace { status, .. } = written.object.parse().map_err(Status::internal)?;
    match status.unknown.first() {
        Some(why) if status.pod.iter().all(|pod| pod.ports.is_empty()) => {
            Err(Status::unavailable(why.clone()))
        }
        _ => Ok(Answer::Node(Box::new(status))),
    }
}
