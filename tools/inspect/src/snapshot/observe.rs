//! Fetches what the checks have asked for. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, LogOptions, ResourceInfo, Target, WriteOptions};
use skiff_proto::copies::Copies;
use skiff_proto::model::{Denials, History, LastLog, NodeTrace, NodeTraceStatus, Records};
use skiff_proto::resource::{NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS};
use skiff_proto::{FieldSelector, Model, ObjectKey, Resource, Selector, Status};
use tokio::task::JoinSet;

use super::list;
use super::objects::{Objects, parse_without_secrets};
use crate::finding::{ContainerLog, shorten};
use crate::local::LocalCluster;

/// The reason and code of a query that has timed out.
pub(super) const NO_RESPONSE: (&str, u16) = ("NoResponse", 503);
const LOG_LINES: i64 = 8;
const LOG_BYTES: i64 = 64 << 10;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const API_TIMEOUT: Duration = Duration::from_secs(30);
const PARALLEL_QUERIES: usize = 16;
/// How long a live view keeps an answer. The time for each query limits its request rate.
const MAX_AGE: Duration = Duration::from_secs(3);
const MAX_AGE_PER_QUERY: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Query {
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
    Container {
        node: String,
        pod_uid: String,
        name: String,
    },
    /// From a pod's address. It sends no packet.
    Route {
        node: String,
        source: String,
        destination: IpAddr,
    },
    /// As the pod's resolver does it.
    Lookup {
        node: String,
        pod_uid: String,
        name: String,
    },
    Denials(ObjectKey),
    /// Of a namespace.
    History(String),
    /// A namespace, and one of its subresources.
    Records(String, &'static str),
    /// Of the claims in a namespace.
    Copies(String),
    Log(ObjectKey, ContainerLog),
    /// Of the machine that runs a local cluster.
    Shadowed {
        node: String,
        path: PathBuf,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Filter {
    All,
    Field(&'static str, String),
    Labels(String),
}

#[derive(Debug)]
pub(crate) enum Answer {
    NotFound,
    Kinds(Vec<ResourceInfo>),
    List(Objects),
    Object(Value),
    Node(Box<NodeTraceStatus>),
    Denials(Denials),
    History(History),
    Records(Records),
    Copies(Copies),
    Log(Vec<String>),
    Path(PathBuf),
}

pub(super) type Answers = BTreeMap<Query, (Result<Answer, Status>, Instant)>;

#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) answers: Answers,
    pub(crate) local: Option<Arc<LocalCluster>>,
    /// The queries of the checks since the last fetch.
    pub(crate) used: Mutex<BTreeSet<Query>>,
}

impl Observations {
    pub(super) fn take_used(&mut self) -> BTreeSet<Query> {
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

pub(super) async fn fetch_all(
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
                | Query::Container { .. }
                | Query::Route { .. }
                | Query::Lookup { .. }
                | Query::Log(..) => NODE_TIMEOUT,
                _ => API_TIMEOUT,
            };
            let answer = tokio::time::timeout(limit, fetch(&*api, local.as_deref(), &query)).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::new(NO_RESPONSE, "no response")));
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
        Query::Container { node, pod_uid, name } => {
            ask_node(api, node, json!({"pod": pod_uid, "container": name, "ingressReport": true}))
                .await?
        }
        Query::Route { node, source, destination } => {
            let spec = json!({"source": source, "destination": destination, "port": 80, "protocol": "TCP"});
            Answer::Node(Box::new(trace(api, node, spec).await?))
        }
        Query::Lookup { node, pod_uid, name } => {
            ask_node(api, node, json!({"pod": pod_uid, "name": name})).await?
        }
        Query::Denials(key) => {
            let denials = optional(api, target(&SERVICE_ACCOUNTS, key), "denials").await?;
            denials.map_or(Answer::NotFound, Answer::Denials)
        }
        Query::History(namespace) => {
            let history = history(api, Target::one(&NAMESPACES, "", namespace)).await?;
            history.map_or(Answer::NotFound, Answer::History)
        }
        Query::Records(namespace, subresource) => {
            records(api, namespace, subresource).await?.map_or(Answer::NotFound, Answer::Records)
        }
        Query::Copies(namespace) => {
            copies(api, namespace).await?.map_or(Answer::NotFound, Answer::Copies)
        }
        Query::Log(pod, log) if log.is_ended => {
            let all =
                last_log(api, &pod.namespace, &pod.name).await?.unwrap_or_default().containers;
            let own = all.into_iter().find(|container| container.name == log.container);
            let text = own.unwrap_or_default().current;
            let skipped = text.lines().count().saturating_sub(LOG_LINES as usize);
            let lines =
                text.lines().skip(skipped).map(|line| line.split_once(' ').unwrap_or_default().1);
            Answer::Log(lines.map(shorten).collect())
        }
        Query::Shadowed { node, path } => local
            .and_then(|local| local.machine.shadowed(node, path))
            .map_or(Answer::NotFound, Answer::Path),
        Query::Log(pod, log) => {
            let options = LogOptions {
                container: log.container.clone(),
                previous: log.previous,
                since_seconds: log.since_seconds,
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

/// `None` if the server does not have the subresource, as an earlier version or another Kubernetes.
async fn optional<T: Model>(
    api: &dyn Api,
    target: Target,
    subresource: &str,
) -> Result<Option<T>, Status> {
    match api.get(&target.subresource(subresource)).await {
        Err(status) if status.code == 404 => Ok(None),
        found => found?.parse().map(Some).map_err(Status::internal),
    }
}

/// The history of a Namespace includes the objects in it.
pub async fn history(api: &dyn Api, object: Target) -> Result<Option<History>, Status> {
    optional(api, object, "history").await
}

/// `subresource` is one of the constants of `Records`.
pub async fn records(
    api: &dyn Api,
    namespace: &str,
    subresource: &str,
) -> Result<Option<Records>, Status> {
    optional(api, Target::one(&NAMESPACES, "", namespace), subresource).await
}

/// `None` if the server keeps no such list. For `*`, directories have no sizes and times.
pub async fn copies(api: &dyn Api, namespace: &str) -> Result<Option<Copies>, Status> {
    let target =
        Target::one(&NAMESPACES, "", namespace).subresource(skiff_proto::copies::SUBRESOURCE);
    match api.get(&target).await {
        Err(status) if status.code == 404 => Ok(None),
        found => serde_json::from_slice(&found?.json.bytes()).map_err(Status::internal),
    }
}

/// `None` if no pod of this name is known to have ended.
pub async fn last_log(
    api: &dyn Api,
    namespace: &str,
    pod: &str,
) -> Result<Option<LastLog>, Status> {
    optional(api, Target::one(&PODS, namespace, pod), "lastlog").await
}

pub(super) async fn trace(
    api: &dyn Api,
    node: &str,
    spec: Value,
) -> Result<NodeTraceStatus, Status> {
    let target = Target::one(&NODES, "", node).subresource("trace");
    let body = json!({"spec": spec}).to_string().into();
    let written = api.create(&target, body, &WriteOptions::default()).await?;
    Ok(written.object.parse::<NodeTrace>().map_err(Status::internal)?.status)
}

async fn ask_node(api: &dyn Api, node: &str, spec: Value) -> Result<Answer, Status> {
    let status = trace(api, node, spec).await?;
    match status.unknown.first() {
        Some(why) if status.pod.iter().all(|pod| pod.ports.is_empty()) => {
            Err(Status::unavailable(why.clone()))
        }
        _ => Ok(Answer::Node(Box::new(status))),
    }
}
