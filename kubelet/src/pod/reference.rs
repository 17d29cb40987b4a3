//! How Events, messages and the runtime refer to a pod, its containers and its node.

use skiff_proto::model::{Container, Pod};
use skiff_proto::{ObjectReference, resource};

use super::plan::{Role, role};
use crate::config::Config;
use crate::ports::PodRef;

/// For events about this node. As upstream, its name stands in for its UID.
pub fn about_node(config: &Config) -> ObjectReference {
    let name = &config.node_name;
    ObjectReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.clone(),
        uid: name.clone(),
        ..Default::default()
    }
}

/// For events about the pod.
pub fn about_pod(pod: &Pod) -> ObjectReference {
    ObjectReference {
        api_version: resource::PODS.api_version(),
        kind: "Pod".into(),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        field_path: String::new(),
    }
}

/// For events about one of its containers.
pub fn about_container(pod: &Pod, container: &Container) -> ObjectReference {
    let list = match role(pod, &container.name) {
        Role::Init | Role::Sidecar => "initContainers",
        Role::Main => "containers",
        Role::Ephemeral => "ephemeralContainers",
    };
    let field_path = format!("spec.{list}{{{}}}", container.name);
    ObjectReference { field_path, ..about_pod(pod) }
}

pub fn pod_ref(pod: &Pod) -> PodRef {
    PodRef {
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
    }
}

/// `name_namespace(uid)`, upstream's way to name a pod in messages.
pub fn full_name(pod: &PodRef) -> String {
    format!("{}_{}({})", pod.name, pod.namespace, pod.uid)
}

pub fn find_container<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    let spec = &pod.spec;
    let containers = spec.init_containers.iter().chain(&spec.containers);
    containers.chain(&spec.ephemeral_containers).find(|c| c.name == name)
}

pub fn pod_cgroup(config: &Config, pod: &Pod) -> String {
    let parent = super::resources::qos_cgroup(config, super::resources::qos(&pod.spec));
    format!("{parent}/pod{}", pod.metadata.uid)
}
