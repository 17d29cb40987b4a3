//! Follows the API: each change goes into the route table and the certificates where it belongs, and who has the Ingress
//! is told what is wrong with it, and its address.

pub mod config;
mod first_list;
mod gateway_objects;
mod gateway_status;
mod health;
pub mod inspector;
mod named;
mod objects;
mod secrets;
pub mod status;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join3};
use serde_json::{Value, json};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Queue, Target, WriteOptions, election};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::model::{
    INGRESS_NAMESPACE, IngressProblem, IngressReport, LoadBalancerIngress, gateway,
};
use skiff_proto::{ObjectKey, Resource, resource};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::config::Config;
use self::gateway_status::StatusWriter;
use self::objects::{Changed, Objects};
use crate::dataplane::error::IngressError;
use crate::dataplane::server::{GatewaySockets, Server};
use crate::model::metrics::Metrics;
use crate::model::route::listener::Socket;
use crate::model::routes::Routes;
use crate::model::target::Services;
use crate::sources::Router;
use crate::sources::gateway::NodePorts;
use crate::sources::ingress::{CLASS_NAME, CONTROLLER, DEFAULT_CLASS_ANNOTATION};
use crate::tls::table::Keyring;
use crate::tls::{Certificates, Key, Own};
use crate::told::{SETTINGS, Teller, Told};

/// A rollout changes several objects at once: what comes so soon after a change is looked at together.
const SETTLE: Duration = Duration::from_millis(10);
/// Before all is tried again, after a look that has failed.
const RETRY: Duration = Duration::from_secs(5);
/// A timer does not run while a machine is suspended, and a clock may be set: so often the
/// certificates' times are looked at again.
const CLOCK_LOOK: Duration = Duration::from_secs(6 * 3600);
/// For the watches that may never sync, because a node is not allowed to read an object.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// The same while the previous process still serves the ports, so that waiting costs clients nothing.
const INHERITED_SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// Free memory is returned to the system after this many changes to routes.
const CHANGES_PER_COLLECTION: usize = 1000;

/// Before a port that another program has is asked for again.
const PORT_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Listens, then serves until `shutdown`. `ready` is called once the first table is in use.
/// While another program has one of the ports the ingress waits for it: that may be a pod on the
/// host's network, which only a server that runs can remove.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), IngressError>> {
    Box::pin(async move {
        config.validate().map_err(IngressError::Config)?;
        let mut retry = PORT_RETRY;
        let server = loop {
            if config.handover.retired().is_cancelled() {
                // The ports are the successor's to take.
                shutdown.cancelled().await;
                return Ok(());
            }
            match Server::bind(&config) {
                Err(error) if error.is_port_taken() => {
                    let report = IngressReport { error: error.to_string(), ..Default::default() };
                    config.inspector.set_report(report);
                    config.set_problem(Some(error.to_string()));
                    let pause = retry.next();
                    tracing::warn!(%error, retry_s = pause.as_secs(), "ingress cannot start, retrying");
                    let waited = shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
                    if waited.is_none() {
                        return Ok(());
                    }
                }
                bound => break bound?,
            }
        };
        config.inspector.set_report(IngressReport::default());
        config.set_problem(None);
        run_on(server, api, config, shutdown, ready).await
    })
}

/// As `run`, on a server that is bound already, whose addresses are known.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run_on(
    server: Server,
    api: Arc<dyn Api>,
    mut config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), IngressError>> {
    Box::pin(async move {
        // The watches outlive `shutdown`, because connections that drain need current routes.
        let stop = CancellationToken::new();
        let _stop_on_return = stop.clone().drop_guard();
        // Ends all writes to the API, which are the successor's once this process has retired.
        let resigned = config.handover.retired();
        let _resign_on_return = resigned.clone().drop_guard();
        let inherited_timeout = server.is_inherited().then_some(INHERITED_SYNC_TIMEOUT);
        let mut objects = Objects::start(&api, &stop, &config, inherited_timeout);
        let nodes = match config.tls.as_ref().map(|tls| &tls.own) {
            Some(Own::Issued(by)) => Some(by.reserved.follow_nodes(api.clone(), &stop)),
            _ => None,
        };
        let synced = async {
            objects.synced().await;
            if let Some(nodes) = &nodes {
                nodes.synced().await;
            }
            objects.wait_for_optional(&*api, &config.node_name).await;
            let gateways = async {
                objects.node_synced().await;
                objects.gateway.synced().await;
                objects.gateway.start_if_used();
                objects.gateway.synced().await;
            };
            let limit = if server.is_inherited() { Duration::MAX } else { SYNC_TIMEOUT };
            let _ = tokio::time::timeout(limit, gateways).await;
            objects.news.note(|changed| changed.gateway.all = true);
        };
        if shutdown.run_until_cancelled(synced).await.is_none() {
            return Ok(());
        }
        let candidate = config.election.take().map(|lease| {
            let leads = tokio::sync::watch::Sender::new(false);
            config.leading = leads.subscribe();
            skiff_kit::spawn(election::stand(api.clone(), lease, leads, resigned.clone()))
        });
        let metrics = Arc::<Metrics>::default();
        let statuses = Queue::by_namespace();
        let mut router = Router::new(metrics.clone());
        router.gateways.node = NodePorts {
            http: server.local_addrs().first().map(SocketAddr::port),
            https: server.tls_addrs().first().map(SocketAddr::port),
            reserved: config.reserved_ports.clone(),
            addresses: config.node_addresses.clone(),
        };
        let leader_api = config.leader_api.take().map_or_else(|| api.clone(), |leader| leader.0);
        let addresses = status::Addresses::new(&config.node_addresses);
        let mut follower = Follower {
            published: watch::Sender::new(addresses.current()),
            addresses,
            router,
            sockets: server.gateway_sockets(),
            unbound: BTreeSet::new(),
            held_until: None,
            sync_timeout: inherited_timeout.unwrap_or(SYNC_TIMEOUT),
            resigned: resigned.clone(),
            uncollected: 0,
            gateway_statuses: StatusWriter::new(),
            keyring: Keyring::default(),
            routes: Arc::default(),
            certificates: server.certificates(),
            teller: objects
                .secrets
                .reads_all()
                .then(|| Teller::new(Recorder::new(leader_api.clone(), "ingress", ""))),
            objects,
            metrics: metrics.clone(),
            statuses: statuses.clone(),
            config,
        };
        let routes = follower.routes.clone();
        while follower.turn() && follower.held_until.is_some() {
            let Objects { secrets, gateway, .. } = &follower.objects;
            let listed = join3(
                secrets.named.listed(&*api, resource::SECRETS),
                gateway.config_maps.listed(&*api, resource::CONFIG_MAPS),
                tokio::time::sleep(SETTLE),
            );
            if shutdown.run_until_cancelled(listed).await.is_none() {
                return Ok(());
            }
        }
        follower.sync_timeout = SYNC_TIMEOUT;
        follower.config.inspector.attach(&server, &routes, &metrics);
        tracing::info!(addrs = ?server.local_addrs(), tls = ?server.tls_addrs(), "ingress started");
        let health = follower.config.health.and_then(|addr| {
            match health::listen(
                addr,
                &follower.config.handover,
                server.closing(&shutdown),
                metrics,
            ) {
                Ok(serving) => {
                    Some(skiff_kit::spawn(stop.clone().run_until_cancelled_owned(serving)))
                }
                // Without this port, clients are still served.
                Err(error) => {
                    tracing::warn!(%addr, %error, "the ingress cannot serve /healthz and /metrics");
                    None
                }
            }
        });
        let (ingresses, addresses) =
            (follower.objects.ingresses.clone(), follower.published.subscribe());
        let (news, leading) = (follower.objects.news.clone(), follower.config.leading.clone());
        // Routes must not wait for an API that refuses to take what is written.
        let writing =
            status::write(leader_api.clone(), ingresses, news, statuses, addresses, leading);
        skiff_kit::spawn(resigned.clone().run_until_cancelled_owned(writing));
        let writing =
            follower.gateway_statuses.clone().run(leader_api, follower.config.leading.clone());
        skiff_kit::spawn(resigned.clone().run_until_cancelled_owned(writing));
        for (resource, class) in missing_classes(&follower.objects) {
            let creating = create_class(api.clone(), resource, class);
            skiff_kit::spawn(resigned.clone().run_until_cancelled_owned(creating));
        }
        let follower = skiff_kit::spawn(stop.clone().run_until_cancelled_owned(follower.follow()));
        ready();
        let resign = async {
            shutdown.cancelled().await;
            resigned.cancel();
            std::future::pending().await
        };
        let outcome = tokio::select! {
            biased;
            never = resign => never,
            outcome = server.serve(routes, shutdown.clone()) => outcome,
        };
        if let Some(health) = health.filter(|_| outcome.is_ok()) {
            let _ = health.await;
        }
        resigned.cancel();
        stop.cancel();
        // Cancelled between two steps, which changes no outcome.
        let _ = follower.await;
        if let Some(candidate) = candidate {
            // It releases the Lease.
            let _ = candidate.await;
        }
        outcome
    })
}

struct Follower {
    objects: Objects,
    router: Router,
    keyring: Keyring<Key>,
    routes: Arc<Routes>,
    certificates: Option<Arc<Certificates>>,
    metrics: Arc<Metrics>,
    /// Ingresses that do not say yet where they are reached.
    statuses: Arc<Queue<ObjectKey>>,
    addresses: status::Addresses,
    /// The current value of `addresses`.
    published: watch::Sender<Vec<LoadBalancerIngress>>,
    gateway_statuses: Arc<StatusWriter>,
    sockets: GatewaySockets,
    /// The sockets of Gateways that could not be opened.
    unbound: BTreeSet<Socket>,
    /// The old table stays in use while new watches by name sync, at most until then.
    held_until: Option<Instant>,
    sync_timeout: Duration,
    /// Once it is cancelled, the follower only updates its own routes and certificates.
    resigned: CancellationToken,
    /// The changes to routes since free memory was last returned to the system.
    uncollected: usize,
    teller: Option<Teller>,
    config: Config,
}

impl Follower {
    async fn follow(mut self) {
        loop {
            if self.uncollected >= CHANGES_PER_COLLECTION && self.objects.gateway.is_synced() {
                self.uncollected = 0;
                (self.config.give_back_memory)();
            }
            let (news, next) = (self.objects.news.clone(), self.keyring.next());
            let next = next.map(|next| next.duration_since(SystemTime::now()).unwrap_or_default());
            let rebind = (!self.unbound.is_empty()).then_some(RETRY);
            let held = self.held_until.map(|_| SETTLE);
            let wait = next.into_iter().chain(rebind).chain(held).min();
            tokio::select! {
                biased;
                // This also releases the leader's API.
                () = self.resigned.cancelled(), if self.teller.is_some() => self.teller = None,
                () = news.came.notified() => {}
                () = tokio::time::sleep(wait.unwrap_or_default().min(CLOCK_LOOK)), if wait.is_some() => {}
            }
            let pause = if self.turn() { SETTLE } else { RETRY };
            tokio::time::sleep(pause).await;
        }
    }

    /// Looks at what has changed. False: it failed, and all is to be looked at again.
    fn turn(&mut self) -> bool {
        // Checked first, so that the changes include all that those watches have found.
        let is_synced =
            self.objects.secrets.named.is_synced() && self.objects.gateway.config_maps.is_synced();
        let changed = self.objects.news.take();
        self.uncollected += changed.ingresses.len() + changed.gateway.routes.len();
        // Routes that stood still for good would be worse than some that are late.
        let Err(panicked) = panics::catch(|| self.look(changed, is_synced)) else { return true };
        panicked.tell("ingress", "the route table");
        // What was changed so far may not fit together.
        let node = self.router.gateways.node.clone();
        self.router = Router::new(self.metrics.clone());
        self.router.gateways.node = node;
        self.keyring = Keyring::default();
        let all = self.objects.ingresses.list();
        self.objects.news.note(|changed| {
            (changed.rest, changed.gateway.all) = (true, true);
            changed.ingresses.extend(all.iter().map(|entry| entry.object.key()));
        });
        false
    }

    fn look(&mut self, mut changed: Changed, is_synced: bool) {
        let (router, objects, now) = (&mut self.router, &self.objects, SystemTime::now());
        if changed.rest {
            let all =
                [router.set_classes(objects.classes()), router.set_settings(objects.settings())];
            router.set_challenges(objects.challenges());
            router.set_location(objects.location(), objects);
            if all.contains(&true) {
                let all = objects.ingresses.list();
                changed.ingresses.extend(all.iter().map(|entry| entry.object.key()));
            }
        }
        for service in &changed.services {
            router.set_service(service, objects);
        }
        for key in changed.services.iter().filter(|key| key.namespace == INGRESS_NAMESPACE) {
            if self.addresses.set_service(key, objects.service(key).as_ref()) {
                self.published.send_replace(self.addresses.current());
                let all = objects.ingresses.list();
                changed.ingresses.extend(all.iter().map(|entry| entry.object.key()));
            }
        }
        for secret in &changed.secrets {
            changed.ingresses.extend(self.keyring.naming(secret));
        }
        if !changed.secrets.is_empty() {
            let users =
                router.auth_secrets().filter(|(_, secret)| changed.secrets.contains(secret));
            changed.ingresses.extend(users.map(|(ingress, _)| ingress.clone()));
        }
        changed.ingresses.extend(self.keyring.due(now));
        changed.gateway.secrets = changed.secrets;
        // A change to an object or to one of its Services may have fixed its errors.
        self.metrics.forget_errors(|kind, key| {
            let (object, has_changed) = match kind {
                Some(kind) => (
                    objects.gateway.object(&kind.resource(), key),
                    changed.gateway.routes.iter().any(|id| id.key == *key),
                ),
                None => (
                    objects.ingresses.get_key(key).map(|entry| entry.object),
                    changed.ingresses.contains(key),
                ),
            };
            let uses = |service: &ObjectKey| {
                let mut names = [&service.namespace, &service.name].into_iter();
                names.all(|name| object.iter().any(|of| of.contains_text(&format!("\"{name}\""))))
            };
            has_changed || changed.services.iter().any(uses)
        });
        router.gateways.retain_relevant(&mut changed.gateway);
        let is_idle = changed.ingresses.is_empty() && changed.gateway.is_empty() && !changed.rest;
        if is_idle && self.unbound.is_empty() && self.held_until.is_none() {
            return;
        }
        for key in &changed.ingresses {
            let ingress = objects.ingress(key);
            router.set_ingress(key, ingress.as_ref(), objects);
            let served = ingress.filter(|ingress| router.serves(ingress));
            let certificate =
                |name: &ObjectKey| Some(objects.secrets.get(name)?.certificate.clone());
            self.keyring.set_ingress(key, served.as_ref(), certificate, now);
            if served.is_some_and(|ingress| status::is_outdated(&ingress, &self.published.borrow()))
            {
                self.statuses.add(key.clone());
            }
        }
        if changed.gateway.all {
            self.objects.gateway.start_if_used();
        }
        if self.objects.gateway.is_synced() {
            self.router.update_gateways(changed.gateway, &self.objects);
        }
        let config_maps = self.router.gateways.config_maps().iter().collect();
        let has_started =
            self.objects.gateway.config_maps.follow(config_maps) | self.follow_secrets();
        let until =
            self.held_until.take().or(has_started.then(|| Instant::now() + self.sync_timeout));
        self.held_until =
            until.filter(|until| (has_started || !is_synced) && Instant::now() < *until);
        if self.held_until.is_some() {
            return;
        }
        self.publish_routes();
        if let Some(certificates) = &self.certificates {
            let (table, hosts) = self.keyring.table();
            certificates.replace(table, hosts.iter().map(|(host, _)| &**host));
            hosts.iter().for_each(|(host, end)| self.metrics.set_certificate_end(host, *end));
        }
        self.tell();
    }

    /// Replaces the table in use, opens its ports, and queues the statuses.
    fn publish_routes(&mut self) {
        let table = self.router.table();
        let wanted = table.ports.keys().copied().collect();
        self.routes.replace(table);
        let failures = self.sockets.reconcile(wanted, !self.resigned.is_cancelled());
        for (socket, error) in failures.iter().filter(|(socket, _)| !self.unbound.contains(socket))
        {
            tracing::warn!(%error, "cannot listen on {socket} for a Gateway, retrying");
        }
        self.unbound = failures.keys().copied().collect();
        self.config.set_gateway_problem(failures.first_key_value().map(|(socket, error)| {
            format!(
                "ingress cannot listen on {socket} for a Gateway: {error}; stop the program that \
                 uses the port, or change the Gateway's listener"
            )
        }));
        let (gateways, objects) = (&mut self.router.gateways, &self.objects.gateway);
        gateways.set_bind_failures(failures);
        // As for Ingresses, an ingress without addresses leaves the statuses to another one.
        let writes = *self.config.leading.borrow()
            && !self.resigned.is_cancelled()
            && !self.config.node_addresses.is_empty();
        for (id, status) in gateways.take_statuses().into_iter().filter(|_| writes) {
            if let Some(object) = objects.object(&id.0, &id.1) {
                self.gateway_statuses.add(id, status, object);
            }
        }
    }

    /// Returns true if it started a watch.
    fn follow_secrets(&mut self) -> bool {
        if self.certificates.is_none() || self.objects.secrets.reads_all() {
            return false;
        }
        let wanted = self.objects.node_ends_tls().then(|| {
            let mut wanted = self.keyring.secrets();
            wanted.extend(self.router.auth_secrets().map(|(_, secret)| secret));
            wanted.extend(self.router.gateways.secrets());
            wanted
        });
        self.objects.secrets.named.follow(wanted.unwrap_or_default())
    }

    fn tell(&mut self) {
        let Some(teller) = &mut self.teller else { return };
        let mut told = self.router.told();
        told.extend(self.keyring.told());
        let problem = |told: &Told| IngressProblem {
            ingress: told.ingress.to_string(),
            reason: told.reason.to_owned(),
            message: told.message.clone(),
        };
        let problems = Some(told.iter().map(problem).collect());
        self.config.inspector.set_report(IngressReport { problems, ..Default::default() });
        if !*self.config.leading.borrow() || self.resigned.is_cancelled() {
            return;
        }
        let (objects, settings) = (&self.objects, &self.objects.settings);
        for entry in settings.list().iter().filter(|entry| !entry.value.1.is_empty()) {
            let message = format!("all other settings apply: {}", entry.value.1.join("; "));
            told.insert(Told { ingress: entry.object.key(), reason: SETTINGS, message });
        }
        teller.tell(told, |told| match told.reason {
            SETTINGS => settings.get_key(&told.ingress).map(|entry| reference(&entry.object)),
            _ => objects.reference(&told.ingress),
        });
    }
}

/// skiff's own classes that do not exist. The IngressClass is the default one.
fn missing_classes(objects: &Objects) -> impl Iterator<Item = (Resource, Value)> + use<> {
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": CLASS_NAME, "annotations": {DEFAULT_CLASS_ANNOTATION: "true"}},
        "spec": {"controller": CONTROLLER},
    });
    let gateway = json!({
        "apiVersion": resource::GATEWAY_CLASSES.api_version(),
        "kind": "GatewayClass",
        "metadata": {"name": gateway::CLASS},
        "spec": {"controllerName": gateway::CONTROLLER},
    });
    let creates_gateway = objects.secrets.reads_all() && !objects.gateway.has_class(gateway::CLASS);
    let ingress = (!objects.has_class(CLASS_NAME)).then_some((resource::INGRESS_CLASSES, ingress));
    ingress.into_iter().chain(creates_gateway.then_some((resource::GATEWAY_CLASSES, gateway)))
}

/// Creates a class, unless another node did meanwhile.
async fn create_class(api: Arc<dyn Api>, resource: Resource, class: Value) {
    let (json, target) = (Bytes::from(class.to_string()), Target::all(&resource, ""));
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
    while let Err(status) = api.create(&target, json.clone(), &WriteOptions::default()).await {
        if status.is_already_exists() {
            return;
        }
        let (wait, kind) = (backoff.next(), class["kind"].as_str().unwrap_or_default());
        tracing::warn!(?wait, "creating {kind} {CLASS_NAME} failed, trying again: {status}");
        tokio::time::sleep(wait).await;
    }
}
