//! The load balancer in front of the built-in ingress.

use serde_json::Value;
use skiff_proto::Model;
use skiff_proto::model::{INGRESS_NAMESPACE, Service};
use skiff_proto::resource::{CONFIG_MAPS, NODES, SERVICES};

use super::{Cause, Facts, Finding, ingress, service};
use crate::fields::{items, name, text};

/// The namespace and the name of the ConfigMap that says which node announces each address of the pool.
pub const ANNOUNCERS: (&str, &str) = ("kube-system", "skiff-load-balancer");

pub fn selects_ingress(service: &Value) -> bool {
    service["metadata"]["namespace"] == INGRESS_NAMESPACE
        && Service::from_value(service).is_ok_and(|service| service.selects_ingress())
}

/// There are none for a user who may not read them.
fn load_balancers(facts: Facts<'_>) -> impl Iterator<Item = &Value> {
    let all = facts.quiet().each(&SERVICES, INGRESS_NAMESPACE);
    all.filter(|service| service["spec"]["type"] == "LoadBalancer" && selects_ingress(service))
}

fn addresses(object: &Value) -> impl Iterator<Item = &str> {
    items(&object["status"]["loadBalancer"]["ingress"]).iter().filter_map(|at| at["ip"].as_str())
}

/// The node that announces an address of the pool.
fn announcer<'a>(facts: Facts<'a>, address: &str) -> Option<&'a str> {
    let (namespace, name) = ANNOUNCERS;
    let nodes = facts.quiet().get_whole(&CONFIG_MAPS, namespace, name)??["data"].as_object()?;
    let has_address = |list: &Value| text(list, &[]).split(' ').any(|own| own == address);
    nodes.iter().find(|(_, list)| has_address(list)).map(|(node, _)| node.as_str())
}

/// Where clients reach an Ingress if that is a load balancer, such as `192.0.2.240 on node n1`.
pub fn ingress_address(facts: Facts<'_>, ingress: &Value) -> Option<String> {
    let address = addresses(ingress).next()?;
    load_balancers(facts).find(|service| addresses(service).any(|own| own == address))?;
    Some(match announcer(facts, address) {
        Some(node) => format!("{address} on node {node}"),
        None => address.to_owned(),
    })
}

/// The first hop of an Ingress that the built-in ingress serves.
pub fn of_ingress(facts: Facts<'_>, ingress: &Value) -> Option<Finding> {
    let causes = load_balancers(facts).filter_map(|balancer| {
        facts.checked("the load balancer of the ingress");
        if let Some(address) = ingress_address(facts, ingress) {
            let through = format!("Service {INGRESS_NAMESPACE}/{}", name(balancer));
            facts.observe(ingress, &format!("Its address is {address}, from {through}."));
        }
        service::explain(facts.deeper(), balancer)
    });
    Cause::Dependency.at(ingress, "cannot be reached at the ingress's address").caused_by(causes)
}

/// For a Service that selects the ingress, and lacks an endpoint for a port.
pub fn without_endpoints(facts: Facts<'_>, service: &Value) -> Finding {
    let causes = facts.quiet().each(&NODES, "").filter_map(|node| ingress::down_on(facts, node));
    Cause::NoEndpoints
        .at(service, "has no ready ingress for one of its ports")
        .evidence(["It selects the built-in ingress, which offers the TCP ports 80 and 443."])
        .fix("Use only those target ports. A node counts if it is Ready, runs the ingress on the same ports as the servers, and may read the ingress's Secrets.")
        .because(causes)
}

pub fn hides_clients(service: &Value) -> Option<Finding> {
    let is_hidden =
        service["spec"]["externalTrafficPolicy"] == "Cluster" && selects_ingress(service);
    is_hidden.then(|| {
        Cause::InvalidSetting
            .at(service, "hides the addresses of clients from the ingress")
            .evidence(["It also sends connections to a failed node until that is NotReady."])
            .fix("Set spec.externalTrafficPolicy to Local.")
    })
}
