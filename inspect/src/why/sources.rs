//! The lists that the explanation of an object needs.

use serde_json::Value;
use skiff_client::ResourceInfo;
use skiff_proto::Resource;
use skiff_proto::resource::{
    DEPLOYMENTS, ENDPOINT_SLICES, EVENTS, JOBS, NODES, PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES, PODS, REPLICA_SETS, SERVICES, STATEFUL_SETS, STORAGE_CLASSES,
};

use super::deletion;
use crate::fields::{is_terminating, name, namespace, text};
use crate::objects::Source;

pub fn sources(object: &Value, served: &[ResourceInfo]) -> Vec<Source> {
    let kind = if super::has_checks(object) { text(object, &["kind"]) } else { "" };
    let here = namespace(object);
    let namespaced: &[Resource] = match kind {
        "Pod" => &[PERSISTENT_VOLUME_CLAIMS],
        "Deployment" => &[REPLICA_SETS, PODS, PERSISTENT_VOLUME_CLAIMS],
        "CronJob" => &[JOBS, PODS, PERSISTENT_VOLUME_CLAIMS],
        "Service" => &[ENDPOINT_SLICES, DEPLOYMENTS, STATEFUL_SETS, PODS, PERSISTENT_VOLUME_CLAIMS],
        "Ingress" => {
            &[SERVICES, ENDPOINT_SLICES, DEPLOYMENTS, STATEFUL_SETS, PODS, PERSISTENT_VOLUME_CLAIMS]
        }
        "Node" | "" => &[],
        _ => &[PODS, PERSISTENT_VOLUME_CLAIMS],
    };
    let mut sources: Vec<Source> =
        namespaced.iter().map(|resource| Source::new(resource, here)).collect();
    if sources.is_empty() {
        sources.push(Source::new(&EVENTS, here).with("involvedObject.name", name(object)));
    } else {
        sources.push(Source::new(&EVENTS, here));
        sources
            .extend([NODES, STORAGE_CLASSES, PERSISTENT_VOLUMES].map(|all| Source::new(&all, "")));
    }
    if is_terminating(object) {
        for source in deletion::sources(object, served) {
            if sources.iter().all(|known| known.target.resource != source.target.resource) {
                sources.push(source);
            }
        }
    }
    sources
}
