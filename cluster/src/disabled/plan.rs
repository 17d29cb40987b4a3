//! What each disabled component has left in the API. Pure.

use serde_json::{Value, json};
use skiff_proto::model::{INGRESS_CLASS, Ingress, IngressClass, ServedClasses, gateway};
use skiff_proto::{Model, ObjectKey, Resource, resource};

/// It makes the proxies ignore the Service of the built-in DNS server.
const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
const EXTERNAL_ANNOTATION: &str = "skiff.dev/external-load-balancer";

#[derive(Debug, PartialEq)]
pub struct Action {
    pub resource: Resource,
    pub key: ObjectKey,
    pub change: Change,
}

/// The patches are JSON merge patches.
#[derive(Debug, PartialEq)]
pub enum Change {
    Delete,
    Patch(Value),
    PatchStatus(Value),
}

fn action(resource: Resource, object: &Value, change: Change) -> Action {
    let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
    Action { resource, key: ObjectKey::new(field("namespace"), field("name")), change }
}

fn clear_addresses(resource: Resource, object: &Value) -> Option<Action> {
    let patch = json!({"status": {"loadBalancer": {"ingress": null}}});
    let has_address = !object["status"]["loadBalancer"]["ingress"][0].is_null();
    has_address.then(|| action(resource, object, Change::PatchStatus(patch)))
}

/// A Service with a selector already belongs to another DNS server, and only loses the label.
pub fn without_dns(services: &[Value]) -> Vec<Action> {
    let is_ours = |service: &&Value| {
        let metadata = &service["metadata"];
        metadata["name"] == "kube-dns" && metadata["labels"][PROXY_NAME_LABEL] == "skiff-dns"
    };
    let release = |service: &Value| {
        let change = if service["spec"]["selector"].is_null() {
            Change::Delete
        } else {
            Change::Patch(json!({"metadata": {"labels": {PROXY_NAME_LABEL: null}}}))
        };
        action(resource::SERVICES, service, change)
    };
    services.iter().filter(is_ours).map(release).collect()
}

pub fn without_load_balancer(services: &[Value]) -> Vec<Action> {
    let was_ours = |service: &&Value| {
        let class = service["spec"]["loadBalancerClass"].as_str();
        class.is_none_or(|class| class.starts_with("skiff.dev/"))
            && service["metadata"]["annotations"][EXTERNAL_ANNOTATION].is_null()
    };
    let own = services.iter().filter(was_ours);
    own.filter_map(|service| clear_addresses(resource::SERVICES, service)).collect()
}

/// The default class goes last, because it says which Ingresses were served. Users' own classes stay.
pub fn without_ingresses(classes: &[Value], ingresses: &[Value]) -> Vec<Action> {
    let served: ServedClasses =
        classes.iter().filter_map(|class| IngressClass::from_value(class).ok()).collect();
    let was_served = |ingress: &&Value| {
        Ingress::from_value(ingress).is_ok_and(|ingress| served.serves(&ingress))
    };
    let is_built_in = |class: &&Value| {
        class["metadata"]["name"] == INGRESS_CLASS
            && class["metadata"]["annotations"] == json!({DEFAULT_CLASS_ANNOTATION: "true"})
    };
    let statuses = ingresses.iter().filter(was_served);
    let statuses = statuses.filter_map(|ingress| clear_addresses(resource::INGRESSES, ingress));
    let delete = |class| action(resource::INGRESS_CLASSES, class, Change::Delete);
    statuses.chain(classes.iter().filter(is_built_in).map(delete)).collect()
}

/// Gateways return to the status that they have before a controller accepts them.
pub fn without_gateways(classes: &[Value], gateways: &[Value]) -> Vec<Action> {
    let own =
        || classes.iter().filter(|class| class["spec"]["controllerName"] == gateway::CONTROLLER);
    let was_served = |gateway: &&Value| {
        own().any(|class| class["metadata"]["name"] == gateway["spec"]["gatewayClassName"])
    };
    let pending = ["Accepted", "Programmed"].map(|kind| {
        json!({"type": kind, "status": "Unknown", "reason": "Pending",
            "message": "The built-in ingress is disabled", "lastTransitionTime": "1970-01-01T00:00:00Z"})
    });
    let reset = |gateway| {
        let status = json!({"addresses": null, "listeners": null, "conditions": pending});
        action(resource::GATEWAYS, gateway, Change::PatchStatus(json!({"status": status})))
    };
    let is_built_in = |class: &&Value| {
        class["metadata"]["name"] == gateway::CLASS && class["metadata"]["annotations"].is_null()
    };
    let delete = |class| action(resource::GATEWAY_CLASSES, class, Change::Delete);
    let statuses = gateways.iter().filter(was_served).map(reset);
    statuses.chain(own().filter(is_built_in).map(delete)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(actions: &[Action]) -> Vec<&str> {
        actions.iter().map(|action| &*action.key.name).collect()
    }

    #[test]
    fn another_dns_servers_service_is_never_deleted() {
        let service = |labels: Value, selector: Value| {
            [
                json!({"metadata": {"name": "kube-dns", "labels": labels}, "spec": {"selector": selector}}),
            ]
        };
        let ours = json!({PROXY_NAME_LABEL: "skiff-dns"});
        assert_eq!(without_dns(&service(ours.clone(), Value::Null))[0].change, Change::Delete);
        let adopted = without_dns(&service(ours, json!({"k8s-app": "kube-dns"})));
        assert!(matches!(adopted[0].change, Change::Patch(_)));
        assert_eq!(without_dns(&service(json!({}), Value::Null)), []);
    }

    #[test]
    fn other_controllers_keep_their_addresses() {
        let object = |name: &str, annotations: Value, spec: Value| {
            let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
            json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec, "status": status})
        };
        let services = [
            object("plain", json!({}), json!({})),
            object("pool", json!({}), json!({"loadBalancerClass": "skiff.dev/pool"})),
            object("class", json!({}), json!({"loadBalancerClass": "example.com/lb"})),
            object("released", json!({EXTERNAL_ANNOTATION: "true"}), json!({})),
        ];
        assert_eq!(names(&without_load_balancer(&services)), ["plain", "pool"]);

        let controller = json!({"controller": "skiff.dev/ingress"});
        let classes = [
            object("skiff", json!({DEFAULT_CLASS_ANNOTATION: "true"}), controller.clone()),
            object("nginx", json!({}), controller),
        ];
        let ingresses = [
            object("served", json!({}), json!({"ingressClassName": "nginx"})),
            object("foreign", json!({}), json!({"ingressClassName": "traefik"})),
        ];
        assert_eq!(names(&without_ingresses(&classes, &ingresses)), ["served", "skiff"]);
    }
}
