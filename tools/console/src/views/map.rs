//! The map: Ingresses and routes, Services and workloads, with their pods placed on nodes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;
use skiff_inspect::fields::{
    Reference, backends, controller, is_ready, items, name, namespace, number, selects, text,
};
use skiff_inspect::gateway::{self, route_resources};
use skiff_inspect::why::{self, Facts, PodState};
use skiff_proto::resource::*;

use super::drops::{self, Dropped};
use super::route;
use crate::live::Touched;

/// Further nodes share one column.
const MAX_NODE_COLUMNS: usize = 8;
/// Further pods of a group are only counted.
const MAX_NAMED_PODS: usize = 8;
/// Further workloads wait for the whole map.
const MAX_PATCHED: usize = 10;
const REVISION: &str = "deployment.kubernetes.io/revision";

#[derive(Serialize)]
pub struct Map {
    columns: Vec<Column>,
    apps: Vec<App>,
}

/// One node, all other nodes, or, with no nodes, the pods that are not scheduled.
#[derive(Serialize)]
struct Column {
    nodes: usize,
    name: String,
    ready: bool,
    cordoned: bool,
}

/// Objects that route to each other. Each layer links to the next one by index.
#[derive(Default, Serialize)]
struct App {
    /// Ingresses and routes.
    ingresses: Vec<Card>,
    services: Vec<Card>,
    workloads: Vec<Card>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Card {
    object: Reference,
    detail: String,
    /// The names of a route's Gateways.
    gateways: String,
    /// The load balancer in front of an Ingress, and the node that announces it.
    address: String,
    problem: String,
    in_progress: bool,
    /// A destination for the trace view.
    trace: String,
    links: Vec<usize>,
    groups: Vec<PodGroup>,
    drops: Vec<Dropped>,
}

/// Alike pods in one column.
#[derive(Serialize)]
struct PodGroup {
    column: usize,
    state: PodState,
    /// They have an earlier template than their workload.
    outdated: bool,
    count: usize,
    names: Vec<String>,
}

struct Workload<'a> {
    object: Option<&'a Value>,
    pods: Vec<&'a Value>,
}

pub fn build(facts: Facts<'_>) -> Map {
    let columns = columns(facts);
    let mut namespaces: BTreeSet<&str> = BTreeSet::new();
    let resources = [PODS, SERVICES, INGRESSES, DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS];
    for resource in resources.into_iter().chain(route_resources()) {
        namespaces.extend(facts.objects.list(&resource, "").map(namespace));
    }
    let apps_of = |here: &&str| {
        let mut apps = split(namespace_graph(facts, here, &columns));
        apps.sort_by_key(|app| {
            (!has_failed(app), app.ingresses.is_empty(), app.workloads.is_empty())
        });
        apps
    };
    let mut by_namespace: Vec<Vec<App>> = namespaces.iter().map(apps_of).collect();
    by_namespace.sort_by_key(|apps| {
        (!apps.iter().any(has_failed), apps.iter().all(|app| app.workloads.is_empty()))
    });
    let mut apps: Vec<App> = by_namespace.into_iter().flatten().collect();
    let mut drops = drops::by_workload(facts);
    for card in apps.iter_mut().flat_map(|app| &mut app.workloads) {
        card.drops = drops.remove(&card.object).unwrap_or_default();
    }
    Map { apps, columns }
}

/// Updates only the cards of the workloads that changed. Returns false if there are none.
pub fn patch(map: &mut Map, facts: Facts<'_>, touched: &Touched) -> bool {
    let (objects, mut is_patched) = (facts.objects, false);
    let changed = touched
        .iter()
        .filter(|(resource, _)| [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS].contains(resource))
        .filter_map(|(resource, key)| objects.get(resource, &key.namespace, &key.name));
    let shows_unscheduled = map.columns.iter().any(|column| column.nodes == 0);
    for object in changed.take(MAX_PATCHED) {
        let reference = Reference::to(object);
        let mut cards = map.apps.iter_mut().flat_map(|app| &mut app.workloads);
        let Some(card) = cards.find(|card| card.object == reference) else { continue };
        let owners = objects.owned_by(&REPLICA_SETS, object).into_iter().chain([object]);
        let pods = owners.flat_map(|owner| objects.owned_by(&PODS, owner)).filter(|pod| {
            pod["status"]["phase"] != "Succeeded"
                && (shows_unscheduled || pod["spec"]["nodeName"].is_string())
        });
        let workload = Workload { object: Some(object), pods: pods.collect() };
        let drops = std::mem::take(&mut card.drops);
        *card = Card { drops, ..workload_card(facts, &reference, &workload, &map.columns) };
        is_patched = true;
    }
    is_patched
}

fn has_failed(app: &App) -> bool {
    let mut cards = app.ingresses.iter().chain(&app.services).chain(&app.workloads);
    cards.any(|card| !card.problem.is_empty() && !card.in_progress)
}

/// In a large cluster, only the nodes that are not ready or cordoned get columns of their own.
fn columns(facts: Facts<'_>) -> Vec<Column> {
    let column =
        |name: &str, ready, cordoned| Column { nodes: 1, name: name.to_owned(), ready, cordoned };
    let nodes = facts.objects.list(&NODES, "");
    let mut columns: Vec<Column> = nodes
        .map(|node| column(name(node), is_ready(node), node["spec"]["unschedulable"] == true))
        .collect();
    let used: BTreeSet<&str> =
        facts.objects.list(&PODS, "").map(|pod| text(pod, &["spec", "nodeName"])).collect();
    // The user may not be allowed to list nodes, and a pod may outlive its node.
    let unlisted = used
        .iter()
        .filter(|node| !node.is_empty() && facts.objects.get(&NODES, "", node).is_none());
    columns.extend(unlisted.map(|node| column(node, !facts.objects.has(&NODES), false)));
    if columns.len() > MAX_NODE_COLUMNS {
        columns.sort_by_key(|column| (column.ready, !column.cordoned));
        let own = columns
            .iter()
            .take(MAX_NODE_COLUMNS - 1)
            .take_while(|column| !column.ready || column.cordoned)
            .count();
        let others = columns.split_off(own);
        columns.push(Column {
            nodes: others.len(),
            ..column("", others.iter().all(|other| other.ready), false)
        });
    }
    if used.contains("") {
        columns.push(Column { nodes: 0, ..column("", false, false) });
    }
    columns
}

/// The workloads of a namespace. A pod without a controller is a workload of its own.
fn workloads<'a>(facts: Facts<'a>, here: &'a str) -> BTreeMap<Reference, Workload<'a>> {
    let mut workloads = BTreeMap::new();
    for resource in [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS] {
        let all = facts.objects.list(&resource, here);
        workloads.extend(
            all.map(|one| (Reference::to(one), Workload { object: Some(one), pods: Vec::new() })),
        );
    }
    for pod in facts.objects.list(&PODS, here).filter(|pod| pod["status"]["phase"] != "Succeeded") {
        let (reference, object) = workload_of(facts, pod);
        workloads.entry(reference).or_insert(Workload { object, pods: Vec::new() }).pods.push(pod);
    }
    workloads
}

/// The outermost controller of a pod, or the pod. Also returns its object, if that was read.
pub fn workload_of<'a>(facts: Facts<'a>, pod: &'a Value) -> (Reference, Option<&'a Value>) {
    let here = namespace(pod);
    let (mut reference, mut object) = (Reference::to(pod), Some(pod));
    // A pod's controller and that one's, such as a ReplicaSet and a Deployment.
    for _ in 0..2 {
        let Some(owner) = object.and_then(controller).filter(|owner| owner["kind"] != "Node")
        else {
            break;
        };
        reference = Reference::new(owner, here, text(owner, &["name"]));
        let resource = match &*reference.kind {
            "ReplicaSet" => Some(REPLICA_SETS),
            "Job" => Some(JOBS),
            "CronJob" => Some(CRON_JOBS),
            _ => None,
        };
        object = resource.and_then(|resource| facts.objects.get(&resource, here, &reference.name));
    }
    (reference, object)
}

/// All cards of a namespace, as one app.
fn namespace_graph(facts: Facts<'_>, here: &str, columns: &[Column]) -> App {
    let workloads = workloads(facts, here);
    let services: Vec<&Value> = facts.objects.list(&SERVICES, here).collect();
    // Pods of one workload nearly always have the same labels, so each set is indexed once.
    let mut with_label: BTreeMap<(&str, &str), Vec<(usize, &Value)>> = BTreeMap::new();
    for (at, workload) in workloads.values().enumerate() {
        for pod in distinct_labels(workload) {
            entries(&pod["metadata"]["labels"])
                .for_each(|label| with_label.entry(label).or_default().push((at, pod)));
        }
    }
    let service = |service: &&Value| {
        let labeled = entries(&service["spec"]["selector"])
            .map(|label| with_label.get(&label).map_or(&[][..], Vec::as_slice));
        let candidates = labeled.min_by_key(|pods| pods.len()).unwrap_or_default();
        let links: BTreeSet<usize> =
            candidates.iter().filter(|(_, pod)| selects(service, pod)).map(|(at, _)| *at).collect();
        Card { links: links.into_iter().collect(), ..service_card(facts, service) }
    };
    let position = |wanted: &str| services.binary_search_by(|one| name(one).cmp(wanted)).ok();
    let ingress = |ingress: &Value| {
        let names = backends(ingress).map(|backend| text(backend, &["name"]));
        let links: BTreeSet<usize> = names.filter_map(position).collect();
        Card { links: links.into_iter().collect(), ..ingress_card(facts, ingress) }
    };
    let route = |route: &Value| {
        let local = gateway::backends(route).into_iter().filter(|key| key.namespace == here);
        Card {
            detail: route::detail(route),
            gateways: route::gateways(route),
            trace: route::url(facts.objects, route).unwrap_or_default(),
            links: local.filter_map(|key| position(&key.name)).collect(),
            ..card(facts, route)
        }
    };
    let routes = route_resources().into_iter().flat_map(|all| facts.objects.list(&all, here));
    let ingresses = facts.objects.list(&INGRESSES, here).map(ingress);
    App {
        ingresses: ingresses.chain(routes.map(route)).collect(),
        services: services.iter().map(service).collect(),
        workloads: workloads
            .iter()
            .map(|(reference, workload)| workload_card(facts, reference, workload, columns))
            .collect(),
    }
}

fn entries(map: &Value) -> impl Iterator<Item = (&str, &str)> {
    map.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), text(value, &[])))
}

fn distinct_labels<'a>(workload: &Workload<'a>) -> Vec<&'a Value> {
    let mut pods = workload.pods.clone();
    pods.extend(workload.object.and_then(|object| object["spec"].get("template")));
    pods.dedup_by(|one, other| one["metadata"]["labels"] == other["metadata"]["labels"]);
    pods
}

fn card(facts: Facts<'_>, object: &Value) -> Card {
    let finding = why::explain(facts, object).unwrap_or_default();
    // A workload's card already shows how many pods are ready.
    let is_failed_workload = object["spec"]["template"].is_object() && !finding.in_progress;
    let pod = finding.causes.iter().find(|cause| is_failed_workload && cause.object.kind == "Pod");
    Card {
        object: Reference::to(object),
        problem: pod.unwrap_or(&finding).summary.clone(),
        in_progress: finding.in_progress,
        ..Card::default()
    }
}

fn ingress_card(facts: Facts<'_>, ingress: &Value) -> Card {
    let rules = items(&ingress["spec"]["rules"]);
    let first = &ingress["spec"]["rules"][0];
    let (host, path) =
        (text(first, &["host"]), first["http"]["paths"][0]["path"].as_str().unwrap_or("/"));
    let more = rules
        .iter()
        .map(|rule| items(&rule["http"]["paths"]).len())
        .sum::<usize>()
        .saturating_sub(1);
    let route = format!("{}{path}", if host.is_empty() { "*" } else { host });
    let has_tls = items(&ingress["spec"]["tls"])
        .iter()
        .any(|tls| items(&tls["hosts"]).iter().any(|known| known == host));
    let address = match host {
        "" => text(&ingress["status"]["loadBalancer"]["ingress"][0], &["ip"]).to_owned(),
        host => host.replace('*', "www"),
    };
    Card {
        detail: if more == 0 { route } else { format!("{route} and {more} more") },
        trace: if address.is_empty() {
            address
        } else {
            format!("{}://{address}{path}", if has_tls { "https" } else { "http" })
        },
        address: why::ingress_address(facts, ingress).unwrap_or_default(),
        ..card(facts, ingress)
    }
}

fn service_card(facts: Facts<'_>, service: &Value) -> Card {
    let spec = &service["spec"];
    let mut ports: Vec<String> =
        items(&spec["ports"]).iter().map(|port| port["port"].to_string()).collect();
    ports.dedup();
    let port = ports.first().map(|port| format!(":{port}")).unwrap_or_default();
    let kind = if spec["clusterIP"] == "None" { "Headless" } else { text(spec, &["type"]) };
    Card {
        detail: format!("{kind} {}", ports.join(", ")),
        trace: format!("svc/{}/{}{port}", namespace(service), name(service)),
        ..card(facts, service)
    }
}

fn workload_card(
    facts: Facts<'_>,
    reference: &Reference,
    workload: &Workload<'_>,
    columns: &[Column],
) -> Card {
    let mut groups: BTreeMap<(usize, PodState, bool), PodGroup> = BTreeMap::new();
    for pod in &workload.pods {
        let node = text(pod, &["spec", "nodeName"]);
        let own = columns.iter().position(|column| {
            column.name == node && column.nodes == usize::from(!node.is_empty())
        });
        let column =
            own.or_else(|| columns.iter().position(|column| column.nodes > 1)).unwrap_or(0);
        let (state, outdated) = (
            why::pod_state(facts, pod),
            workload.object.is_some_and(|owner| is_outdated(facts, pod, owner)),
        );
        let group = groups.entry((column, state, outdated)).or_insert(PodGroup {
            column,
            state,
            outdated,
            count: 0,
            names: Vec::new(),
        });
        group.count += 1;
        if group.count <= MAX_NAMED_PODS {
            group.names.push(name(pod).to_owned());
        }
    }
    let ready: usize = groups
        .values()
        .filter(|group| group.state == PodState::Ready)
        .map(|group| group.count)
        .sum();
    let desired = workload
        .object
        .and_then(|object| object["spec"].get("replicas"))
        .map(|replicas| number(replicas).to_string());
    Card {
        object: reference.clone(),
        detail: match desired.unwrap_or_else(|| workload.pods.len().to_string()) {
            desired if facts.objects.has(&PODS) => format!("{ready} of {desired} ready"),
            _ => "pods unknown".to_owned(),
        },
        groups: groups.into_values().collect(),
        ..workload.object.map(|object| card(facts, object)).unwrap_or_default()
    }
}

fn is_outdated(facts: Facts<'_>, pod: &Value, workload: &Value) -> bool {
    let revision = |object| text(object, &["metadata", "annotations", REVISION]);
    match text(workload, &["kind"]) {
        "Deployment" => controller(pod)
            .and_then(|owner| facts.objects.get(&REPLICA_SETS, namespace(pod), text(owner, &["name"])))
            .is_some_and(|set| revision(set) != revision(workload)),
        "StatefulSet" => pod["metadata"]["labels"]["controller-revision-hash"] != workload["status"]["updateRevision"],
        "DaemonSet" => pod["metadata"]["labels"]["pod-template-generation"].as_str().is_some_and(|generation| {
            let current = &workload["metadata"]["annotations"]["deprecated.daemonset.template.generation"];
            current.is_string() && current != generation
        }),
        _ => false,
    }
}

/// Splits a graph into its connected parts.
fn split(graph: App) -> Vec<App> {
    let layers = [graph.ingresses, graph.services, graph.workloads];
    let starts = [0, layers[0].len(), layers[0].len() + layers[1].len()];
    // A union-find structure over the cards of all layers.
    let mut parents: Vec<usize> = (0..starts[2] + layers[2].len()).collect();
    let root = |parents: &[usize], mut at: usize| {
        while parents[at] != at {
            at = parents[at];
        }
        at
    };
    for layer in 0..2 {
        for (at, card) in layers[layer].iter().enumerate() {
            for link in &card.links {
                let (one, other) =
                    (root(&parents, starts[layer] + at), root(&parents, starts[layer + 1] + link));
                parents[one.max(other)] = one.min(other);
            }
        }
    }
    let mut apps: BTreeMap<usize, [Vec<Card>; 3]> = BTreeMap::new();
    // The index that each card has within its app. Links point to the next layer, so that goes first.
    let mut places = vec![0; parents.len()];
    for (layer, cards) in layers.into_iter().enumerate().rev() {
        for (at, mut card) in cards.into_iter().enumerate() {
            card.links.iter_mut().for_each(|link| *link = places[starts[layer + 1] + *link]);
            let cards = &mut apps.entry(root(&parents, starts[layer] + at)).or_default()[layer];
            places[starts[layer] + at] = cards.len();
            cards.push(card);
        }
    }
    apps.into_values()
        .map(|[ingresses, services, workloads]| App { ingresses, services, workloads })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connected_cards_form_one_app_and_keep_their_links() {
        let cards = |all: &[(&str, &[usize])]| -> Vec<Card> {
            all.iter()
                .map(|(name, links)| Card {
                    detail: (*name).to_owned(),
                    links: links.to_vec(),
                    ..Card::default()
                })
                .collect()
        };
        let graph = App {
            ingresses: cards(&[("site", &[1, 2])]),
            services: cards(&[("db", &[0]), ("api", &[2]), ("web", &[2, 3])]),
            workloads: cards(&[("db", &[]), ("job", &[]), ("web", &[]), ("canary", &[])]),
        };
        let text = |app: &App| {
            let cards = app.ingresses.iter().chain(&app.services).chain(&app.workloads);
            cards
                .map(|card| format!("{}{:?}", card.detail, card.links))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let apps: Vec<String> = split(graph).iter().map(text).collect();
        assert_eq!(apps, ["site[0, 1] api[0] web[0, 1] web[] canary[]", "db[0] db[]", "job[]"]);
    }
}
