//! Turns the extended resources that a pod's containers request into a claim.

use std::collections::BTreeSet;

use skiff_proto::device_claims::is_extended_resource;
use skiff_proto::model::device::{DeviceClaim, DeviceOption, DeviceRequest};
use skiff_proto::model::{PodSpec, RequestMapping};

/// What one container requests of one extended resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    pub resource: String,
    container: String,
    /// False for an init container that ends before the next one starts.
    keeps_running: bool,
    count: i64,
    request_name: String,
}

/// In the order in which the containers start.
pub fn needs(spec: &PodSpec) -> Vec<Need> {
    let mut needs = Vec::new();
    for (position, container) in spec.init_containers.iter().chain(&spec.containers).enumerate() {
        let keeps_running =
            position >= spec.init_containers.len() || container.restart_policy == "Always";
        for (index, (resource, quantity)) in container.resources.requests.iter().enumerate() {
            if is_extended_resource(resource) && quantity.value() > 0 {
                needs.push(Need {
                    resource: resource.clone(),
                    container: container.name.clone(),
                    keeps_running,
                    count: quantity.value(),
                    request_name: format!("container-{position}-request-{index}"),
                });
            }
        }
    }
    needs
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ExtendedClaim {
    pub spec: DeviceClaim,
    pub mappings: Vec<RequestMapping>,
}

/// The claim for the resources for which `class_of` returns a class. `None` if there is none.
///
/// An init container uses the devices of the containers that start after it. The init containers
/// for which those are too few share one more request.
pub fn claim<'a>(
    needs: &[Need],
    class_of: impl Fn(&str) -> Option<&'a str>,
) -> Option<ExtendedClaim> {
    let mut claim = ExtendedClaim::default();
    for resource in needs.iter().map(|need| &need.resource).collect::<BTreeSet<_>>() {
        let Some(class) = class_of(resource) else { continue };
        let own: Vec<&Need> = needs.iter().filter(|need| need.resource == *resource).collect();
        for need in own.iter().filter(|need| need.keeps_running) {
            claim.add_request(need, class, need.count);
            claim.map(need, need);
        }
        let mut shortages = Vec::new();
        for (position, need) in own.iter().enumerate().filter(|(_, need)| !need.keeps_running) {
            let mut missing = need.count;
            for later in own[position..].iter().filter(|later| later.keeps_running) {
                if missing > 0 {
                    claim.map(need, later);
                    missing -= later.count;
                }
            }
            if missing > 0 {
                shortages.push((*need, missing));
            }
        }
        if let Some((largest, missing)) = shortages.iter().min_by_key(|(_, missing)| -missing) {
            claim.add_request(largest, class, *missing);
            shortages.iter().for_each(|(need, _)| claim.map(need, largest));
        }
    }
    claim.spec.requests.sort_by(|a, b| a.name.cmp(&b.name));
    (!claim.mappings.is_empty()).then_some(claim)
}

impl ExtendedClaim {
    fn add_request(&mut self, need: &Need, class: &str, count: i64) {
        let option = DeviceOption {
            device_class_name: class.to_owned(),
            allocation_mode: "ExactCount".into(),
            count,
            ..DeviceOption::default()
        };
        let name = need.request_name.clone();
        self.spec.requests.push(DeviceRequest {
            name,
            exactly: Some(option),
            first_available: Vec::new(),
        });
    }

    /// Gives a container the devices of `provider`'s request.
    fn map(&mut self, need: &Need, provider: &Need) {
        self.mappings.push(RequestMapping {
            container_name: need.container.clone(),
            resource_name: need.resource.clone(),
            request_name: provider.request_name.clone(),
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_proto::Model;

    use super::*;

    #[test]
    fn init_containers_reuse_the_devices_of_later_containers() {
        let container = |name: &str, count: u8| {
            let requests = json!({"a.test/gpu": count.to_string(), "b.test/plugin": "1"});
            json!({"name": name, "resources": {"requests": requests}})
        };
        let mut sidecar = container("sidecar", 1);
        sidecar["restartPolicy"] = "Always".into();
        let init = [container("small", 1), sidecar, container("large", 5)];
        let spec = json!({"initContainers": init, "containers": [container("main", 2)]});
        let needs = needs(&PodSpec::from_value(&spec).expect("a spec"));
        let claim =
            claim(&needs, |resource| (resource == "a.test/gpu").then_some("gpu")).expect("a claim");
        let counts =
            claim.spec.requests.iter().flat_map(DeviceRequest::options).map(|option| option.count);
        assert_eq!(counts.collect::<Vec<_>>(), [1, 3, 2]);
        let mappings =
            claim.mappings.iter().map(|one| format!("{} {}", one.container_name, one.request_name));
        assert_eq!(
            mappings.collect::<Vec<_>>(),
            [
                "sidecar container-1-request-0",
                "main container-3-request-0",
                "small container-1-request-0",
                "large container-3-request-0",
                "large container-2-request-0",
            ]
        );
    }
}
