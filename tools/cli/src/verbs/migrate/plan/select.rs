//! Which resources are read, which objects are left out, and the order of the others.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;
use skiff_inspect::fields::{controller, has_ended, is_terminating, items, text, uid};
use skiff_proto::Resource;
use skiff_proto::resource::{CLUSTER_ROLES, NAMESPACES, SERVICES};

use super::{CRDS, Cluster, Id, Inputs, Kind, annotation, convert, diverged};

/// Resources that describe the source's own machines and their activity.
const NEVER_READ: &str = "nodes events events.events.k8s.io leases.coordination.k8s.io \
    leasecandidates.coordination.k8s.io certificatesigningrequests.certificates.k8s.io \
    ipaddresses.networking.k8s.io csinodes.storage.k8s.io csistoragecapacities.storage.k8s.io \
    volumeattachments.storage.k8s.io resourceslices.resource.k8s.io";
const SYSTEM_OBJECTS: &str = "services/default/kubernetes endpoints/default/kubernetes \
    endpointslices.discovery.k8s.io/default/kubernetes servicecidrs.networking.k8s.io/kubernetes \
    configmaps/kube-public/cluster-info apiservices.apiregistration.k8s.io/v1beta1.metrics.k8s.io \
    priorityclasses.scheduling.k8s.io/system-cluster-critical \
    priorityclasses.scheduling.k8s.io/system-node-critical";
/// Names in `kube-system`, of any kind.
const SYSTEM_NAMES: &str = "extension-apiserver-authentication cluster-dns k3s-serving svclb \
    kube-apiserver-legacy-service-account-token-tracking k3s-etcd-snapshots kubeadm-config \
    kubelet-config coredns kube-dns kube-proxy";
/// The names of k3s's packaged manifests. `runtimes` is copied, because pods name its classes.
const K3S_ADDONS: &str = "ccm coredns local-storage rolebindings traefik auth-delegator \
    aggregated-metrics-reader auth-reader metrics-apiservice metrics-server-deployment \
    metrics-server-service resource-reader";

fn is_in(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

/// The resources of an `APIResourceList` whose objects can be listed and created.
pub fn stored_kinds(group: &str, version: &str, list: &Value) -> Vec<Kind> {
    let all = items(&list["resources"]);
    let allows = |entry: &Value, verb: &str| items(&entry["verbs"]).iter().any(|v| v == verb);
    let kinds = all.iter().filter(|e| allows(e, "list") && allows(e, "create")).map(|entry| {
        let name = text(entry, &["name"]);
        let [group, version, plural] = [group, version, name].map(|text| text.to_owned().into());
        let has_status = all.iter().any(|other| other["name"] == format!("{name}/status"));
        Kind { resource: Resource { group, version, plural }, has_status }
    });
    kinds.collect()
}

/// One version of each resource except CRDs, which are read first. A CRD's storage version needs
/// no conversion webhook, which does not run in the target yet.
pub fn resources(source: &Cluster, target: &Cluster) -> Vec<Resource> {
    let mut resources: Vec<_> = source.kinds.iter().map(|kind| kind.resource.clone()).collect();
    resources.retain(|r| *r != CRDS && !is_in(NEVER_READ, &r.group_resource()));
    resources.sort_by_cached_key(|resource| {
        let crd = source.objects.get(&Id::new(&CRDS, "", &resource.group_resource()));
        let mut versions = crd.into_iter().flat_map(|crd| items(&crd["spec"]["versions"]));
        let is_stored = versions.any(|v| v["storage"] == true && v["name"] == *resource.version);
        (resource.group_resource(), !target.serves(resource), !is_stored)
    });
    resources.dedup_by_key(|resource| resource.group_resource());
    resources
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Reason {
    Excluded,
    System,
    Generated,
    Replaced,
    HelmChart,
    Terminating,
    OneOffPod,
    Dependent,
    Diverged,
    EditedDefault,
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Self::Excluded => "--exclude",
            Self::System => "part of the source's control plane",
            Self::Generated => "a controller creates new ones",
            Self::Replaced => "built into skiff",
            Self::HelmChart => "skiff has no Helm controller: manage the release with helm",
            Self::Terminating => "being deleted",
            Self::OneOffPod => "the pod would run a second time",
            Self::Dependent => "its owner or claim is not copied",
            Self::Diverged => "its workload or Helm release has changed since it was copied",
            Self::EditedDefault => "a default role or binding: repeat your changes in the target",
        }
    }

    pub fn is_routine(self) -> bool {
        matches!(self, Self::Excluded | Self::System | Self::Generated)
    }
}

/// True if a value of `--exclude` covers the object.
pub(super) fn matches(pattern: &str, id: &Id) -> bool {
    let (name, full) = (id.resource.group_resource(), id.to_string());
    let short = full.replacen(&name, &id.resource.plural, 1);
    let names = [&*id.resource.group, &id.resource.plural, &name, &full, &short];
    !pattern.is_empty() && names.contains(&pattern)
        || !id.namespace.is_empty() && pattern.strip_prefix("namespaces/") == Some(&id.namespace)
}

pub(super) fn left_out(inputs: Inputs<'_>) -> BTreeMap<&Id, Reason> {
    let objects = &inputs.source.objects;
    let reasons = objects.iter().filter_map(|(id, o)| Some((id, reason(id, o, inputs)?)));
    let diverged = diverged::objects(inputs).into_iter().map(|id| (id, Reason::Diverged));
    let mut left_out: BTreeMap<_, _> = diverged.collect();
    left_out.extend(reasons);
    loop {
        let kept: Vec<_> = objects.iter().filter(|(id, _)| !left_out.contains_key(id)).collect();
        let uids: HashSet<_> = kept.iter().map(|(_, object)| uid(object)).collect();
        let is_kept = |reference: &Value| uids.contains(text(reference, &["uid"]));
        let before = left_out.len();
        for (id, object) in kept {
            let owners = items(&object["metadata"]["ownerReferences"]);
            let is_bound = object["kind"] == "PersistentVolume" && convert::is_bound(object);
            if !owners.is_empty() && !owners.iter().any(is_kept)
                || is_bound && !is_kept(&object["spec"]["claimRef"])
            {
                left_out.insert(id, Reason::Dependent);
            }
        }
        if left_out.len() == before {
            return left_out;
        }
    }
}

fn reason(id: &Id, object: &Value, inputs: Inputs<'_>) -> Option<Reason> {
    let Inputs { source, target, options } = inputs;
    let label = |key| text(object, &["metadata", "labels", key]);
    let namespace = source.objects.get(&Id::new(&NAMESPACES, "", &id.namespace));
    let has_manual_endpoints = || {
        let service = source.objects.get(&Id::new(&SERVICES, &id.namespace, &id.name));
        service.is_none_or(|service| service["spec"]["selector"].is_null())
    };
    let has_controller_role = || {
        let role = format!("system:controller:{}", id.name);
        source.objects.contains_key(&Id::new(&CLUSTER_ROLES, "", &role))
    };
    let is_built_in_kind = || {
        !target.objects.contains_key(id)
            && target.kinds.iter().any(|kind| kind.resource.group_resource() == id.name)
    };
    Some(match &*id.resource.group_resource() {
        _ if options.exclude.iter().any(|pattern| matches(pattern, id)) => Reason::Excluded,
        _ if namespace.is_some_and(is_terminating) => Reason::Terminating,
        "pods" if controller(object).is_some() => Reason::Generated,
        // Even a deleted claim may be in use, and a StatefulSet would replace it with an empty one.
        "persistentvolumeclaims" => return None,
        "persistentvolumes" if convert::is_bound(object) => return None,
        _ if is_terminating(object) => Reason::Terminating,
        _ if convert::new_controller(id, object, options).is_some() => return None,
        _ if is_bundled(id, object) => Reason::Replaced,
        _ if is_system(id, object) && is_edited_default(object) => Reason::EditedDefault,
        _ if is_system(id, object) => Reason::System,
        _ if id.resource.group == "helm.cattle.io" => Reason::HelmChart,
        _ if id.resource == CRDS && is_built_in_kind() => Reason::Replaced,
        "pods" if has_ended(object) || object["spec"]["restartPolicy"] != "Always" => {
            Reason::OneOffPod
        }
        "jobs.batch" if controller(object).is_some_and(|owner| owner["kind"] == "CronJob") => {
            Reason::Generated
        }
        "serviceaccounts" if id.namespace == "kube-system" && has_controller_role() => {
            Reason::System
        }
        "configmaps" if id.name == "kube-root-ca.crt" => Reason::Generated,
        "endpoints" if !has_manual_endpoints() => Reason::Generated,
        "endpointslices.discovery.k8s.io"
            if label("endpointslice.kubernetes.io/managed-by").ends_with("-controller.k8s.io") =>
        {
            Reason::Generated
        }
        _ => return None,
    })
}

/// True for the add-ons that k3s installs. Traefik's CRDs are another release, and are copied so
/// that charts with such objects can still be upgraded.
pub(super) fn is_bundled(id: &Id, object: &Value) -> bool {
    let label = |key| text(object, &["metadata", "labels", key]);
    let has = |key, value| annotation(object, key) == value;
    has("objectset.rio.cattle.io/owner-gvk", "k3s.cattle.io/v1, Kind=Addon")
        && is_in(K3S_ADDONS, annotation(object, "objectset.rio.cattle.io/owner-name"))
        || has("meta.helm.sh/release-name", "traefik")
            && has("meta.helm.sh/release-namespace", "kube-system")
        || id.namespace == "kube-system" && label("owner") == "helm" && label("name") == "traefik"
        || !label("svccontroller.k3s.cattle.io/svcname").is_empty()
}

fn is_edited_default(object: &Value) -> bool {
    let metadata = &object["metadata"];
    let is_added = |subject: &Value| {
        !text(subject, &["name"]).starts_with("system:") && subject["namespace"] != "kube-system"
    };
    let is_user = |entry: &Value| text(entry, &["manager"]).starts_with("kubectl");
    metadata["labels"]["kubernetes.io/bootstrapping"] == "rbac-defaults"
        && (items(&object["subjects"]).iter().any(is_added)
            || items(&metadata["managedFields"]).iter().any(is_user))
}

fn is_system(id: &Id, object: &Value) -> bool {
    let label = |key| text(object, &["metadata", "labels", key]);
    is_in(SYSTEM_OBJECTS, &id.to_string())
        || id.namespace == "kube-system"
            && (is_in(SYSTEM_NAMES, &id.name)
                || id.name.ends_with(".node-password.k3s")
                || object["type"] == "bootstrap.kubernetes.io/token")
        || label("kubernetes.io/bootstrapping") == "rbac-defaults"
            && annotation(object, "rbac.authorization.kubernetes.io/autoupdate") != "false"
        || !label("kube-aggregator.kubernetes.io/automanaged").is_empty()
        || annotation(object, "apf.kubernetes.io/autoupdate-spec") == "true"
        || annotation(object, "objectset.rio.cattle.io/owner-gvk").starts_with("helm.cattle.io/")
        || id.resource.group == "k3s.cattle.io"
        || id.resource == CRDS
            && is_in("k3s.cattle.io helm.cattle.io", text(object, &["spec", "group"]))
}

/// Each object exists before the controller that would otherwise create or delete it can act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Namespaces,
    /// A token Secret without its ServiceAccount is deleted.
    Accounts,
    /// Services take their addresses before a Gateway is given one.
    Data,
    Other,
    /// An operator's workloads exist before the operator starts.
    OwnedRevisions,
    OwnedWorkloads,
    /// A workload adopts its revisions instead of creating new ones.
    Revisions,
    Workloads,
    /// These could reject or change objects that the source has already admitted.
    Admission,
}

impl Stage {
    pub fn title(self) -> &'static str {
        match self {
            Self::Namespaces => "namespaces and CRDs",
            Self::Accounts => "service accounts and volumes",
            Self::Data => "Services, Secrets and claims",
            Self::Other => "configuration and custom resources",
            Self::OwnedRevisions => "revisions of operators' workloads",
            Self::OwnedWorkloads => "operators' workloads",
            Self::Revisions => "revisions",
            Self::Workloads => "workloads",
            Self::Admission => "quotas, admission rules and APIServices",
        }
    }
}

pub(super) fn stage(id: &Id, object: &Value, by_uid: &HashMap<&str, &Value>) -> Stage {
    let is_owned = |object: &Value| !items(&object["metadata"]["ownerReferences"]).is_empty();
    match (&*id.resource.group, &*id.resource.plural) {
        ("", "namespaces") | ("apiextensions.k8s.io", _) => Stage::Namespaces,
        ("", "serviceaccounts" | "persistentvolumes") | ("storage.k8s.io", _) => Stage::Accounts,
        ("", "services" | "secrets" | "persistentvolumeclaims") => Stage::Data,
        ("apps", "replicasets" | "controllerrevisions") => {
            match controller(object).and_then(|owner| by_uid.get(text(owner, &["uid"]))) {
                Some(owner) if is_owned(owner) => Stage::OwnedRevisions,
                _ => Stage::Revisions,
            }
        }
        ("apps" | "batch", _) | ("", "pods" | "replicationcontrollers") => match is_owned(object) {
            true => Stage::OwnedWorkloads,
            false => Stage::Workloads,
        },
        ("", "resourcequotas") | ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => {
            Stage::Admission
        }
        _ => Stage::Other,
    }
}
