//! What a kubelet may write: its own Node, the status of its own pods, tokens for them, and its
//! heartbeat. The node authorizer sees what a request is about, this sees what it says. Rules and
//! texts are upstream's.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use skiff_proto::csi::migration;
use skiff_proto::model::{
    CsiDriver, INGRESS_CLASS, INGRESS_CONTROLLER, PersistentVolumeClaim, Pod, Volume,
};
use skiff_proto::resource::{
    CSI_DRIVERS, CSI_NODES, INGRESS_CLASSES, LEASES, NODES, PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES, PODS, RESOURCE_SLICES, SERVICE_ACCOUNTS,
};
use skiff_proto::storage::{FOLDER_MADE, LOCAL_FOLDER, LOCAL_NODE, MOVE, RECYCLING, claim_name};
use skiff_proto::{Model, Resource, Status, static_pod};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};
use crate::authn::{NODES as NODE_GROUP, SERVERS, User};
use crate::authz::node::LEASES as LEASE_NAMESPACE;
use crate::meta;

/// On the copy of a pod that a node runs by itself.
pub const MIRROR: &str = static_pod::MIRROR;
const ROLE: &str = "node-role.kubernetes.io";

pub struct NodeRestriction;

impl BuiltinPlugin for NodeRestriction {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        (phase == Phase::Validate || request.creates(&PODS)) && request.user().in_group(NODE_GROUP)
    }

    fn needs_fresh_cache(&self, request: &AdmissionRequest<'_>, _: &Value) -> bool {
        request.creates(&PODS)
    }

    fn reads(&self, request: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[NODES];
        const FOR_TOKENS: &[Resource] =
            &[PODS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, CSI_DRIVERS];
        if request.subresource == "token" {
            FOR_TOKENS
        } else if request.creates(&PODS) {
            READS
        } else {
            &[]
        }
    }

    /// Before all others: what they add is not the node's.
    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        match request.user().node() {
            Some(node) => create_pod(env, node, object).map_err(|why| request.forbidden(&why)),
            None => Ok(()),
        }
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let Some(node) = request.user().node() else {
            let why = format!("could not determine node from user {:?}", request.user().name);
            return Err(request.forbidden(&why));
        };
        let allowed = if request.is_for(&PODS) {
            pod(node, request, object)
        } else if request.is_for(&NODES) {
            own_node(node, request, object)
        } else if request.is_for(&SERVICE_ACCOUNTS) && request.subresource == "token" {
            token(env, node, request, object)
        } else if request.is_for(&PERSISTENT_VOLUMES) {
            volume(node, request, object)
        } else if request.is_for(&LEASES) {
            lease(node, request)
        } else if request.is_for(&CSI_NODES) {
            only_if(request.name == node, || {
                "can only access CSINode with the same name as the requesting node".into()
            })
        } else if request.is_for(&PERSISTENT_VOLUME_CLAIMS) {
            claim(node, request, object)
        } else if request.is_for(&RESOURCE_SLICES) {
            let slice =
                if request.operation == Operation::Create { Some(object) } else { request.old };
            only_if(slice.is_some_and(|slice| slice["spec"]["nodeName"] == node), || {
                format!(
                    "node {node:?} can only write ResourceSlices with spec.nodeName set to itself"
                )
            })
        } else if request.is_for(&INGRESS_CLASSES) {
            ingress_class(node, request, object)
        } else {
            Ok(())
        };
        allowed.map_err(|why| request.forbidden(&why))
    }
}

type Verdict = Result<(), String>;

fn only_if(allowed: bool, why: impl FnOnce() -> String) -> Verdict {
    if allowed { Ok(()) } else { Err(why()) }
}

fn create_pod(env: &Env, node: &str, pod: &Value) -> Verdict {
    let mirror = pod["metadata"]["annotations"].get(MIRROR).is_some();
    only_if(mirror, || {
        format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        )
    })?;
    only_if(pod["spec"]["nodeName"] == node, || {
        format!("node {node:?} can only create pods with spec.nodeName set to itself")
    })?;
    let owners = pod["metadata"]["ownerReferences"].as_array().map_or(&[][..], Vec::as_slice);
    let [owner] = owners else {
        let an = if owners.is_empty() { "an" } else { "a single" };
        return Err(format!(
            "node {node:?} can only create pods with {an} owner reference set to itself"
        ));
    };
    let itself = owner["apiVersion"] == "v1" && owner["kind"] == "Node" && owner["name"] == node;
    only_if(itself, || {
        format!("node {node:?} can only create pods with an owner reference set to itself")
    })?;
    only_if(owner["controller"] == true, || {
        format!(
            "node {node:?} can only create pods with a controller owner reference set to itself"
        )
    })?;
    only_if(owner["blockOwnerDeletion"] != true, || {
        format!("node {node:?} must not set blockOwnerDeletion on an owner reference")
    })?;
    let known = env.look(&NODES, "", node);
    let uid = known.as_ref().map_or("", |entry| entry.object.uid());
    only_if(owner["uid"] == uid, || {
        format!("node {node} UID mismatch: expected {} got {uid}", owner["uid"])
    })?;
    match names_objects(pod) {
        Some(what) => Err(format!("node {node:?} can not create pods that reference {what}")),
        None => Ok(()),
    }
}

/// What of the API a pod names: something that a mirror pod must not.
pub fn names_objects(pod: &Value) -> Option<&'static str> {
    static_pod::api_reference(&Pod::from_value(pod).unwrap_or_default())
}

fn pod(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Verdict {
    let own = request.old.or(request.parent).is_some_and(|pod| pod["spec"]["nodeName"] == node);
    match (request.subresource, request.operation) {
        ("", Operation::Create) => Ok(()),
        ("", Operation::Delete) => only_if(own, || {
            format!("node {node:?} can only delete pods with spec.nodeName set to itself")
        }),
        ("status", Operation::Update) => {
            only_if(own, || {
                format!(
                    "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
                )
            })?;
            for field in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
                only_if(
                    request.old.is_some_and(|old| old["status"][field] == object["status"][field]),
                    || format!("node {node:?} cannot update status.{field}"),
                )?;
            }
            let labels = |pod: &Value| labels(pod).cloned().unwrap_or_default();
            only_if(request.old.map(labels) == Some(labels(object)), || {
                format!("node {node:?} cannot update labels through pod status")
            })
        }
        ("eviction", Operation::Create) => only_if(own, || {
            format!("node {node} can only evict pods with spec.nodeName set to itself")
        }),
        ("", Operation::Update) => Err(format!(
            "unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"
        )),
        (other, _) => Err(format!("unexpected pod subresource {other:?}")),
    }
}

fn own_node(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Verdict {
    let name = request.name;
    only_if(name == node, || format!("node {node:?} is not allowed to modify node {name:?}"))?;
    let range = |object: &Value| {
        let spec = &object["spec"];
        (spec.get("podCIDR").cloned(), spec.get("podCIDRs").cloned())
    };
    let before = request.old.map_or((None, None), range);
    only_if(request.operation == Operation::Delete || range(object) == before, || {
        format!("node {node:?} is not allowed to set its pod CIDR")
    })?;
    only_if(
        request.operation == Operation::Delete || adds_no_external(object, request.old),
        || {
            format!(
                "node {node:?} is not allowed to set its own external addresses; a cloud controller or an administrator can set them: kubectl edit node {node} --subresource=status"
            )
        },
    )?;
    let Some(old) = request.old else {
        let forbidden = forbidden_labels(request.user(), labels(object), None);
        return only_if(forbidden.is_empty(), || {
            format!("node {node:?} is not allowed to set the following labels: {forbidden}")
        });
    };
    if request.operation == Operation::Delete {
        return Ok(());
    }
    only_if(object["spec"].get("taints") == old["spec"].get("taints"), || {
        format!("node {node:?} is not allowed to modify taints")
    })?;
    let owners = |object: &Value| object["metadata"].get("ownerReferences").cloned();
    only_if(owners(object) == owners(old), || {
        format!("node {node:?} is not allowed to modify ownerReferences")
    })?;
    let forbidden = forbidden_labels(request.user(), labels(object), labels(old));
    only_if(forbidden.is_empty(), || format!("is not allowed to modify labels: {forbidden}"))
}

/// Load balancers lead what is sent to a node's external addresses to pods. So they are not the
/// kubelet's to say: it could take anybody's traffic. It keeps what others wrote.
fn adds_no_external(object: &Value, old: Option<&Value>) -> bool {
    let external = |object: &Value| -> BTreeSet<(String, String)> {
        let all = object["status"]["addresses"].as_array().into_iter().flatten();
        let text = |address: &Value, key: &str| address[key].as_str().unwrap_or("").to_owned();
        let all = all.map(|address| (text(address, "type"), text(address, "address")));
        all.filter(|(kind, _)| matches!(&**kind, "ExternalIP" | "ExternalDNS")).collect()
    };
    external(object).is_subset(&old.map(external).unwrap_or_default())
}

fn labels(object: &Value) -> Option<&Map<String, Value>> {
    meta::of(object)?.get("labels")?.as_object()
}

type Labels<'a> = Option<&'a Map<String, Value>>;

/// Those that were changed and are not a node's to change, by which workloads are kept off nodes.
fn forbidden_labels(by: &User, new: Labels<'_>, old: Labels<'_>) -> String {
    let value = |labels: Labels<'_>, key: &str| labels.and_then(|l| l.get(key)).cloned();
    let keys = new.into_iter().chain(old).flat_map(|labels| labels.keys());
    let changed: BTreeSet<&String> = keys.filter(|k| value(new, k) != value(old, k)).collect();
    let forbidden = changed.into_iter().filter(|key| !may_label(by, key));
    forbidden.map(String::as_str).collect::<Vec<_>>().join(", ")
}

fn may_label(by: &User, key: &str) -> bool {
    let namespace = key.split_once('/').map_or("", |(namespace, _)| namespace);
    let within = |domain: &str| {
        namespace.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    if within("node-restriction.kubernetes.io") {
        return false;
    }
    // A server of the cluster is more than a node, and says so itself.
    if namespace == ROLE && by.in_group(SERVERS) {
        return true;
    }
    let reserved = within("kubernetes.io") || within("k8s.io");
    !reserved
        || within("kubelet.kubernetes.io")
        || within("node.kubernetes.io")
        || KUBELET_LABELS.contains(&key)
}

const KUBELET_LABELS: &[&str] = &[
    "kubernetes.io/hostname",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "kubernetes.io/os",
    "kubernetes.io/arch",
];

/// A node asks for tokens of its own pods, for whom these ask, and for nobody else.
fn token(env: &Env, node: &str, request: &AdmissionRequest<'_>, body: &Value) -> Verdict {
    let bound = &body["spec"]["boundObjectRef"];
    let text = |key: &str| bound[key].as_str().unwrap_or("");
    let (name, uid) = (text("name"), text("uid"));
    let pod = text("kind") == "Pod" && text("apiVersion") == "v1" && !name.is_empty();
    only_if(pod, || "node requested token not bound to a pod".into())?;
    only_if(!uid.is_empty(), || "node requested token with a pod binding without a uid".into())?;
    let entry = env.look(&PODS, request.namespace, name);
    let pod: Option<Pod> = entry.as_ref().and_then(|entry| entry.object.parse().ok());
    let pod = pod.ok_or_else(|| format!("pods {name:?} not found"))?;
    only_if(pod.metadata.uid == uid, || {
        format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        )
    })?;
    only_if(pod.spec.node_name == node, || {
        "node requested token bound to a pod scheduled on a different node".into()
    })?;
    let audiences = body["spec"]["audiences"].as_array().map_or(&[][..], Vec::as_slice);
    only_if(audiences.len() < 2, || "node may only request 0 or 1 audiences".into())?;
    let audience = audiences.first().and_then(Value::as_str).unwrap_or("");
    let sources = pod.spec.volumes.iter().filter_map(|v| v.projected.as_ref());
    let mut tokens =
        sources.flat_map(|p| &p.sources).filter_map(|s| s.service_account_token.as_ref());
    let wanted = tokens.any(|token| token.audience == audience);
    let mut drivers = pod.spec.volumes.iter().filter_map(|volume| driver_of(env, &pod, volume));
    let wanted = wanted
        || drivers.any(|driver| {
            driver.spec.token_requests.iter().any(|token| token.audience == audience)
        });
    only_if(wanted, || {
        format!(
            "{} is not authorized to request tokens for audience {audience:?}",
            request.user().name
        )
    })
}

/// The CSI driver of a pod's volume, which may ask for tokens of the pod.
fn driver_of(env: &Env, pod: &Pod, volume: &Volume) -> Option<CsiDriver> {
    let of_claim = || {
        let claim = env.look(
            &PERSISTENT_VOLUME_CLAIMS,
            &pod.metadata.namespace,
            &claim_name(pod, volume)?,
        )?;
        let claim: PersistentVolumeClaim = claim.object.parse().ok()?;
        let bound = env.look(&PERSISTENT_VOLUMES, "", &claim.spec.volume_name)?;
        Some(migration::of_volume(&bound.object.parse().ok()?)?.driver.clone())
    };
    let name = volume.csi.as_ref().map(|inline| inline.driver.clone()).or_else(of_claim)?;
    env.look(&CSI_DRIVERS, "", &name)?.object.parse().ok()
}

/// A node may record three things on a volume of its own: that it has created the directory, that it
/// holds the volume for a move, and that it has handled the directory of a volume that is going away.
fn volume(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Verdict {
    let comparable = |volume: &Value| {
        let mut metadata = volume["metadata"].clone();
        // The server writes them itself, with each change.
        metadata["managedFields"] = Value::Null;
        // The node may set and remove it.
        metadata["annotations"][MOVE] = Value::Null;
        (metadata, volume["spec"].clone())
    };
    let marked = |old: &Value| {
        let (mut metadata, spec) = comparable(old);
        metadata["annotations"][FOLDER_MADE] = "yes".into();
        (metadata, spec)
    };
    let without_folder = |volume: &Value| {
        let (mut metadata, spec) = comparable(volume);
        let finalizers = metadata["finalizers"].as_array().into_iter().flatten();
        let others: Vec<Value> = finalizers.filter(|f| **f != LOCAL_FOLDER).cloned().collect();
        metadata["finalizers"] = Value::Array(others);
        (metadata, spec)
    };
    // It goes, or is emptied for the next claim.
    let is_done_with = |old: &Value| {
        old["metadata"]["deletionTimestamp"].is_string()
            || old["metadata"]["annotations"][RECYCLING].is_string()
    };
    let allowed = request.old.is_some_and(|old| {
        let releases = || is_done_with(old) && without_folder(old) == without_folder(object);
        old["metadata"]["labels"][LOCAL_NODE] == node
            && ([marked(old), comparable(old)].contains(&comparable(object)) || releases())
    });
    only_if(allowed && request.operation == Operation::Update, || {
        format!(
            "node {node:?} can only mark and release the directories of its own persistent volumes"
        )
    })
}

/// A node may tell how far the growth of a claim has come.
fn claim(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Verdict {
    let others = |claim: &Value| {
        let mut claim = claim.clone();
        meta::remove(&mut claim, "managedFields");
        if let Some(status) = claim.get_mut("status").and_then(Value::as_object_mut) {
            for key in ["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"]
            {
                status.remove(key);
            }
        }
        claim
    };
    only_if(request.old.map(others) == Some(others(object)), || {
        format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        )
    })
}

/// The ingress of a node makes its class if there is none. Another default class would take all new
/// Ingresses away from it.
fn ingress_class(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Verdict {
    let own = request.name == INGRESS_CLASS && object["spec"]["controller"] == INGRESS_CONTROLLER;
    only_if(own, || {
        format!("node {node:?} can only create the class {INGRESS_CLASS:?} of its ingress")
    })
}

fn lease(node: &str, request: &AdmissionRequest<'_>) -> Verdict {
    only_if(request.namespace == LEASE_NAMESPACE, || {
        format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace")
    })?;
    only_if(request.name == node, || {
        "can only access node lease with the same name as the requesting node".into()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_kinds::KindRef;

    use super::*;
    use crate::admission::request::{ObjectKind, Options};
    use crate::context::RequestContext;

    fn user(groups: &[&str]) -> User {
        User::new("system:node:n1", groups)
    }

    fn update<'a>(
        context: &'a RequestContext,
        kind: &'a KindRef,
        old: Option<&'a Value>,
    ) -> AdmissionRequest<'a> {
        AdmissionRequest {
            context,
            operation: Operation::Update,
            resource: kind.resource(),
            subresource: "",
            namespace: "",
            name: "",
            kind: ObjectKind::Resource(kind),
            old,
            parent: None,
            options: Options::None,
        }
    }

    fn node(labels: Value) -> Value {
        json!({"metadata": {"name": "n1", "labels": labels}, "spec": {}})
    }

    #[test]
    fn a_node_changes_itself_but_not_what_keeps_workloads_off_it() {
        let kind = KindRef::builtin(&NODES).expect("served");
        let check = |by: &User, name: &str, new: &Value, old: Option<&Value>| {
            let context = RequestContext::new(by.clone().into());
            let operation = if old.is_some() { Operation::Update } else { Operation::Create };
            let request = AdmissionRequest { operation, name, ..update(&context, &kind, old) };
            own_node("n1", &request, new).err().unwrap_or_default()
        };
        let by = user(&["system:nodes"]);
        let plain = node(json!({"kubernetes.io/hostname": "n1", "disk": "ssd"}));
        assert_eq!(check(&by, "n1", &plain, None), "");
        assert_eq!(
            check(&by, "n2", &plain, None),
            r#"node "n1" is not allowed to modify node "n2""#
        );
        let secret = node(json!({"x.node-restriction.kubernetes.io/a": "b"}));
        assert_eq!(
            check(&by, "n1", &secret, None),
            r#"node "n1" is not allowed to set the following labels: x.node-restriction.kubernetes.io/a"#
        );
        let wrong = "is not allowed to modify labels: x.node-restriction.kubernetes.io/a";
        assert_eq!(check(&by, "n1", &node(json!({})), Some(&secret)), wrong);
        assert_eq!(check(&by, "n1", &secret, Some(&secret)), "");
        let server = node(json!({"node-role.kubernetes.io/control-plane": "true"}));
        assert_ne!(check(&by, "n1", &server, None), "");
        assert_eq!(check(&user(&["system:nodes", SERVERS]), "n1", &server, None), "");
        let mut tainted = plain.clone();
        tainted["spec"]["taints"] = json!([{"key": "a", "effect": "NoSchedule"}]);
        assert_eq!(check(&by, "n1", &tainted, None), "");
        let at = |kind: &str, address: &str| {
            let mut node = plain.clone();
            node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"},
                                                 {"type": kind, "address": address}]);
            node
        };
        let given = at("ExternalIP", "198.51.100.7");
        assert_ne!(check(&by, "n1", &given, None), "", "not when it registers");
        assert_ne!(check(&by, "n1", &given, Some(&plain)), "", "nor later");
        assert_ne!(check(&by, "n1", &at("ExternalIP", "8.8.8.8"), Some(&given)), "");
        assert_eq!(check(&by, "n1", &given, Some(&given)), "", "it keeps what it was given");
        assert_eq!(check(&by, "n1", &plain, Some(&given)), "");
        assert_eq!(check(&by, "n1", &at("InternalIP", "192.0.2.9"), Some(&plain)), "");
        let taints = r#"node "n1" is not allowed to modify taints"#;
        assert_eq!(check(&by, "n1", &plain, Some(&tainted)), taints);
    }

    #[test]
    fn a_node_marks_and_releases_its_own_folders_only() {
        let kind = KindRef::builtin(&PERSISTENT_VOLUMES).expect("served");
        let by = user(&["system:nodes"]);
        let check = |node: &str, old: &Value, new: &Value| {
            let context = RequestContext::new(by.clone().into());
            let request = AdmissionRequest { name: "v", ..update(&context, &kind, Some(old)) };
            volume(node, &request, new).is_ok()
        };
        let old = json!({"metadata": {"labels": {LOCAL_NODE: "n1"}, "finalizers": ["a", LOCAL_FOLDER],
                                      "deletionTimestamp": "2024-01-01T00:00:00Z"}, "spec": {}});
        let with = |pointer: &str, value: Value| {
            let mut new = old.clone();
            *new.pointer_mut(pointer).expect("it is there") = value;
            new
        };
        let mut freed = with("/metadata/finalizers", json!(["a"]));
        freed["metadata"]["managedFields"] = json!([{"manager": "skiff"}]);
        assert!(check("n1", &old, &freed));
        assert!(!check("n2", &old, &freed));
        assert!(!check("n1", &old, &with("/metadata/finalizers", json!([LOCAL_FOLDER]))));
        assert!(!check("n1", &old, &with("/spec", json!({"claimRef": {}}))));
        assert!(!check("n1", &with("/metadata/deletionTimestamp", Value::Null), &freed));

        let bound = with("/metadata/deletionTimestamp", Value::Null);
        let mut marked = bound.clone();
        marked["metadata"]["annotations"] = json!({FOLDER_MADE: "yes"});
        assert!(check("n1", &bound, &marked) && !check("n2", &bound, &marked));
        assert!(!check("n1", &marked, &bound), "the mark stays");
        marked["metadata"]["annotations"][RECYCLING] = "yes".into();
        assert!(!check("n1", &bound, &marked), "nothing else comes with the mark");

        let mut held = bound.clone();
        held["metadata"]["annotations"] = json!({MOVE: "id"});
        assert!(check("n1", &bound, &held) && check("n1", &held, &bound));
        assert!(!check("n2", &bound, &held) && !check("n2", &held, &bound));
        let mut moved = bound.clone();
        moved["metadata"]["labels"][LOCAL_NODE] = "n2".into();
        assert!(!check("n1", &held, &moved), "a node cannot commit a move");
    }

    #[test]
    fn a_node_tells_of_its_own_pods_only() {
        let kind = KindRef::builtin(&PODS).expect("served");
        let by = user(&["system:nodes"]);
        let check = |subresource, operation, old: &Value| {
            let context = RequestContext::new(by.clone().into());
            let request =
                AdmissionRequest { operation, subresource, ..update(&context, &kind, Some(old)) };
            pod("n1", &request, old).is_ok()
        };
        let (own, other) =
            (json!({"spec": {"nodeName": "n1"}}), json!({"spec": {"nodeName": "n2"}}));
        for (subresource, operation) in [
            ("status", Operation::Update),
            ("eviction", Operation::Create),
            ("", Operation::Delete),
        ] {
            assert!(check(subresource, operation, &own), "{subresource}");
            assert!(!check(subresource, operation, &other), "{subresource}");
        }
        assert!(!check("", Operation::Update, &own));
        assert!(!check("binding", Operation::Create, &own));
    }
}
