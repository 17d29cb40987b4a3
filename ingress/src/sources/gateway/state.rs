//! Keeps the listeners, their routes and the statuses current. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use skiff_kit::panics;
use skiff_proto::model::gateway::{self as api, CONTROLLER, ParentKind, Reference};
use skiff_proto::phrases::released::SHADOWED_ROUTE;
use skiff_proto::{ObjectKey, resource};

use super::attach::{listeners_for, shared_hosts};
use super::backend_policy::BackendPolicies;
use super::listeners::sets::orphan_status;
use super::listeners::{GatewayReader, GatewayState, key_of, service_of};
use super::references::References;
use super::rules::{ListenerSettings, RuleReader, Translated};
use super::status::{Condition, Content, Observed, Problem, Status, problem};
use super::{Changes, Cluster, Context, NodePorts, ObjectId, RouteId};
use crate::model::matcher::{Paths, key, of_key};
use crate::model::route::listener::{ListenerProtocol, Port, Socket};
use crate::model::route::policy::ByAddress;
use crate::model::route::policy::Policy;

/// A Gateway and the index of one of its listeners.
type ListenerId = (Arc<ObjectKey>, usize);

#[derive(Debug, Default)]
pub struct Gateways {
    pub node: NodePorts,
    gateways: BTreeMap<Arc<ObjectKey>, GatewayState>,
    /// The Gateway that each ListenerSet names.
    sets: HashMap<ObjectKey, ObjectKey>,
    /// The Services that skiff creates for the Gateways.
    own_services: HashSet<ObjectKey>,
    references: References,
    policies: BackendPolicies,
    plain: Arc<Policy>,
    routes: HashMap<Arc<RouteId>, RouteState>,
    /// The routes that refer to each Service.
    users: HashMap<ObjectKey, HashSet<Arc<RouteId>>>,
    /// The hosts whose routes have changed, by listener.
    touched: BTreeMap<ListenerId, HashSet<Arc<str>>>,
    bind_failures: BTreeMap<Socket, String>,
    /// The last status of each class, Gateway and policy.
    published: HashMap<ObjectId, Status>,
    /// Statuses that have not been taken yet.
    statuses: HashMap<ObjectId, Status>,
}

#[derive(Debug)]
struct RouteState {
    listeners: Box<[ListenerId]>,
    services: Box<[ObjectKey]>,
}

impl Gateways {
    pub fn secrets(&self) -> &HashSet<ObjectKey> {
        &self.references.secrets
    }

    pub fn config_maps(&self) -> &HashSet<ObjectKey> {
        &self.references.config_maps
    }

    /// Drops the changes to Secrets and Services that nothing here refers to.
    pub fn retain_relevant(&self, changes: &mut Changes) {
        changes.secrets.retain(|secret| self.references.secrets.contains(secret));
        changes
            .services
            .retain(|key| self.users.contains_key(key) || self.own_services.contains(key));
    }

    /// The statuses that may differ from those of the objects.
    pub fn take_statuses(&mut self) -> HashMap<ObjectId, Status> {
        std::mem::take(&mut self.statuses)
    }

    /// Records which sockets this node cannot open.
    pub fn set_bind_failures(&mut self, failures: BTreeMap<Socket, String>) {
        if failures != self.bind_failures {
            self.bind_failures = failures;
            self.publish_gateways(self.gateways.keys().cloned().collect());
        }
    }

    pub fn update(
        &mut self,
        mut changes: Changes,
        context: &mut Context<'_>,
        ports: &mut BTreeMap<Socket, Arc<Port>>,
    ) {
        let mut listeners = self.gateways.values().flat_map(|gateway| &gateway.listeners);
        let selects = || {
            listeners.any(|of| of.spec.allowed_routes.namespaces.from == "Selector")
                || self.gateways.values().any(|gateway| gateway.selects_sets)
        };
        if changes.all
            || !changes.secrets.is_disjoint(&self.references.secrets)
            || !changes.services.is_disjoint(&self.own_services)
            || changes.namespace_labels.then(selects) == Some(true)
        {
            changes.routes.extend(self.routes.keys().map(|id| RouteId::clone(id)));
            changes.routes.extend(context.cluster.route_ids());
            self.reset(context.cluster);
            ports.clear();
        }
        let users = changes.services.iter().filter_map(|service| self.users.get(service)).flatten();
        let listeners = self.gateways.values().flat_map(|gateway| &gateway.listeners);
        let shadowed = listeners.filter(|of| of.shares_ingress_port).flat_map(|listener| {
            changes.ingress_hosts.iter().flat_map(|host| listener.claims.owners(host))
        });
        changes.routes.extend(users.chain(shadowed).map(|id| RouteId::clone(id)));
        for id in changes.routes.drain().map(Arc::new) {
            self.remove_route(&id);
            if let Err(panicked) = panics::catch(|| self.add_route(&id, context)) {
                panicked.tell("ingress", &id.key);
            }
        }
        let touched = self.touched.keys().map(|(gateway, _)| gateway.clone()).collect();
        self.settle(ports);
        self.publish_gateways(touched);
        self.publish_policies(context.cluster);
        let again = changes.statuses.into_iter();
        self.statuses
            .extend(again.filter_map(|id| Some((id.clone(), self.published.get(&id)?.clone()))));
    }

    /// Reads the classes, Gateways, grants and policies again, and forgets all routes.
    fn reset(&mut self, cluster: &dyn Cluster) {
        let Self { node, plain, bind_failures, .. } = std::mem::take(self);
        *self = Self { node, plain, bind_failures, ..Self::default() };
        let mut classes = cluster.gateway_classes();
        classes.retain(|class| class.spec.controller_name == CONTROLLER);
        for class in &classes {
            let invalid =
                || problem("InvalidParameters", "skiff has no parameters; remove parametersRef");
            let rejected = class.spec.parameters_ref.as_ref().map(|_| invalid());
            let conditions = vec![Condition::unless("Accepted", rejected.as_ref())];
            let content =
                Content::Class { conditions, missing_features: cluster.missing_features() };
            let status = Status { observed: Observed::of(&class.metadata), content };
            self.publish((resource::GATEWAY_CLASSES, key_of(&class.metadata)), status);
        }
        self.references = References::new(cluster.reference_grants());
        self.policies = BackendPolicies::read(cluster, &mut self.references);
        let mut gateways = cluster.gateways();
        gateways.sort_by_cached_key(|of| (of.metadata.creation_timestamp, key_of(&of.metadata)));
        let (references, taken) = (&mut self.references, HashMap::new());
        let mut reader = GatewayReader { cluster, references, node: &self.node, taken };
        for gateway in &gateways {
            let class =
                classes.iter().find(|of| of.metadata.name == gateway.spec.gateway_class_name);
            let Some(class) = class else { continue };
            let (key, state) = (Arc::new(key_of(&gateway.metadata)), reader.read(gateway, class));
            self.own_services.insert(service_of(&key));
            self.gateways.insert(key, state);
        }
        let gateways: HashMap<_, _> =
            gateways.iter().map(|of| (key_of(&of.metadata), of)).collect();
        let (mut sets, mut orphans) = (cluster.listener_sets(), Vec::new());
        sets.sort_by_cached_key(|of| {
            (of.metadata.creation_timestamp, key_of(&of.metadata).to_string())
        });
        for set in &sets {
            let (key, Some(parent)) = (key_of(&set.metadata), set.gateway()) else { continue };
            match (gateways.get(&parent), self.gateways.get_mut(&parent)) {
                (Some(gateway), Some(state)) => {
                    reader.read_set(set, gateway, state);
                    self.sets.insert(key, parent);
                }
                (Some(_), None) => {}
                (None, _) => orphans.extend(orphan_status(set).map(|status| (key, status))),
            }
        }
        for (key, status) in orphans {
            self.publish((resource::LISTENER_SETS, key), status);
        }
        for (key, state) in &mut self.gateways {
            state.find_overlaps();
            self.touched
                .extend((0..state.listeners.len()).map(|at| ((key.clone(), at), HashSet::new())));
        }
    }

    fn remove_route(&mut self, id: &Arc<RouteId>) {
        let Some(route) = self.routes.remove(id) else { return };
        for at in route.listeners {
            let Some(gateway) = self.gateways.get_mut(&at.0) else { continue };
            let listener = &mut gateway.listeners[at.1];
            listener.attached_routes -= 1;
            self.touched.entry(at).or_default().extend(listener.claims.set(id, None, Vec::new()));
        }
        for service in &route.services {
            if self.users.get_mut(service).is_some_and(|users| users.remove(id) && users.is_empty())
            {
                self.users.remove(service);
            }
        }
    }

    fn add_route(&mut self, id: &Arc<RouteId>, context: &mut Context<'_>) {
        let Some(route) = context.cluster.route(id) else {
            return context.metrics.forget_route(id);
        };
        let mut hosts: Vec<String> = route.spec.hostnames.iter().map(|host| key(host)).collect();
        hosts.sort();
        hosts.dedup();
        if hosts.is_empty() {
            hosts.push(String::new());
        }
        let mut parents: Vec<(&Reference, Result<Vec<ListenerId>, Problem>)> = Vec::new();
        for parent in &route.spec.parent_refs {
            let named = parent.key(&id.key.namespace);
            let found = parent.parent_kind().and_then(|kind| match kind {
                ParentKind::Gateway => self.gateways.get_key_value(&named),
                ParentKind::ListenerSet => self.gateways.get_key_value(self.sets.get(&named)?),
            });
            let Some((key, gateway)) = found else { continue };
            let found = listeners_for(id, &hosts, parent, gateway, context.cluster);
            parents.push((
                parent,
                found.map(|all| all.into_iter().map(|at| (key.clone(), at)).collect()),
            ));
        }
        let mut entries = Vec::new();
        if parents.is_empty() {
            context.metrics.forget_route(id);
        } else {
            let listeners =
                parents.iter().flat_map(|(_, found)| found).flatten().cloned().collect();
            let translated = self.attach(id, &route, &hosts, listeners, context);
            for (parent, found) in parents {
                let shadowed =
                    found.iter().flatten().find_map(|at| self.shadowed(at, &hosts, context));
                entries.push((parent.clone(), conditions(found.err(), shadowed, &translated)));
            }
        }
        let had_entries = route.status.parents.iter().any(|of| of.controller_name == CONTROLLER);
        // An ingress without addresses writes no statuses.
        if (had_entries || !entries.is_empty()) && !self.node.addresses.is_empty() {
            let status = Status {
                observed: Observed::of(&route.metadata),
                content: Content::Route(entries),
            };
            self.statuses.insert((id.kind.resource(), id.key.clone()), status);
        }
    }

    /// Adds the route's rules to the listeners, and returns one of its translations.
    fn attach(
        &mut self,
        id: &Arc<RouteId>,
        route: &api::Route,
        hosts: &[String],
        mut listeners: BTreeSet<ListenerId>,
        context: &mut Context<'_>,
    ) -> Translated {
        let source = Arc::new(id.key.clone());
        let counts = context.metrics.of_route(id, &route.metadata.uid);
        let (references, policies, plain) = (&self.references, &self.policies, &self.plain);
        let mut translate = |settings: ListenerSettings| {
            let (source, counts, translated) =
                (source.clone(), counts.clone(), Translated::default());
            let reader = RuleReader {
                context,
                references,
                policies,
                plain,
                id,
                source,
                counts,
                settings: &settings,
                translated,
            };
            (reader.read(route), settings)
        };
        // Most listeners have the same settings, and share one translation.
        let mut translations = vec![translate(ListenerSettings::default())];
        listeners.retain(|_| !translations[0].0.routes.is_empty());
        for at in &listeners {
            let Some(gateway) = self.gateways.get_mut(&at.0) else { continue };
            let listener = &mut gateway.listeners[at.1];
            let Some(model) = &listener.model else { continue };
            let settings = ListenerSettings {
                client_auth: model
                    .client_auth
                    .clone()
                    .filter(|_| model.protocol.is_http())
                    .map(ByAddress),
                client_key: gateway.client_key.clone().ok().flatten().map(ByAddress),
                is_opaque: !model.protocol.is_http()
                    && model.protocol != ListenerProtocol::TlsTerminate,
            };
            let index =
                translations.iter().position(|(_, of)| *of == settings).unwrap_or_else(|| {
                    translations.push(translate(settings));
                    translations.len() - 1
                });
            let claims = shared_hosts(listener, hosts).flat_map(|host| {
                let host = listener.claims.host(host).unwrap_or_else(|| host.as_str().into());
                translations[index].0.routes.iter().map(move |claim| (host.clone(), claim.clone()))
            });
            let claims = claims.collect();
            let touched = listener.claims.set(id, route.metadata.creation_timestamp, claims);
            self.touched.entry(at.clone()).or_default().extend(touched);
            listener.attached_routes += 1;
        }
        let (mut translated, _) = translations.swap_remove(0);
        let services = std::mem::take(&mut translated.services);
        for service in &services {
            self.users.entry(service.clone()).or_default().insert(id.clone());
        }
        let state =
            RouteState { listeners: listeners.into_iter().collect(), services: services.into() };
        self.routes.insert(id.clone(), state);
        translated
    }

    /// A host of the route that an Ingress has on the same port.
    fn shadowed<'h>(
        &self,
        at: &ListenerId,
        hosts: &'h [String],
        context: &Context<'_>,
    ) -> Option<&'h String> {
        let listener =
            self.gateways.get(&at.0)?.listeners.get(at.1).filter(|of| of.shares_ingress_port)?;
        shared_hosts(listener, hosts).find(|host| !host.is_empty() && context.ingresses.has(host))
    }

    /// Puts the changed hosts into their listeners, and these into the table.
    fn settle(&mut self, ports: &mut BTreeMap<Socket, Arc<Port>>) {
        for ((gateway, index), hosts) in std::mem::take(&mut self.touched) {
            let Some(gateway) = self.gateways.get_mut(&gateway) else { continue };
            let listener = &mut gateway.listeners[index];
            let (Some(model), Some(socket)) = (&mut listener.model, listener.socket) else {
                continue;
            };
            for host in hosts {
                let mut routes: Vec<_> = listener.claims.of(&host).cloned().collect();
                routes
                    .sort_by_key(|(_, route)| Reverse(route.conditions.as_ref().map(|c| c.rank())));
                model.routes.set(&host, (!routes.is_empty()).then(|| Paths::ordered(routes)));
            }
            let (number, protocol) = (listener.spec.port, model.protocol);
            let new = || Arc::new(Port { number, protocol, listeners: HashMap::new() });
            let port = Arc::make_mut(ports.entry(socket).or_insert_with(new));
            port.listeners.insert(model.hostname.clone(), Arc::new(model.clone()));
        }
    }

    fn publish(&mut self, id: ObjectId, status: Status) {
        if self.published.get(&id) != Some(&status) {
            self.published.insert(id.clone(), status.clone());
            self.statuses.insert(id, status);
        }
    }

    fn publish_gateways(&mut self, keys: BTreeSet<Arc<ObjectKey>>) {
        for key in keys {
            let Some(gateway) = self.gateways.get(&key) else { continue };
            let sets = gateway.set_statuses(&self.bind_failures);
            let status = gateway.status(&self.bind_failures, &sets);
            self.publish((resource::GATEWAYS, ObjectKey::clone(&key)), status);
            for (key, status) in sets {
                self.publish((resource::LISTENER_SETS, key), status);
            }
        }
    }

    fn publish_policies(&mut self, cluster: &dyn Cluster) {
        for index in 0..self.policies.all.len() {
            let policy = &self.policies.all[index];
            let users = policy.targets.iter().filter_map(|(service, _)| self.users.get(service));
            let routes = users.flatten().filter_map(|id| self.routes.get(id));
            let gateways = routes.flat_map(|route| &route.listeners).map(|(gateway, _)| &**gateway);
            let (key, status) = (policy.key.clone(), policy.status(gateways.collect(), cluster));
            self.publish((resource::BACKEND_TLS_POLICIES, key), status);
        }
    }
}

/// The conditions of a route for one parent.
fn conditions(
    rejected: Option<Problem>,
    shadowed: Option<&String>,
    translated: &Translated,
) -> Vec<Condition> {
    let dropped = translated.dropped.iter().map(|rule| format!("Dropped Rule {rule}"));
    let dropped = dropped.reduce(|all, next| format!("{all}; {next}"));
    let mut dropped = dropped.map(|message| problem("UnsupportedValue", message));
    let rejected = rejected.or_else(|| translated.closed.clone());
    let rejected = rejected.or_else(|| dropped.take_if(|_| translated.routes.is_empty()));
    let mut accepted = Condition::unless("Accepted", rejected.as_ref());
    if let Some(host) = shadowed.filter(|_| accepted.status) {
        accepted.message = format!("Accepted, but {SHADOWED_ROUTE} {} instead", of_key(host));
    }
    if !translated.ignored.is_empty() {
        accepted.message += &format!("; ignored annotations: {}", translated.ignored.join(", "));
    }
    let partial = dropped
        .filter(|_| accepted.status)
        .map(|why| Condition::new("PartiallyInvalid", true, why));
    let resolved = Condition::unless("ResolvedRefs", translated.unresolved.as_ref());
    [accepted, resolved].into_iter().chain(partial).collect()
}
