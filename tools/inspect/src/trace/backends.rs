//! The path from a node's ingress to the pods of an Ingress rule or a route.

use futures_util::future::join_all;
use skiff_proto::model::{TracedBackend, TracedIngress};
use skiff_proto::resource;

use super::endpoints::Endpoint;
use super::packet::{Leg, Origin};
use super::service::{behind, direct, finish, of_service, protocol};
use super::story::{Story, inside};
use super::world::{Backend, World};

/// A Service with the paths to its pods from one node.
pub type Behind = (Backend, Result<Vec<Leg>, String>);

pub fn name_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or_default()
}

/// The object whose rule matches, such as `Ingress web` or `HTTPRoute web`.
pub fn owner(live: &TracedIngress) -> String {
    let kind = if live.kind.is_empty() { "Ingress" } else { &live.kind };
    format!("{kind} {}", name_of(&live.ingress))
}

/// True if the ingress forwards whole connections, and does not read their requests.
pub fn is_stream(live: &TracedIngress) -> bool {
    live.passthrough || live.kind == "TLSRoute"
}

/// The sentence for a request that the ingress does not forward.
pub fn not_forwarded(live: &TracedIngress, answer: &str) -> String {
    match is_stream(live) {
        true => format!("{} closes the connection, because {answer}", owner(live)),
        false => format!("{} responds directly: {answer}", owner(live)),
    }
}

/// `Service web port 80 gets 25% of the requests`
pub fn share(live: &TracedIngress, backend: &TracedBackend) -> String {
    let total: u64 = live.backends.iter().map(|one| u64::from(one.weight)).sum();
    let percent = f64::from(backend.weight) * 100.0 / total as f64;
    let percent = if percent < 1.0 { "under 1".to_owned() } else { format!("{percent:.0}") };
    let name = match name_of(&backend.service) {
        "" => "an invalid backend".to_owned(),
        name => format!("Service {name} port {}", backend.port),
    };
    format!("{name} gets {percent}% of the requests")
}

/// Adds the hops to the main backend. The other backends, and a canary, only add to the conclusion.
pub async fn trace(
    world: &World,
    node: &str,
    live: &TracedIngress,
    known: Option<Behind>,
    story: &mut Story,
) {
    let before = std::mem::take(&mut story.firewalls);
    let (percent, canary) = (live.canary_percent, name_of(&live.canary));
    let (owner, of_canary) = (owner(live), format!("Ingress {canary}"));
    let main = if percent == 100 { &of_canary } else { &owner };
    to_backend(world, node, main, (&live.service, &live.port), known, story).await;
    if story.reached && !live.protocol.is_empty() {
        story.conclusion += &format!(", if the pod accepts {} from the ingress", live.protocol);
    }
    let is_main = |backend: &&TracedBackend| {
        backend.service == live.service && backend.port == live.port && backend.answer.is_empty()
    };
    let others = live.backends.iter().filter(|backend| !is_main(backend));
    let mut others: Vec<_> = others.map(|to| (share(live, to), &owner, to.clone())).collect();
    if percent == 100 {
        story.conclusion += &format!("; the canary {canary} gets all requests");
    } else if percent > 0 {
        let (service, port) = (live.canary_service.clone(), live.canary_port.clone());
        let share = format!("the canary {canary} gets {percent}% of the requests");
        others.push((share, &of_canary, TracedBackend { service, port, ..Default::default() }));
    }
    let traces = others.iter().map(|(_, owner, to)| {
        let mut other =
            Story { from: story.from.clone(), to: story.to.clone(), ..Story::default() };
        async move {
            match &*to.answer {
                "" => {
                    to_backend(world, node, owner, (&to.service, &to.port), None, &mut other).await
                }
                answer => other.fail(not_forwarded(live, answer)),
            }
            other
        }
    });
    let traces: Vec<_> = traces.collect();
    for ((share, ..), mut other) in others.iter().zip(join_all(traces).await) {
        story.conclusion += &format!("; {share}, and on that path {}", inside(&other.conclusion));
        story.reached |= other.reached;
        story.firewalls.append(&mut other.firewalls);
    }
    story.firewalls_behind = std::mem::replace(&mut story.firewalls, before);
}

/// `owner` is the Ingress or the route. `known` is the Service with its ways, if they have been asked for already.
async fn to_backend(
    world: &World,
    node: &str,
    owner: &str,
    (service, port): (&str, &str),
    known: Option<Behind>,
    story: &mut Story,
) {
    let (backend, legs) = match known {
        Some(known) => known,
        None => match backend(world, service, port).await {
            Ok(backend) => {
                let legs = connected(world, &backend, node).await;
                (backend, legs)
            }
            Err(why) => return story.fail(format!("{owner} routes to {why}")),
        },
    };
    let backend = backend.near(world, node);
    story.push(of_service(&backend, None::<&String>));
    let (name, spec) = (&backend.service.metadata.name, &backend.service.spec);
    if spec.type_ == "ExternalName" {
        let other = &spec.external_name;
        return story.fail(format!(
            "{owner} routes to Service {name}, an ExternalName for {other}, which cannot be traced further"
        ));
    }
    let protocol = protocol(&backend);
    if protocol != "TCP" {
        return story.fail(format!(
            "{owner} routes to port {port} of Service {name}, which uses {protocol}: the response is 503"
        ));
    }
    if !behind(&backend, story) {
        return;
    }
    match legs {
        Ok(legs) => finish(story, &legs, protocol),
        Err(why) => story.fail(format!("Cannot trace the path behind the ingress: {why}")),
    }
}

/// By `shop/web` and a port, or what is there instead.
pub async fn backend(world: &World, service: &str, port: &str) -> Result<Backend, String> {
    let Some((namespace, name)) = service.split_once('/') else {
        return Err("a backend that is not a Service".to_owned());
    };
    if let Ok(backend) = world.backend(namespace, name, port).await {
        return Ok(backend);
    }
    Err(match world.is_missing(resource::SERVICES, namespace, name).await {
        true => format!("Service {name}, which does not exist"),
        false => format!("port {port} of Service {name}, which has no such port"),
    })
}

/// The ways from a node's ingress to the pods. It connects to them by itself: no rule of a Service is asked.
pub async fn connected(world: &World, backend: &Backend, node: &str) -> Result<Vec<Leg>, String> {
    let origin = Origin { node: node.to_owned(), is_ingress: true, ..Origin::default() };
    // A Service of two families has each pod twice; the ingress takes the preferred one.
    let prefers_ipv6 = backend.service.spec.ip_families.first().is_some_and(|one| one == "IPv6");
    let is_preferred = |endpoint: &Endpoint| endpoint.address.contains(':') == prefers_ipv6;
    let mut endpoints = backend.taking_near(world, node);
    if endpoints.iter().any(is_preferred) {
        endpoints.retain(is_preferred);
    }
    direct(world, &origin, endpoints, protocol(backend), &backend.pods).await
}
