//! The API as a component sees it, with faults. It records lists and watches for the checks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use skiff_apiserver::authn::User;
use skiff_apiserver::context::RequestContext;
use skiff_apiserver::storage::fence::Fence;
use skiff_client::api::*;
use skiff_client::election::{LeaseTerm, leadership_lost};
use skiff_proto::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS, POD_METRICS};
use skiff_proto::status::reason;
use skiff_proto::{Object, Status};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::shared::{AUTHOR, has_bug, lag, random_below, shared, write_effect};
use super::{bugs, metrics};
use crate::history::{Author, Read, ReadResult};
use crate::os::{now_ms, sleep_ms};
use crate::plan::{Bug, Component, Fault, Host, WatchEnd, WriteEffect};

/// After this long, a remote client gives up on its server.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub enum Route {
    InProcess(Arc<dyn Api>),
    Remote { user: Arc<User>, servers: usize, lease: Option<LeaseTerm> },
}

#[derive(Clone)]
pub struct Client {
    host: Host,
    component: Component,
    name: String,
    term: u64,
    route: Route,
}

fn timed_out() -> Status {
    Status::new(reason::TIMEOUT, "the request timed out, and may still be applied")
}

impl Client {
    pub fn new(host: Host, component: Component, term: u64, route: Route) -> Arc<Self> {
        let name = format!("{component:?}").to_lowercase();
        Arc::new(Self { host, component, name, term, route })
    }

    fn server(&self) -> usize {
        match self.host {
            Host::Server(server) => server,
            host => shared().connections[&host].0,
        }
    }

    fn can_reach(&self, server: usize) -> bool {
        self.host == Host::Server(server) || shared().can_reach(self.host, Host::Server(server))
    }

    /// The server's runtime, and its API for one request.
    fn connect(&self, server: usize) -> Result<(Handle, Arc<dyn Api>)> {
        let (user, lease) = match &self.route {
            Route::InProcess(api) => return Ok((Handle::current(), api.clone())),
            Route::Remote { user, lease, .. } => (user, lease),
        };
        let context = RequestContext::new(user.clone());
        match lease {
            Some(lease) if lease.term.is_over() => return Err(leadership_lost()),
            Some(lease) => context.set_fence(Fence::Lease(Box::new(lease.holder.clone()))),
            None => {}
        }
        let endpoint = shared().endpoints.get(&server).cloned();
        let endpoint = endpoint.filter(|_| self.can_reach(server));
        let endpoint = endpoint.ok_or_else(|| Status::unavailable("cannot connect"))?;
        Ok((endpoint.handle, endpoint.core.request_api(Arc::new(context), None).into()))
    }

    async fn call<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        verb: &str,
        target: &Target,
        request: impl FnOnce(Arc<dyn Api>, Target) -> F,
    ) -> Result<T> {
        let Self { host, component, term, .. } = *self;
        let (name, subresource) = (self.name.clone(), target.subresource.clone());
        let (server, acknowledged) = (self.server(), false.into());
        let cache_revision = shared().endpoints.get(&server).map_or(0, |e| e.core.hub().progress());
        let author = Arc::new(Author {
            host,
            component,
            name,
            term,
            subresource,
            cache_revision,
            acknowledged,
        });
        let effect = write_effect(component).filter(|_| !matches!(verb, "get" | "list" | "watch"));
        let response = match self.connect(server) {
            Ok((handle, api)) => {
                let request = AUTHOR.scope(author.clone(), request(api, target.clone()));
                self.send(handle, Box::pin(request), effect).await
            }
            Err(status) => Err(status),
        };
        if let (Err(status), Route::Remote { servers, .. }) = (&response, &self.route)
            && status.is_unavailable()
            && let Some(connection) = shared().connections.get_mut(&host)
            && connection.0 == server
        {
            *connection = ((server + 1) % servers, connection.1 + 1);
        }
        author.acknowledged.store(response.is_ok(), Ordering::SeqCst);
        bugs::alter_response(&self.name, verb, target, response)
    }

    async fn send<T: Send + 'static>(
        &self,
        server: Handle,
        request: futures_util::future::BoxFuture<'static, Result<T>>,
        effect: Option<WriteEffect>,
    ) -> Result<T> {
        let is_remote = matches!(self.route, Route::Remote { .. });
        let delay_ms = match effect {
            Some(WriteEffect::Rejected) => {
                sleep_ms(1).await;
                return Err(Status::unavailable("the write was rejected"));
            }
            Some(WriteEffect::Late { ms } | WriteEffect::Slow { ms }) => ms,
            _ => random_below(2) + u64::from(is_remote),
        };
        let handled = async move {
            sleep_ms(delay_ms).await;
            request.await
        };
        if let Some(WriteEffect::Late { .. }) = effect {
            server.spawn(handled);
            sleep_ms(delay_ms / 4).await;
            return Err(timed_out());
        }
        let response = match self.host {
            Host::Server(_) => Some(handled.await),
            // The user waits, so that no operation overtakes another.
            Host::User => server.spawn(handled).await.ok(),
            _ => {
                let response = tokio::time::timeout(CONNECTION_TIMEOUT, server.spawn(handled));
                response.await.ok().and_then(|response| response.ok())
            }
        };
        match effect {
            Some(WriteEffect::ResponseLost) => Err(timed_out()),
            _ => response.unwrap_or_else(|| Err(Status::unavailable("the connection was lost"))),
        }
    }

    /// The next event of a watch, once it is due.
    async fn receive(&self, watch: &mut Watch) -> Option<Result<WatchEvent>> {
        let event = loop {
            let event = match self.route {
                Route::InProcess(_) => Ok(watch.events.recv().await),
                _ => tokio::time::timeout(CONNECTION_TIMEOUT, watch.events.recv()).await,
            };
            match event {
                _ if self.server() != watch.server || !self.can_reach(watch.server) => break None,
                Ok(event) => break event,
                Err(_) => {}
            }
        };
        let Some((sent_ms, event)) = event else {
            return Some(Err(Status::unavailable("the connection was lost")));
        };
        let lag = lag(|fault| match fault {
            Fault::WatchLag { of, resource, then } if *of == self.component => {
                (*resource == watch.resource).then_some(*then)
            }
            _ => None,
        });
        let usual_ms = (sent_ms + watch.delay_ms).saturating_sub(now_ms());
        let (ms, then) = lag.unwrap_or((usual_ms, WatchEnd::Resume));
        sleep_ms(ms).await;
        match then {
            WatchEnd::Resume => Some(event?.map(|event| bugs::alter_event(&self.name, event))),
            WatchEnd::Close => None,
            WatchEnd::Expire => Some(Err(Status::expired("too old resource version"))),
        }
    }
}

/// Each with the time when it was sent. `None` ends the watch.
type Events = mpsc::UnboundedReceiver<(u64, Option<Result<WatchEvent>>)>;

struct Watch {
    events: Events,
    server: usize,
    resource: String,
    delay_ms: u64,
}

/// Runs in the server.
fn forward(mut stream: WatchStream, read: Read) -> Events {
    let (sender, events) = mpsc::unbounded_channel();
    let index = shared().history.reads.len();
    shared().history.reads.push(read);
    tokio::spawn(async move {
        while let Some(event) = stream.next().await {
            if let (Ok(event), ReadResult::Watch(seen)) =
                (&event, &mut shared().history.reads[index].result)
            {
                seen.push(event.clone());
            }
            if sender.send((now_ms(), Some(event))).is_err() {
                return;
            }
        }
        let _ = sender.send((now_ms(), None));
    });
    events
}

#[async_trait]
impl Api for Client {
    async fn version(&self) -> Result<VersionInfo> {
        self.call("get", &Target::all(&NAMESPACES, ""), |api, _| async move { api.version().await })
            .await
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        self.call(
            "get",
            &Target::all(&NAMESPACES, ""),
            |api, _| async move { api.discover().await },
        )
        .await
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        self.call("get", target, |api, target| async move { api.get(&target).await }).await
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        if target.resource == POD_METRICS {
            return Ok(metrics::of_pods(&shared().history.state, &target.namespace));
        }
        let (client, options) = (self.name.clone(), options.clone());
        let list = |api: Arc<dyn Api>, target| async move {
            let minimum = shared().history.revision;
            let list = api.list(&target, &options).await?;
            let result = ReadResult::List { list: list.clone(), minimum };
            shared().history.reads.push(Read { client, target, options, result });
            Ok(list)
        };
        self.call("list", target, list).await
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let (client, options, server) = (self.name.clone(), options.clone(), self.server());
        let open = |api: Arc<dyn Api>, target| async move {
            let stream = api.watch(&target, &options).await?;
            let WatchOptions { labels, fields, resource_version, .. } = options;
            let options = ListOptions { labels, fields, resource_version, ..Default::default() };
            let result = ReadResult::Watch(Vec::new());
            Ok(forward(stream, Read { client, target, options, result }))
        };
        let events = self.call("watch", target, open).await?;
        let (resource, delay_ms) = (target.resource.plural.to_string(), random_below(4).pow(3));
        let state = Some((self.clone(), Watch { events, server, resource, delay_ms }));
        Ok(Box::pin(futures_util::stream::unfold(state, |state| async move {
            let (client, mut watch) = state?;
            let event = client.receive(&mut watch).await?;
            let state = event.is_ok().then_some((client, watch));
            Some((event, state))
        })))
    }

    /// An agent lists again on each new connection.
    fn history_id(&self) -> u64 {
        if self.component == Component::Kubelet { shared().connections[&self.host].1 } else { 0 }
    }

    fn as_service_account(&self, namespace: &str, name: &str) -> Option<Arc<dyn Api>> {
        let mut client = Self { name: name.into(), ..self.clone() };
        match &mut client.route {
            Route::InProcess(api) => *api = api.as_service_account(namespace, name)?,
            Route::Remote { user, .. } => {
                let name = format!("system:serviceaccount:{namespace}:{name}");
                *user = Arc::new(User::new(&name, &["system:serviceaccounts"]));
            }
        }
        Some(Arc::new(client))
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let (json, options) = (bugs::alter_create(&self.name, json), options.clone());
        let create = |api: Arc<dyn Api>, at| async move { api.create(&at, json, &options).await };
        self.call("create", target, create).await
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let options = bugs::alter_update(&self.name, target, options.clone());
        let update = |api: Arc<dyn Api>, at| async move { api.update(&at, json, &options).await };
        self.call("update", target, update).await
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        let options = bugs::alter_update(&self.name, target, options.clone());
        let patch = |api: Arc<dyn Api>, at| async move { api.patch(&at, patch, &options).await };
        self.call("patch", target, patch).await
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        let options = bugs::alter_delete(self.component, options.clone());
        let delete = |api: Arc<dyn Api>, at| async move { api.delete(&at, &options).await };
        let deleted = self.call("delete", target, delete).await?;
        if has_bug(Bug::EarlyFinalizerRemoval) && target.resource == PERSISTENT_VOLUME_CLAIMS {
            let patch = Patch::Merge(r#"{"metadata":{"finalizers":null}}"#.into());
            self.patch(target, patch, &WriteOptions::default()).await?;
        }
        Ok(deleted)
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let (list, options) = (list.clone(), options.clone());
        let delete = |api: Arc<dyn Api>, at| async move {
            api.delete_collection(&at, &list, &options).await
        };
        self.call("deletecollection", target, delete).await
    }

    async fn logs(&self, _: &Target, _: &LogOptions) -> Result<ByteStream> {
        Err(Status::not_served())
    }

    async fn exec(
        &self,
        _: &Target,
        _: &ExecOptions,
        _: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        Err(Status::not_served())
    }

    async fn attach(
        &self,
        _: &Target,
        _: &AttachOptions,
        _: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        Err(Status::not_served())
    }

    async fn port_forward(&self, _: &Target, _: u16, _: PortInputStream) -> Result<ByteStream> {
        Err(Status::not_served())
    }
}
