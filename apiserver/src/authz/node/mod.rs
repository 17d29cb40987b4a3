//! What a kubelet may do: run the pods that are bound to its node, with what these name, and
//! nothing of other nodes. Rules and words are upstream's; what only the body of a request tells,
//! the admission plugin `node_restriction` holds.

pub mod graph;
pub mod ingress;
mod parallel;

use std::sync::{Arc, LazyLock};

use parking_lot::{RwLock, RwLockWriteGuard};
use skiff_kinds::KindRef;
use skiff_proto::Resource;
use skiff_proto::device_claims::{ClaimName, claims_of};
use skiff_proto::model::{PersistentVolume, Pod, PolicyRule, Referenced, SecretReference};
use skiff_proto::resource::{PERSISTENT_VOLUMES, PODS, RESOURCE_SLICES};

use super::rbac::{bootstrap, rules};
use super::{Attributes, Authorizer, Decision, Reason, Request};
use crate::authn::User;
use crate::storage::cache::{Entry, Observer};
use crate::storage::key;
use graph::{Graph, Links, VolumeSecrets, links_of};

/// Where the heartbeats of nodes are.
pub const LEASES: &str = "kube-node-lease";

pub struct NodeAuthorizer {
    graph: RwLock<Graph>,
    /// For what is the same for all nodes.
    rules: Vec<PolicyRule>,
}

impl Default for NodeAuthorizer {
    fn default() -> Self {
        Self { graph: RwLock::default(), rules: bootstrap::node_rules() }
    }
}

/// Why not; empty: there is no more to say.
type Verdict = Result<(), String>;

fn only_if(allowed: bool, why: &str) -> Verdict {
    if allowed { Ok(()) } else { Err(why.to_owned()) }
}

impl Authorizer for NodeAuthorizer {
    fn decide(&self, user: &User, request: &Request<'_>) -> Decision {
        let Some(node) = user.node() else { return Decision::SILENT };
        let verdict = match request {
            Request::Resource(asked) => self.resource(node, asked, request),
            Request::Path { .. } => self.common(request),
        };
        match verdict {
            Ok(()) => Decision::Allow(Reason::Fixed("")),
            Err(why) if why.is_empty() => Decision::SILENT,
            Err(why) => Decision::NoOpinion(Reason::Made(why)),
        }
    }
}

impl NodeAuthorizer {
    fn resource(&self, node: &str, asked: &Attributes<'_>, request: &Request<'_>) -> Verdict {
        match (asked.group, asked.resource) {
            ("", "secrets") => self.secret(node, asked),
            ("", "configmaps") => self.read(node, asked, Referenced::ConfigMap),
            ("", "persistentvolumeclaims") => self.claim(node, asked),
            ("", "serviceaccounts") => self.account(node, asked),
            ("", "nodes") => own_node(node, asked),
            ("", "pods") => self.pod(node, asked),
            ("coordination.k8s.io", "leases") => own_lease(node, asked),
            ("storage.k8s.io", "csinodes") => own_csi_node(node, asked),
            ("resource.k8s.io", "resourceclaims") => self.device_claim(node, asked),
            ("resource.k8s.io", "resourceslices") => self.slice(node, asked),
            // Unlike upstream's, a node waits for an attachment by a watch.
            ("storage.k8s.io", "volumeattachments") if asked.name.is_empty() => {
                Err("can only read individual resources of this type".to_owned())
            }
            _ => self.common(request),
        }
    }

    fn common(&self, request: &Request<'_>) -> Verdict {
        only_if(self.rules.iter().any(|rule| rules::allows(rule, request)), "")
    }

    fn related(&self, node: &str, asked: &Attributes<'_>, of: Referenced) -> Verdict {
        only_if(!asked.name.is_empty(), "No Object name found")?;
        let graph = self.graph.read();
        only_if(graph.links(node, of, asked.namespace, asked.name), &stranger(node))
    }

    fn secret(&self, node: &str, asked: &Attributes<'_>) -> Verdict {
        let read = self.read(node, asked, Referenced::Secret);
        let graph = self.graph.read();
        let of_volume = asked.verb == "get"
            && asked.subresource.is_empty()
            && graph.links_by_volume(node, asked.namespace, asked.name);
        if of_volume { Ok(()) } else { read }
    }

    fn read(&self, node: &str, asked: &Attributes<'_>, of: Referenced) -> Verdict {
        let reads = matches!(asked.verb, "get" | "list" | "watch");
        only_if(reads, "can only read resources of this type")?;
        only_if(asked.subresource.is_empty(), "cannot read subresource")?;
        only_if(!asked.namespace.is_empty(), "can only read namespaced object of this type")?;
        self.related(node, asked, of)
    }

    fn claim(&self, node: &str, asked: &Attributes<'_>) -> Verdict {
        if asked.subresource == "status" {
            let changes = matches!(asked.verb, "update" | "patch");
            only_if(changes, "can only get/update/patch this type")?;
        } else {
            only_if(asked.verb == "get", "can only get individual resources of this type")?;
            only_if(asked.subresource.is_empty(), "cannot get subresource")?;
        }
        self.related(node, asked, Referenced::Claim)
    }

    fn device_claim(&self, node: &str, request: &Attributes<'_>) -> Verdict {
        only_if(request.verb == "get", "can only get individual resources of this type")?;
        only_if(request.subresource.is_empty(), "cannot get subresource")?;
        let path = key::path(request.namespace, request.name);
        only_if(self.graph.read().uses_device_claim(node, &path), &stranger(node))
    }

    fn slice(&self, node: &str, request: &Attributes<'_>) -> Verdict {
        only_if(request.subresource.is_empty(), "cannot access subresource")?;
        match request.verb {
            // Admission checks the new slice's node.
            "create" => Ok(()),
            "get" | "update" | "patch" | "delete" => {
                only_if(self.graph.read().has_slice(node, request.name), &stranger(node))
            }
            "list" | "watch" | "deletecollection" => only_if(
                selects_node(request, node),
                "can only select resourceslices by their own spec.nodeName",
            ),
            _ => Err(String::new()),
        }
    }

    fn account(&self, node: &str, asked: &Attributes<'_>) -> Verdict {
        if asked.verb == "get" && asked.subresource.is_empty() {
            return self.related(node, asked, Referenced::ServiceAccount);
        }
        let creates = asked.verb == "create" && !asked.name.is_empty();
        only_if(creates, "can only create tokens for individual service accounts")?;
        let token = asked.subresource == "token";
        only_if(token, "can only create token subresource of serviceaccount")?;
        self.related(node, asked, Referenced::ServiceAccount)
    }

    fn pod(&self, node: &str, asked: &Attributes<'_>) -> Verdict {
        match (asked.subresource, asked.verb) {
            // Whose pod it is, admission sees.
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
                Ok(())
            }
            ("", "get") => self.own_pod(node, asked),
            ("", "list" | "watch") => {
                if selects_node(asked, node) {
                    return Ok(());
                }
                let why = "can only list/watch pods with spec.nodeName field selector";
                only_if(!asked.name.is_empty(), why)?;
                self.own_pod(node, asked)
            }
            _ => Err(String::new()),
        }
    }

    fn own_pod(&self, node: &str, asked: &Attributes<'_>) -> Verdict {
        let graph = self.graph.read();
        let own = graph.has_pod(node, &key::path(asked.namespace, asked.name));
        only_if(own, &stranger(node))
    }

    fn write(&self) -> RwLockWriteGuard<'_, Graph> {
        self.graph.write()
    }
}

fn selects_node(request: &Attributes<'_>, node: &str) -> bool {
    request
        .fields
        .iter()
        .any(|term| term.path == "spec.nodeName" && !term.negated && term.value == node)
}

fn stranger(node: &str) -> String {
    format!("no relationship found between node '{node}' and this object")
}

fn own_node(node: &str, asked: &Attributes<'_>) -> Verdict {
    match (asked.subresource, asked.verb) {
        // Which one it is, admission sees.
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
        ("", "get" | "list" | "watch") | ("images", "get") => match asked.name {
            name if name == node => Ok(()),
            "" => Err(format!("node '{node}' cannot read all nodes, only its own Node object")),
            name => Err(format!("node '{node}' cannot read '{name}', only its own Node object")),
        },
        _ => Err(String::new()),
    }
}

fn own_lease(node: &str, asked: &Attributes<'_>) -> Verdict {
    // Unlike upstream's, a node follows its own, so that one that somebody deletes comes back at
    // once.
    let follows = matches!(asked.verb, "list" | "watch") && asked.name == node;
    let changes = matches!(asked.verb, "get" | "create" | "update" | "patch" | "delete");
    only_if(changes || follows, "can only get, create, update, patch, or delete a node lease")?;
    let place = format!("can only access leases in the {LEASES:?} system namespace");
    only_if(asked.namespace == LEASES, &place)?;
    // Which one is made, admission sees.
    let own = asked.verb == "create" || asked.name == node;
    only_if(own, "can only access node lease with the same name as the requesting node")
}

fn own_csi_node(node: &str, asked: &Attributes<'_>) -> Verdict {
    // As with its Lease, a node follows its own.
    let follows = matches!(asked.verb, "list" | "watch") && asked.name == node;
    let known = matches!(asked.verb, "get" | "create" | "update" | "patch" | "delete");
    only_if(known || follows, "can only get, create, update, patch, or delete a CSINode")?;
    only_if(asked.subresource.is_empty(), "cannot authorize CSINode subresources")?;
    let own = asked.verb == "create" || asked.name == node;
    only_if(own, "can only access CSINode with the same name as the requesting node")
}

impl Observer for NodeAuthorizer {
    fn resources(&self) -> &'static [Resource] {
        const OBSERVED: &[Resource] = &[PODS, PERSISTENT_VOLUMES, RESOURCE_SLICES];
        OBSERVED
    }

    fn listed(&self, resource: &Resource, objects: &mut dyn Iterator<Item = &Arc<Entry>>) {
        let mut graph = self.write();
        if *resource == PODS {
            graph.clear();
            let pods: Vec<_> = objects.collect();
            // The API server does not start until all pods are read.
            let all_links = parallel::map(&pods, |pod| read_links(pod));
            for (pod, links) in pods.iter().zip(all_links) {
                bind(&mut graph, pod, links);
            }
        } else if *resource == RESOURCE_SLICES {
            graph.clear_slices();
            objects.for_each(|slice| graph.set_slice(slice.name(), node_of_slice(slice)));
        } else {
            graph.clear_volumes();
            objects.for_each(|volume| graph.set_volume(volume.name(), secrets(volume)));
        }
    }

    fn changed(&self, resource: &Resource, old: Option<&Entry>, new: Option<&Entry>) {
        let Some(entry) = new.or(old) else { return };
        if *resource == PODS {
            self.pod_changed(old, new);
        } else if *resource == RESOURCE_SLICES {
            self.write().set_slice(entry.name(), new.map_or("", node_of_slice));
        } else {
            let secrets = new.and_then(secrets);
            if secrets.is_some() || old.is_some_and(names_secrets) {
                self.write().set_volume(entry.name(), secrets);
            }
        }
    }
}

impl NodeAuthorizer {
    fn pod_changed(&self, old: Option<&Entry>, new: Option<&Entry>) {
        let bound = |entry: Option<&Entry>| entry.is_some_and(|e| !node_of(e).is_empty());
        // Nearly all changes are of the status, which names only resource claims.
        let may_name_claims = |pod: &Entry| {
            self.graph.read().has_device_claims(node_of(pod))
                && pod.object.contains_text("esourceClaim")
        };
        let is_unchanged = old.map(place) == new.map(place) && !new.is_some_and(may_name_claims);
        if is_unchanged || !(bound(old) || bound(new)) {
            return;
        }
        let mut graph = self.write();
        if let Some(old) = old {
            graph.unbind(node_of(old), &old.path());
        }
        if let Some(new) = new {
            bind(&mut graph, new, read_links(new));
        }
    }
}

struct PodLinks {
    links: Links,
    /// The paths of its resource claims that exist so far. `None` if it will never have any.
    device_claims: Option<Vec<String>>,
}

fn bind(graph: &mut Graph, pod: &Entry, links: Option<PodLinks>) {
    let Some(PodLinks { links, device_claims }) = links else { return };
    graph.bind(node_of(pod), &pod.path(), links);
    if let Some(claims) = device_claims {
        graph.set_device_claims(node_of(pod), &pod.path(), claims);
    }
}

fn device_claims(pod: &Pod) -> Option<Vec<String>> {
    let mut claims = claims_of(&pod.spec.resource_claims, &pod.status).peekable();
    claims.peek()?;
    Some(
        claims
            .filter_map(ClaimName::get)
            .map(|name| key::path(&pod.metadata.namespace, name))
            .collect(),
    )
}

fn node_of_slice(slice: &Entry) -> &str {
    static POSITION: LazyLock<Option<usize>> = LazyLock::new(|| {
        KindRef::builtin(&RESOURCE_SLICES)?.selectable().position(|path| path == "spec.nodeName")
    });
    POSITION.and_then(|at| slice.fields.get(at)).unwrap_or_default()
}

/// `None` for a pod without a node.
fn read_links(pod: &Entry) -> Option<PodLinks> {
    let log = |why: &_| tracing::error!("node authorizer: ignoring pod {}: {why}", pod.path());
    let parsed = (!node_of(pod).is_empty()).then(|| pod.object.parse())?;
    let pod: Pod = parsed.inspect_err(log).ok()?;
    Some(PodLinks { links: links_of(&pod), device_claims: device_claims(&pod) })
}

/// Nearly all volumes need none: they are not read any further.
fn names_secrets(volume: &Entry) -> bool {
    // Matches both `secretRef` and `nodeStageSecretRef`.
    const MARK: &[u8] = b"ecretRef";
    volume.object.json.bytes().windows(MARK.len()).any(|part| part == MARK)
}

/// The Secrets that a node needs to mount a volume, and the volume's claim.
fn secrets(volume: &Entry) -> Option<VolumeSecrets> {
    let volume: PersistentVolume = names_secrets(volume).then(|| volume.object.parse().ok())??;
    let (csi, claim) = (volume.spec.csi.unwrap_or_default(), volume.spec.claim_ref?);
    let mut chap = volume.spec.iscsi.and_then(|iscsi| iscsi.secret_ref);
    if let Some(secret) = chap.as_mut().filter(|secret| secret.namespace.is_empty()) {
        secret.namespace.clone_from(&claim.namespace);
    }
    let named =
        [csi.node_stage_secret_ref, csi.node_publish_secret_ref, csi.node_expand_secret_ref, chap];
    let path = |secret: SecretReference| key::path(&secret.namespace, &secret.name).into();
    Some(VolumeSecrets {
        claim: (claim.namespace.into(), claim.name.into()),
        secrets: named.into_iter().flatten().map(path).collect(),
    })
}

/// Which pod it is, where, and with which spec: an ephemeral container may name more secrets.
fn place(pod: &Entry) -> (&str, &str, i64) {
    (pod.object.uid(), node_of(pod), pod.object.index.metadata.generation)
}

/// Where the cache has the field that a kubelet selects its pods by.
static NODE_NAME: LazyLock<Option<usize>> = LazyLock::new(|| {
    KindRef::builtin(&PODS)?.selectable().position(|path| path == "spec.nodeName")
});

fn node_of(pod: &Entry) -> &str {
    NODE_NAME.and_then(|at| pod.fields.get(at)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_proto::selector::FieldTerm;

    use super::*;

    fn authorizer() -> NodeAuthorizer {
        let node = NodeAuthorizer::default();
        let pod = json!({"spec": {"serviceAccountName": "bot", "volumes":
            [{"name": "v", "secret": {"secretName": "s"}}]}});
        node.write().bind("n1", "web/a", links_of(&serde_json::from_value(pod).expect("a pod")));
        node
    }

    /// `verb [group|]resource[/subresource] [namespace/]name`
    #[track_caller]
    fn check(text: &str, expect: &str) {
        let mut words = text.split(' ');
        let mut next = || words.next().unwrap_or("");
        let (verb, what, path) = (next(), next(), next());
        let (group, what) = what.split_once('|').unwrap_or(("", what));
        let (resource, subresource) = what.split_once('/').unwrap_or((what, ""));
        let (namespace, name) = path.split_once('/').unwrap_or(("", path));
        let term = |value: &str| FieldTerm {
            path: "spec.nodeName".into(),
            value: value.into(),
            negated: false,
        };
        let fields: Vec<FieldTerm> = words.next().map(term).into_iter().collect();
        let asked =
            Attributes { verb, group, resource, subresource, namespace, name, fields: &fields };
        let user = User::new("system:node:n1", &["system:nodes"]);
        let told = match authorizer().decide(&user, &Request::Resource(asked)) {
            Decision::Allow(_) => "yes".to_owned(),
            Decision::Deny(why) | Decision::NoOpinion(why) => format!("no: {why}"),
        };
        assert_eq!(told, expect, "{text}");
    }

    #[test]
    fn a_node_reads_what_its_pods_name() {
        let stranger = "no: no relationship found between node 'n1' and this object";
        check("get secrets web/s", "yes");
        check("watch secrets web/s", "yes");
        check("get secrets web/other", stranger);
        check("get secrets other/s", stranger);
        check("list secrets web/", "no: No Object name found");
        check("list secrets", "no: can only read namespaced object of this type");
        check("update secrets web/s", "no: can only read resources of this type");
        check("get configmaps web/s", stranger);
        check("create serviceaccounts/token web/bot", "yes");
        check("create serviceaccounts/token web/admin", stranger);
        check("list services", "yes");
    }

    #[test]
    fn a_node_has_to_do_with_itself_and_its_pods() {
        check("get nodes n1", "yes");
        check("get nodes n2", "no: node 'n1' cannot read 'n2', only its own Node object");
        check("list nodes", "no: node 'n1' cannot read all nodes, only its own Node object");
        check("delete nodes n1", "no: ");
        check("get pods web/a", "yes");
        check("get pods web/b", "no: no relationship found between node 'n1' and this object");
        check("list pods  n1", "yes");
        check("list pods  n2", "no: can only list/watch pods with spec.nodeName field selector");
        check("patch pods/status web/a", "yes");
        check("patch pods web/a", "no: ");
        check("patch coordination.k8s.io|leases kube-node-lease/n1", "yes");
        check("watch coordination.k8s.io|leases kube-node-lease/n1", "yes");
        let other = "no: can only access node lease with the same name as the requesting node";
        check("patch coordination.k8s.io|leases kube-node-lease/n2", other);
    }
}
