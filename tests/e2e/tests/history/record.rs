//! Runs a reader, a writer and a watcher for each server and protocol, on a few ConfigMaps.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use serde_json::json;
use skiff_client::grpc::{Said, Server};
use skiff_client::testing::random::Random;
use skiff_client::{
    Api, DeleteOptions, GrpcApi, Kubeconfig, List, ListOptions, Patch, RestApi, Result, Target,
    VersionMatch, WatchEvent, WatchOptions, WriteOptions,
};
use skiff_e2e::{TIMEOUT, eventually};
use skiff_proto::Object;
use skiff_proto::resource::CONFIG_MAPS;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{
    Change, Endpoint, Event, History, Item, Key, Operation, Page, Protocol, Request, Response,
    Revision, Watch,
};

/// Few, so that the writers contend.
const KEYS: usize = 5;
const PAGE_ITEMS: i64 = 2;
/// A client pauses for a random time up to this between requests.
const MAX_PAUSE_MS: u64 = 160;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A watcher moves to another endpoint after a random time up to this.
const MAX_WATCH_MS: u64 = 3000;

pub struct Recorder {
    runtime: Runtime,
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<()>>,
}

struct Shared {
    connections: Vec<Connection>,
    epoch: Instant,
    history: Mutex<History>,
    next_value: AtomicU64,
    stop_clients: AtomicBool,
    /// The watchers stop at this revision.
    last_revision: AtomicU64,
}

struct Connection {
    endpoint: Endpoint,
    api: Arc<dyn Api>,
    /// The last revision of each key that was returned here, for preconditions.
    seen: [AtomicU64; KEYS],
}

impl Recorder {
    pub fn start(kubeconfig: &Path) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let shared = Arc::new(Shared {
            connections: runtime.block_on(async { connect(kubeconfig) }),
            epoch: Instant::now(),
            history: Mutex::default(),
            next_value: AtomicU64::new(KEYS as u64),
            stop_clients: AtomicBool::new(false),
            last_revision: AtomicU64::new(Revision::MAX),
        });
        let mut recorder = Self { runtime, shared, clients: Vec::new(), watchers: Vec::new() };
        let first = recorder.call(0, || Request::List).response;
        let Response::Pages(pages) = first else { panic!("cannot list: {first:?}") };
        let Self { runtime, shared, clients, watchers } = &mut recorder;
        let mut seeds = Random::new(0);
        let mut random = || Random::new(seeds.step());
        for at in 0..shared.connections.len() {
            // Separate tasks, so that a server whose writes hang still gets reads.
            clients.push(runtime.spawn(shared.clone().reader(at, random())));
            clients.push(runtime.spawn(shared.clone().writer(at, random())));
            watchers.push(runtime.spawn(shared.clone().watcher(pages[0].revision, random())));
        }
        recorder
    }

    pub fn now(&self) -> Duration {
        self.shared.epoch.elapsed()
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.shared.connections.iter().map(|connection| connection.endpoint).collect()
    }

    /// Waits for `count` matching operations that started after `since`.
    pub fn wait(
        &self,
        what: &str,
        since: Duration,
        count: usize,
        matches: impl Fn(&Operation) -> bool,
    ) {
        eventually(what, TIMEOUT, || {
            let operations = &self.shared.history().operations;
            let found = operations.iter().filter(|op| op.start > since && matches(op)).count();
            if found >= count { Ok(()) } else { Err(format!("{found} of {count}")) }
        });
    }

    /// Sends requests to a server until one has a known outcome. All of them are recorded.
    pub fn call(&self, server: usize, request: impl Fn() -> Request) -> Operation {
        let at = self.endpoints().iter().position(|endpoint| endpoint.server == server);
        eventually("a response", TIMEOUT, || {
            let call = self.shared.record(at.expect("a server"), request(), REQUEST_TIMEOUT);
            let op = self.runtime.block_on(call);
            if op.is_unknown() { Err(format!("{op:?}")) } else { Ok(op) }
        })
    }

    /// Stops the clients, and waits until every watcher has seen one last write.
    pub fn finish(mut self) -> History {
        self.shared.stop_clients.store(true, Relaxed);
        self.runtime.block_on(try_join_all(self.clients.drain(..))).expect("no client panics");
        let create = || {
            let unique = self.shared.next_value.fetch_add(1, Relaxed);
            Request::Create(unique, unique)
        };
        let last = self.call(0, create).response;
        let Response::Written(item) = last else { panic!("cannot create a new key: {last:?}") };
        self.shared.last_revision.store(item.revision, Relaxed);
        let watchers = async { timeout(TIMEOUT, try_join_all(self.watchers)).await };
        let ended = self.runtime.block_on(watchers).expect("every watcher sees the last write");
        ended.expect("no watcher panics");
        std::mem::take(&mut *self.shared.history())
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no client panics")
    }

    async fn reader(self: Arc<Self>, at: usize, mut random: Random) {
        while !self.stop_clients.load(Relaxed) {
            let get = Request::Get(random.below(KEYS as u64));
            let requests = [get, get, Request::List, Request::PaginatedList, Request::CachedList];
            self.record(at, *random.pick(&requests), REQUEST_TIMEOUT).await;
            pause(&mut random).await;
        }
    }

    async fn writer(self: Arc<Self>, at: usize, mut random: Random) {
        while !self.stop_clients.load(Relaxed) {
            let (key, value) = (random.below(KEYS as u64), self.next_value.fetch_add(1, Relaxed));
            let seen = self.connections[at].seen[key as usize].load(Relaxed);
            let request = *random.pick(&[
                Request::Create(key, value),
                Request::Patch(key, value),
                Request::Update(key, value, seen),
                Request::Delete(key, seen),
            ]);
            // A fault rarely falls between a commit and its response, so some writes give up early.
            let limit = match random.below(4) {
                0 => Duration::from_micros(250 << random.below(8)),
                _ => REQUEST_TIMEOUT,
            };
            self.record(at, request, limit).await;
            pause(&mut random).await;
        }
    }

    async fn record(self: &Arc<Self>, at: usize, request: Request, limit: Duration) -> Operation {
        let (shared, start) = (self.clone(), self.epoch.elapsed());
        // The request outlives its limit, so that it can still take effect.
        let task = tokio::spawn(async move { shared.send(at, request).await });
        let response = match timeout(limit, async { task.await.expect("no panic") }).await {
            Ok(Ok(response)) => response,
            Ok(Err(status)) if status.is_not_found() => Response::NotFound,
            Ok(Err(status)) if status.is_already_exists() => Response::AlreadyExists,
            Ok(Err(status)) if status.is_conflict() => Response::Conflict,
            Ok(Err(status)) => Response::Unknown(status.message),
            Err(elapsed) => Response::Unknown(elapsed.to_string()),
        };
        let (connection, end) = (&self.connections[at], self.epoch.elapsed());
        connection.remember(&response);
        let op = Operation { endpoint: connection.endpoint, start, end, request, response };
        self.history().operations.push(op.clone());
        op
    }

    async fn send(&self, at: usize, request: Request) -> Result<Response> {
        let (api, options) = (&self.connections[at].api, WriteOptions::default());
        let body = |key, value: u64, revision: Option<Revision>| {
            let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"name": target(key).name}, "data": {"value": value.to_string()}});
            if let Some(revision) = revision {
                object["metadata"]["resourceVersion"] = revision.to_string().into();
            }
            object.to_string().into()
        };
        let written = match request {
            Request::Get(key) => {
                let object = api.get(&target(key)).await?;
                return Ok(Response::Found(item(&object).expect("the requested object")));
            }
            Request::List => return self.list(at, 0, "").await,
            Request::PaginatedList => return self.list(at, PAGE_ITEMS, "").await,
            Request::CachedList => return self.list(at, 0, "0").await,
            Request::Delete(key, revision) => {
                let resource_version = revision.to_string();
                let options = DeleteOptions { resource_version, ..Default::default() };
                return api.delete(&target(key), &options).await.map(|_| Response::Deleted);
            }
            Request::Create(key, value) => {
                api.create(&collection(), body(key, value, None), &options).await?
            }
            Request::Patch(key, value) => {
                api.patch(&target(key), Patch::Merge(body(key, value, None)), &options).await?
            }
            Request::Update(key, value, revision) => {
                api.update(&target(key), body(key, value, Some(revision)), &options).await?
            }
        };
        Ok(Response::Written(item(&written.object).expect("the written object")))
    }

    /// Requests each page from the next endpoint.
    async fn list(&self, at: usize, limit: i64, version: &str) -> Result<Response> {
        let mut options =
            ListOptions { limit, resource_version: version.into(), ..Default::default() };
        let mut pages = Vec::new();
        while pages.is_empty() || !options.continue_token.is_empty() {
            assert!(pages.len() <= KEYS, "the list does not end: {pages:?}");
            let api = &self.connections[(at + pages.len()) % self.connections.len()].api;
            let list = api.list(&collection(), &options).await?;
            pages.push(page(&list));
            options.continue_token = list.continue_token;
        }
        Ok(Response::Pages(pages))
    }

    async fn watcher(self: Arc<Self>, mut from: Revision, mut random: Random) {
        while from < self.last_revision.load(Relaxed) {
            let Connection { endpoint, api, .. } = random.pick(&self.connections);
            let mut watch = Watch { endpoint: Some(*endpoint), from, events: Vec::new() };
            let limit = Duration::from_millis(random.below(MAX_WATCH_MS));
            let ended = timeout(limit, self.watch(&**api, &mut watch)).await;
            if watch.events.is_empty() && matches!(ended, Ok(Err(status)) if status.is_expired()) {
                let derived = timeout(REQUEST_TIMEOUT, next_event(&**api, from)).await;
                if let Ok(Ok(event)) = derived {
                    watch.endpoint = None;
                    watch.events.push((self.epoch.elapsed(), event));
                }
            }
            from = watch.events.last().map_or(from, |(_, event)| event.revision());
            self.history().watches.push(watch);
            pause(&mut random).await;
        }
    }

    async fn watch(&self, api: &dyn Api, watch: &mut Watch) -> Result<()> {
        let resource_version = watch.from.to_string();
        let options =
            WatchOptions { resource_version, allow_bookmarks: true, ..Default::default() };
        let mut stream = api.watch(&collection(), &options).await?;
        while let Some(event) = stream.next().await {
            let change = |change, object: &Object| Some(Event::Change(change, item(object)?));
            let event = match event? {
                WatchEvent::Added(object) => change(Change::Added, &object),
                WatchEvent::Modified(object) => change(Change::Modified, &object),
                WatchEvent::Deleted(object) => change(Change::Deleted, &object),
                WatchEvent::Bookmark { resource_version, .. } => {
                    Some(Event::Bookmark(number(&resource_version)))
                }
            };
            watch.events.extend(event.map(|event| (self.epoch.elapsed(), event)));
        }
        Ok(())
    }
}

impl Connection {
    fn remember(&self, response: &Response) {
        let items = match response {
            Response::Found(item) | Response::Written(item) => vec![item],
            Response::Pages(pages) => pages.iter().flat_map(|page| &page.items).collect(),
            _ => return,
        };
        for item in items {
            if let Some(seen) = self.seen.get(item.key as usize) {
                seen.store(item.revision, Relaxed);
            }
        }
    }
}

/// Derives what happened at the next revision from two exact lists. After all servers have
/// restarted, none can resume a watch, but the checker needs every change.
async fn next_event(api: &dyn Api, from: Revision) -> Result<Event> {
    let items_at = |revision: Revision| async move {
        let options = ListOptions {
            resource_version: revision.to_string(),
            resource_version_match: VersionMatch::Exact,
            ..Default::default()
        };
        api.list(&collection(), &options).await.map(|list| page(&list).items)
    };
    let revision = from + 1;
    let (before, after) = (items_at(from).await?, items_at(revision).await?);
    let old = before.iter().find(|item| !after.contains(item));
    let new = after.iter().find(|item| !before.contains(item));
    Ok(match (old, new) {
        (None, None) => Event::Bookmark(revision),
        (None, Some(new)) => Event::Change(Change::Added, *new),
        (Some(_), Some(new)) => Event::Change(Change::Modified, *new),
        (Some(old), None) => Event::Change(Change::Deleted, Item { revision, ..*old }),
    })
}

fn connect(kubeconfig: &Path) -> Vec<Connection> {
    let all = Kubeconfig::load(kubeconfig).expect("a kubeconfig").to_endpoint("").expect("servers");
    let mut connections = Vec::new();
    for (server, url) in all.url.split(',').enumerate() {
        let one = Server { url: url.to_owned(), ..all.clone() };
        let rest: Arc<dyn Api> = RestApi::new(&one, &Said::default()).expect("a REST client");
        let grpc: Arc<dyn Api> = GrpcApi::connect_lazy(&one).expect("a gRPC client");
        for (protocol, api) in [(Protocol::Rest, rest), (Protocol::Grpc, grpc)] {
            let seen = [1; KEYS].map(AtomicU64::new);
            connections.push(Connection { endpoint: Endpoint { server, protocol }, api, seen });
        }
    }
    connections
}

async fn pause(random: &mut Random) {
    sleep(Duration::from_millis(random.below(MAX_PAUSE_MS))).await;
}

fn collection() -> Target {
    Target::all(&CONFIG_MAPS, "default")
}

fn target(key: Key) -> Target {
    Target { name: format!("key-{key}"), ..collection() }
}

fn page(list: &List) -> Page {
    let items = list.items.iter().filter_map(|object| item(object)).collect();
    Page { revision: number(&list.resource_version), items }
}

/// `None` for the cluster's own ConfigMaps.
fn item(object: &Object) -> Option<Item> {
    let key = number(object.name().strip_prefix("key-")?);
    let json: serde_json::Value = object.parse().expect("JSON");
    let value = number(json["data"]["value"].as_str().expect("a value"));
    Some(Item { key, value, revision: number(object.resource_version()) })
}

fn number(text: &str) -> u64 {
    text.parse().expect("a number")
}
