//! The details of one object, with the explanation of its problem.

use std::collections::BTreeSet;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::{ListOptions, ResourceInfo};
use skiff_inspect::columns::KindColumns;
use skiff_inspect::fields::{
    Reference, is_owned_by, items, name, namespace, selects, text, time, uid,
};
use skiff_inspect::goyaml;
use skiff_inspect::snapshot::objects::Source;
use skiff_inspect::why::{self, Facts};
use skiff_proto::resource::{ENDPOINT_SLICES, EVENTS, JOBS, NODES, PODS, REPLICA_SETS, SERVICES};
use skiff_proto::{Resource, Status};

use super::list::Columns;
use super::{overview, requested};
use crate::cluster::{Address, Cluster, parse, pod_selector};
use crate::live::{Feed, Live, Update, is_unreadable};
use crate::socket::Socket;
use crate::{certificates, secrets};

const MAX_PODS: usize = 100;
const MAX_EVENTS: usize = 30;

pub async fn send(cluster: &Cluster, address: &Address, socket: &mut Socket) -> Result<(), Status> {
    let (info, target) = cluster.resolve(address)?;
    let mut object = cluster.get(&target).await?;
    let mut feed = Feed::new(&cluster.api);
    feed.follow(&target, ListOptions::default());
    let gone = || Status::not_found(&target.resource, &target.name);
    let mut live = Live::new(&cluster.api, &sources(&object));
    loop {
        if live.is_synced() {
            let facts = Facts::new(&live.objects, SystemTime::now());
            socket.send(details(facts, &info, object.clone(), live.unreadable_names())).await;
        }
        let updates = tokio::select! {
            updates = feed.next() => updates,
            changed = live.changed() => changed.map(|()| Vec::new())?,
        };
        for (_, update) in updates {
            match update {
                Update::Listed(found) => object = parse(found.first().ok_or_else(gone)?),
                Update::Put(changed) => object = parse(&changed),
                Update::Removed(_) => return Err(gone()),
                // The user may get the object, but not list it.
                Update::Failed(status) if is_unreadable(&status) => {
                    object = cluster.get(&target).await?
                }
                Update::Failed(_) => {}
            }
        }
    }
}

/// The lists that change quickly. The diagnosis polls what else it needs.
pub fn sources(object: &Value) -> Vec<Source> {
    let all = |resource: &Resource| Source::new(resource, namespace(object));
    let own_events = all(&EVENTS).with("involvedObject.name", name(object));
    let related: &[Resource] = match text(object, &["kind"]) {
        "Node" => return vec![own_events, all(&PODS).with("spec.nodeName", name(object))],
        "Deployment" => &[PODS, REPLICA_SETS],
        "CronJob" => &[PODS, JOBS],
        "Service" => &[PODS, ENDPOINT_SLICES],
        "Ingress" | "Gateway" | "HTTPRoute" => &[PODS, ENDPOINT_SLICES, SERVICES],
        _ if pod_selector(object).is_some() => &[PODS],
        _ => &[],
    };
    related.iter().map(all).chain([own_events]).collect()
}

/// The commands that the page suggests for a pod or a workload.
fn commands(object: &Value) -> Value {
    let kind = text(object, &["kind"]).to_lowercase();
    let client = |verb| skiff_command::client(namespace(object), verb);
    let logs = client("logs").arg(format!("{kind}/{}", name(object)));
    let pod = if kind == "pod" { name(object) } else { "POD" };
    let debug = client("debug").arg(pod).words("-it --image IMAGE");
    json!({"logs": logs.to_string(), "debug": debug.to_string()})
}

fn details(
    facts: Facts<'_>,
    info: &ResourceInfo,
    mut object: Value,
    unreadable: Vec<String>,
) -> Value {
    let certificates = certificates::of(&object);
    secrets::hide_values(&mut object);
    let object = &object;
    let (metadata, spec) = (&object["metadata"], &object["spec"]);
    let columns = Columns::new(KindColumns::of(info), true);
    let owner = |owner: &Value| Reference::new(owner, namespace(object), text(owner, &["name"]));
    let condition = |condition: &Value| {
        ["type", "status", "reason", "message"].map(|key| text(condition, &[key]).to_owned())
    };
    let pods = pods(facts, object);
    let is_node = info.resource == NODES;
    let requested =
        (is_node && facts.objects.has(&PODS)).then(|| requested::of_node(object, &pods));
    let mounting = pods.iter().chain([&object]).filter(|one| !is_node && one["kind"] == "Pod");
    let volumes = mounting.flat_map(|pod| items(&pod["spec"]["volumes"]));
    let claims: BTreeSet<&str> = volumes
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
        .collect();
    let mut pods: Vec<_> = pods.into_iter().map(|pod| (why::pod_state(facts, pod), pod)).collect();
    pods.sort_by_key(|(state, _)| *state);
    let pod = |(state, pod): &(why::PodState, &Value)| json!({"object": Reference::to(pod), "state": state, "node": pod["spec"]["nodeName"]});
    let is_pod = info.resource == PODS;
    let pod_spec = if is_pod {
        spec
    } else {
        pods.first().map_or(&spec["template"]["spec"], |(_, pod)| &pod["spec"])
    };
    let containers = ["containers", "initContainers", "ephemeralContainers"]
        .iter()
        .flat_map(|list| items(&pod_spec[list]));
    let keys = object["data"].as_object().filter(|_| secrets::is_secret(object));
    let diagnosis = why::diagnose(facts, object);
    json!({
        "uid": uid(object),
        "created": time(&metadata["creationTimestamp"]).map(|at| at.unix()),
        "labels": metadata["labels"],
        "annotations": metadata["annotations"],
        "owners": items(&metadata["ownerReferences"]).iter().map(owner).collect::<Vec<_>>(),
        "summary": columns.names().into_iter().zip(columns.cells(object, facts.now)).collect::<Vec<_>>(),
        "conditions": items(&object["status"]["conditions"]).iter().map(condition).collect::<Vec<_>>(),
        "commands": commands(object),
        "verdict": diagnosis.verdict,
        "finding": diagnosis.finding,
        "warnings": diagnosis.warnings,
        "observed": diagnosis.observed,
        "checked": diagnosis.checked,
        "unchecked": diagnosis.unchecked,
        "events": facts.objects.events(object).into_iter().take(MAX_EVENTS).map(overview::event).collect::<Vec<_>>(),
        "pods": pods.iter().take(MAX_PODS).map(pod).collect::<Vec<_>>(),
        "podCount": pods.len(),
        "hasLogs": is_pod || pod_selector(object).is_some(),
        "containers": containers.map(|container| text(container, &["name"])).collect::<Vec<_>>(),
        "certificates": certificates,
        "requested": requested,
        "claims": claims,
        "manifest": object,
        "secretKeys": keys.map(|data| data.keys().collect::<Vec<_>>()),
        "yaml": goyaml::text(object),
        "unreadable": unreadable,
    })
}

/// An object, and the ReplicaSets and Jobs that it owns.
pub fn owners<'a>(facts: Facts<'a>, object: &'a Value) -> Vec<&'a Value> {
    let list = |resource: &Resource| facts.objects.list(resource, namespace(object));
    let owned = list(&REPLICA_SETS).chain(list(&JOBS)).filter(|other| is_owned_by(other, object));
    owned.chain([object]).collect()
}

/// The pods that run on a node, that a Service selects, or that belong to a workload.
pub fn pods<'a>(facts: Facts<'a>, object: &'a Value) -> Vec<&'a Value> {
    let owners = owners(facts, object);
    let belongs = |pod: &&Value| match text(object, &["kind"]) {
        "Node" => pod["spec"]["nodeName"] == name(object),
        "Service" => selects(object, pod),
        _ => owners.iter().any(|owner| is_owned_by(pod, owner)),
    };
    facts.objects.list(&PODS, namespace(object)).filter(belongs).collect()
}
