//! Which slices mirror one Endpoints object: one for each canonical subset and address family,
//! with its labels and annotations. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::{
    Endpoint, EndpointConditions, EndpointPort, EndpointSlice, Endpoints, SERVICE_NAME_LABEL,
    Service,
};
use skiff_proto::{Object, ObjectKey};

use super::subsets::{self, Limits, Member, Repacked};
use crate::backends::slice::{self, MANAGED_BY_LABEL, ports_json, same_ports};
use crate::caches::endpoints::wants_mirror;
use crate::caches::pod::controller_of;
use crate::ownership::controller_reference;

pub const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Annotations that tell of the Endpoints object alone.
const OWN_ANNOTATIONS: [&str; 2] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
];
/// Upstream's `--mirroring-max-endpoints-per-subset`, and a bound of our own on the slices of
/// one object, whose subsets may be crossed into far more than they are.
const LIMITS: Limits = Limits { subset_addresses: 1000, addresses: 20_000 };
const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Reason and message of events about the Endpoints.
    pub warnings: Vec<(&'static str, String)>,
}

pub type Action = slice::Action<Content>;

/// Everything of a mirrored slice but its name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Content {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub owner: Value,
    pub address_type: &'static str,
    pub ports: Vec<EndpointPort>,
    pub endpoints: Vec<Endpoint>,
}

/// Whether a slice is one of this controller's.
pub fn is_mirrored(slice: &Object) -> bool {
    slice.labels().get(MANAGED_BY_LABEL).is_some_and(|by| by == MANAGER)
}

/// `slices` are those that this controller has made for the Service.
pub fn plan(
    service: Option<&Entry<Service>>,
    endpoints: Option<&Entry<Endpoints>>,
    slices: &[Entry<EndpointSlice>],
) -> Plan {
    // One with a selector gets its slices from its pods.
    let by_hand = service.is_some_and(|service| service.value.spec.selector.is_empty());
    let Some(endpoints) = endpoints.filter(|endpoints| by_hand && wants_mirror(&endpoints.object))
    else {
        let actions = slices.iter().map(|slice| Action::Delete(slice.object.key())).collect();
        return Plan { actions, warnings: Vec::new() };
    };
    let repacked = subsets::repack(&endpoints.value.subsets, LIMITS);
    let actions = reconcile(endpoints, &repacked, slices);
    Plan { actions, warnings: warnings(&repacked) }
}

fn warnings(repacked: &Repacked<'_>) -> Vec<(&'static str, String)> {
    let Repacked { invalid, skipped, .. } = repacked;
    let mut warnings = Vec::new();
    if *invalid > 0 {
        let message =
            format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices");
        warnings.push(("InvalidIPAddress", message));
    }
    if skipped > invalid {
        let max = LIMITS.subset_addresses;
        let message = format!(
            "A max of {max} addresses can be mirrored to EndpointSlices per Endpoints subset. \
             {skipped} addresses were skipped"
        );
        warnings.push(("TooManyAddressesToMirror", message));
    }
    warnings
}

fn reconcile(
    endpoints: &Entry<Endpoints>,
    repacked: &Repacked<'_>,
    slices: &[Entry<EndpointSlice>],
) -> Vec<Action> {
    let bare = bare(endpoints);
    let mut unused: Vec<&Entry<EndpointSlice>> =
        slices.iter().filter(|slice| !slice.object.is_terminating()).collect();
    let (mut actions, mut missing) = (Vec::new(), Vec::new());
    for wanted in contents(&bare, repacked) {
        let same = |slice: &&Entry<EndpointSlice>| {
            slice.value.address_type == wanted.address_type
                && same_ports(&slice.value.ports, &wanted.ports)
        };
        match unused.iter().position(same).map(|at| unused.remove(at)) {
            None => missing.push(wanted),
            Some(slice) if wanted.is(slice) => {}
            Some(slice) => actions.push(Action::Update(slice.object.key(), Box::new(wanted))),
        }
    }
    for wanted in missing {
        // One that would go takes the place of one that would come.
        let family =
            |slice: &&Entry<EndpointSlice>| slice.value.address_type == wanted.address_type;
        match unused.iter().position(family).map(|at| unused.remove(at)) {
            Some(slice) => actions.push(Action::Update(slice.object.key(), Box::new(wanted))),
            None if endpoints.object.is_terminating() => {}
            None => actions.push(Action::Create(Box::new(wanted))),
        }
    }
    actions.extend(unused.into_iter().map(|slice| Action::Delete(slice.object.key())));
    actions
}

/// What all slices of the object share.
fn bare(endpoints: &Entry<Endpoints>) -> Content {
    let mut labels = endpoints.object.labels().clone();
    labels.insert(SERVICE_NAME_LABEL.into(), endpoints.object.name().into());
    labels.insert(MANAGED_BY_LABEL.into(), MANAGER.into());
    let mut annotations = endpoints.value.metadata.annotations.clone();
    annotations.retain(|key, _| !OWN_ANNOTATIONS.contains(&key.as_str()));
    let owner = controller_reference(&endpoints.object);
    Content { labels, annotations, owner, ..Content::default() }
}

/// Those without addresses are left out.
fn contents<'a>(bare: &'a Content, repacked: &'a Repacked<'_>) -> impl Iterator<Item = Content> {
    let each = repacked.subsets.iter().flat_map(|subset| FAMILIES.map(|family| (subset, family)));
    each.filter_map(|(subset, address_type)| {
        let of_family = |member: &&Member<'_>| member.ip.is_ipv4() == (address_type == "IPv4");
        let endpoints: Vec<Endpoint> =
            subset.members.iter().filter(of_family).map(endpoint).collect();
        let ports = subset.ports.clone();
        let content = Content { address_type, ports, endpoints, ..bare.clone() };
        (!content.endpoints.is_empty()).then_some(content)
    })
}

fn endpoint(member: &Member<'_>) -> Endpoint {
    let address = member.address;
    Endpoint {
        addresses: vec![member.ip.to_string()],
        conditions: EndpointConditions { ready: Some(member.ready), ..Default::default() },
        hostname: Some(address.hostname.clone()).filter(|name| !name.is_empty()),
        target_ref: address.target_ref.clone(),
        node_name: address.node_name.clone(),
        ..Endpoint::default()
    }
}

impl Content {
    /// Whether the slice is like this; its family and ports are.
    fn is(&self, slice: &Entry<EndpointSlice>) -> bool {
        let owner = controller_of(&slice.object).map(|owner| owner.uid.as_str());
        self.endpoints == slice.value.endpoints
            && self.labels == *slice.object.labels()
            && self.annotations == slice.value.metadata.annotations
            && self.owner["uid"].as_str() == owner
    }

    /// A new slice for the Endpoints of this name.
    pub fn new_slice(&self, endpoints: &ObjectKey) -> Value {
        let mut slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "generateName": format!("{}-", endpoints.name),
                "namespace": endpoints.namespace,
            },
        });
        self.write(&mut slice);
        slice
    }

    pub fn write(&self, slice: &mut Value) {
        let metadata = &mut slice["metadata"];
        metadata["labels"] = json!(self.labels);
        metadata["annotations"] = json!(self.annotations);
        metadata["ownerReferences"] = json!([self.owner]);
        slice["addressType"] = self.address_type.into();
        slice["ports"] = ports_json(&self.ports);
        slice["endpoints"] = json!(self.endpoints);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::entry;

    fn service(spec: Value) -> Entry<Service> {
        entry(json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": spec}))
    }

    fn endpoints(metadata: Value, subsets: Value) -> Entry<Endpoints> {
        let mut json = json!({
            "apiVersion": "v1", "kind": "Endpoints",
            "metadata": {"name": "db", "namespace": "shop", "uid": "ep"}, "subsets": subsets
        });
        if let (Some(into), Some(from)) = (json["metadata"].as_object_mut(), metadata.as_object()) {
            into.extend(from.clone());
        }
        entry(json)
    }

    /// The slices as they are after the actions.
    fn apply(
        mut slices: Vec<Entry<EndpointSlice>>,
        actions: &[Action],
    ) -> Vec<Entry<EndpointSlice>> {
        for action in actions {
            match action {
                Action::Create(content) => {
                    let mut json = content.new_slice(&ObjectKey::new("shop", "db"));
                    json["metadata"]["name"] = format!("db-{}", slices.len()).into();
                    slices.push(entry(json));
                }
                Action::Update(key, content) => {
                    let slice = slices.iter_mut().find(|s| s.object.key() == *key).expect("there");
                    let mut json: Value = slice.object.parse().expect("json");
                    content.write(&mut json);
                    *slice = entry(json);
                }
                Action::Delete(key) => slices.retain(|s| s.object.key() != *key),
            }
        }
        slices
    }

    fn run(endpoints: &Entry<Endpoints>, slices: &[Entry<EndpointSlice>]) -> Vec<Action> {
        plan(Some(&service(json!({}))), Some(endpoints), slices).actions
    }

    fn words(actions: &[Action]) -> Vec<String> {
        let text = |c: &Content| {
            let ips: Vec<&str> = c.endpoints.iter().map(|e| &*e.addresses[0]).collect();
            format!("{} {}", c.address_type, ips.join(","))
        };
        let word = |action: &Action| match action {
            Action::Create(content) => format!("create {}", text(content)),
            Action::Update(key, content) => format!("update {} {}", key.name, text(content)),
            Action::Delete(key) => format!("delete {}", key.name),
        };
        actions.iter().map(word).collect()
    }

    fn simple(ips: &[&str]) -> Entry<Endpoints> {
        let addresses: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        endpoints(json!({}), json!([{"addresses": addresses, "ports": [{"port": 5432}]}]))
    }

    #[test]
    fn a_mirrored_slice_in_full() {
        let endpoints = endpoints(
            json!({
                "labels": {"team": "red"},
                "annotations": {
                    "note": "x",
                    "endpoints.kubernetes.io/over-capacity": "truncated",
                    "endpoints.kubernetes.io/last-change-trigger-time": "2024-01-01T00:00:00Z",
                    "kubectl.kubernetes.io/last-applied-configuration": "{}"}
            }),
            json!([{
                "addresses": [{"ip": "10.9.0.1", "hostname": "a", "nodeName": "n1",
                    "targetRef": {"kind": "Pod", "name": "p", "namespace": "shop", "uid": "u"}}],
                "notReadyAddresses": [{"ip": "10.9.0.2"}],
                "ports": [{"port": 5432}, {"name": "admin", "port": 80, "protocol": "TCP", "appProtocol": "http"}]
            }]),
        );
        let actions = run(&endpoints, &[]);
        let [Action::Create(content)] = &actions[..] else { panic!("{actions:?}") };
        let mut slice = content.new_slice(&ObjectKey::new("shop", "db"));
        // Models write conditions that are not known or leave them out; both read alike.
        for endpoint in slice["endpoints"].as_array_mut().expect("a list") {
            endpoint["conditions"].as_object_mut().expect("an object").retain(|_, v| !v.is_null());
        }
        assert_eq!(
            slice,
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {
                    "generateName": "db-", "namespace": "shop",
                    "labels": {"team": "red", "kubernetes.io/service-name": "db",
                        "endpointslice.kubernetes.io/managed-by": "endpointslicemirroring-controller.k8s.io"},
                    "annotations": {"note": "x", "endpoints.kubernetes.io/over-capacity": "truncated"},
                    "ownerReferences": [{"apiVersion": "v1", "kind": "Endpoints", "name": "db", "uid": "ep",
                        "controller": true, "blockOwnerDeletion": true}]
                },
                "addressType": "IPv4",
                "ports": [
                    {"name": "", "protocol": "TCP", "port": 5432},
                    {"name": "admin", "protocol": "TCP", "port": 80, "appProtocol": "http"}],
                "endpoints": [
                    {"addresses": ["10.9.0.1"], "conditions": {"ready": true}, "hostname": "a", "nodeName": "n1",
                        "targetRef": {"kind": "Pod", "name": "p", "namespace": "shop", "uid": "u"}},
                    {"addresses": ["10.9.0.2"], "conditions": {"ready": false}}]
            })
        );
        let slices = apply(vec![], &actions);
        assert_eq!(run(&endpoints, &slices), [], "nothing is written when nothing changed");
    }

    #[test]
    fn families_and_subsets_have_slices_of_their_own() {
        let endpoints = endpoints(
            json!({}),
            json!([
                {"addresses": [{"ip": "fd00::1"}, {"ip": "10.0.0.1"}], "ports": [{"name": "a", "port": 1}]},
                {"addresses": [{"ip": "10.0.0.2"}], "ports": [{"name": "b", "port": 2}]}]),
        );
        let actions = run(&endpoints, &[]);
        assert_eq!(
            words(&actions),
            ["create IPv4 10.0.0.1", "create IPv6 fd00::1", "create IPv4 10.0.0.2"]
        );
    }

    #[test]
    fn slices_follow_are_used_again_and_go() {
        let slices = apply(vec![], &run(&simple(&["10.0.0.1", "fd00::1"]), &[]));
        let actions = run(&simple(&["10.0.0.1", "10.0.0.2"]), &slices);
        assert_eq!(words(&actions), ["update db-0 IPv4 10.0.0.1,10.0.0.2", "delete db-1"]);
        let other = endpoints(
            json!({}),
            json!([{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 1}]}]),
        );
        let actions = run(&other, &slices);
        assert_eq!(words(&actions), ["update db-0 IPv4 10.0.0.1", "delete db-1"]);
        let actions = run(&endpoints(json!({}), json!([])), &slices);
        assert_eq!(words(&actions), ["delete db-0", "delete db-1"]);
        let doubled = [slices.clone(), apply(vec![], &run(&simple(&["10.0.0.1"]), &[]))].concat();
        assert_eq!(words(&run(&simple(&["10.0.0.1", "fd00::1"]), &doubled)), ["delete db-0"]);
    }

    #[test]
    fn labels_annotations_and_the_owner_are_carried_over() {
        let old = simple(&["10.0.0.1"]);
        let slices = apply(vec![], &run(&old, &[]));
        let subsets = json!(old.value.subsets);
        for metadata in [
            json!({"labels": {"team": "red"}}),
            json!({"annotations": {"note": "x"}}),
            json!({"uid": "another"}),
        ] {
            let actions = run(&endpoints(metadata.clone(), subsets.clone()), &slices);
            assert_eq!(words(&actions), ["update db-0 IPv4 10.0.0.1"], "{metadata}");
        }
    }

    #[test]
    fn what_is_not_mirrored_loses_its_slices() {
        let mirrored = simple(&["10.0.0.1"]);
        let slices = apply(vec![], &run(&mirrored, &[]));
        let (plain, selecting) = (service(json!({})), service(json!({"selector": {"app": "db"}})));
        let marked = |metadata: Value| endpoints(metadata, json!(mirrored.value.subsets));
        let skipped =
            marked(json!({"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}}));
        let elects =
            marked(json!({"annotations": {"control-plane.alpha.kubernetes.io/leader": "{}"}}));
        let not_skipped =
            marked(json!({"labels": {"endpointslice.kubernetes.io/skip-mirror": "false"}}));
        for (service, endpoints, expected) in [
            (None, Some(&mirrored), true),
            (Some(&plain), None, true),
            (Some(&selecting), Some(&mirrored), true),
            (Some(&plain), Some(&skipped), true),
            (Some(&plain), Some(&elects), true),
            (Some(&plain), Some(&mirrored), false),
            (Some(&plain), Some(&not_skipped), false),
        ] {
            let actions = plan(service, endpoints, &slices).actions;
            assert_eq!(words(&actions) == ["delete db-0"], expected, "{actions:?}");
        }
    }

    #[test]
    fn one_that_is_going_gets_no_more_slices() {
        let metadata = json!({"deletionTimestamp": "2024-01-01T00:00:00Z"});
        let going = endpoints(
            metadata,
            json!([{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 1}]}]),
        );
        assert_eq!(run(&going, &[]), []);
    }

    #[test]
    fn what_is_left_out_is_told() {
        let mut ips: Vec<String> =
            (0..1100).map(|n| format!("10.0.{}.{}", n / 250, n % 250)).collect();
        ips.push("nowhere".into());
        let ips: Vec<&str> = ips.iter().map(String::as_str).collect();
        let Plan { actions, warnings } = plan(Some(&service(json!({}))), Some(&simple(&ips)), &[]);
        let [Action::Create(content)] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(content.endpoints.len(), 1000);
        let told: Vec<(&str, &str)> = warnings.iter().map(|(r, m)| (*r, m.as_str())).collect();
        assert_eq!(
            told,
            [
                (
                    "InvalidIPAddress",
                    "Skipped 1 invalid IP addresses when mirroring to EndpointSlices"
                ),
                (
                    "TooManyAddressesToMirror",
                    "A max of 1000 addresses can be mirrored to EndpointSlices per Endpoints subset. 101 addresses were skipped"
                ),
            ]
        );
    }
}
