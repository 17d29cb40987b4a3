//! What a container gets from the prepared claims, and what its status shows of them.

use std::collections::BTreeMap;

use skiff_proto::ObjectKey;
use skiff_proto::device_claims::ClaimName;
use skiff_proto::model::{Container, Pod, PodStatus, ResourceHealth, ResourceStatus};

use super::health::Report;
use super::{ClaimError, PreparedDevice, Record, Records};

/// A container's use of one claim.
struct Use<'a> {
    /// The entry of the pod's `resourceClaims`. An extended resource has none.
    entry: Option<&'a str>,
    claim: &'a str,
    /// Empty for all requests.
    request: &'a str,
}

impl Use<'_> {
    fn record<'a>(&self, records: &'a Records, pod: &Pod) -> Option<&'a Record> {
        let record = records.get(&ObjectKey::new(&pod.metadata.namespace, self.claim))?;
        record.pods.contains(&pod.metadata.uid).then_some(record)
    }
}

fn uses<'a>(pod: &'a Pod, container: &'a Container) -> impl Iterator<Item = Use<'a>> {
    let named = container.resources.claims.iter().filter_map(|used| {
        let entry = pod.spec.resource_claims.iter().find(|entry| entry.name == used.name)?;
        let claim = ClaimName::of(entry, &pod.status).get()?;
        Some(Use { entry: Some(&entry.name), claim, request: &used.request })
    });
    let extended = pod.status.extended_resource_claim_status.iter().flat_map(|status| {
        let own = status.request_mappings.iter().filter(|to| to.container_name == container.name);
        own.map(|to| Use {
            entry: None,
            claim: &status.resource_claim_name,
            request: &to.request_name,
        })
    });
    named.chain(extended)
}

pub fn cdi_devices(
    records: &Records,
    pod: &Pod,
    container: &Container,
) -> Result<Vec<String>, ClaimError> {
    let mut names = Vec::new();
    for used in uses(pod, container) {
        let record = used.record(records, pod).filter(|record| record.is_prepared());
        let record = record.ok_or_else(|| ClaimError::NotPrepared(used.claim.to_owned()))?;
        names.extend(
            record.devices(used.request).flat_map(|(_, device)| device.cdi_devices.clone()),
        );
    }
    Ok(names)
}

pub fn records_of(records: &Records, pod: &Pod, container: &Container) -> Vec<Record> {
    let by_name: BTreeMap<&str, &Record> = uses(pod, container)
        .filter_map(|used| Some((used.claim, used.record(records, pod)?)))
        .collect();
    by_name.into_values().cloned().collect()
}

pub fn add_health(
    records: &Records,
    health: &dyn Fn(&str, &PreparedDevice) -> Report,
    pod: &Pod,
    previous: &PodStatus,
    status: &mut PodStatus,
) {
    for status in &mut status.container_statuses {
        let Some(container) = pod.spec.containers.iter().find(|c| c.name == status.name) else {
            continue;
        };
        // After a claim is unprepared, its last report stays. It may explain a failure.
        if let Some(old) = previous.container_statuses.iter().find(|old| old.name == status.name) {
            status.allocated_resources_status.clone_from(&old.allocated_resources_status);
        }
        for used in uses(pod, container) {
            let (Some(entry), Some(record)) = (used.entry, used.record(records, pod)) else {
                continue;
            };
            let mut by_id = BTreeMap::new();
            for (driver, device) in record.devices(used.request) {
                let id = device.cdi_devices.first().cloned();
                let id = id.unwrap_or_else(|| format!("{driver}/{}/{}", device.pool, device.name));
                by_id.entry(id).or_insert_with(|| health(driver, device));
            }
            let resources = by_id.into_iter().map(|(resource_id, report)| ResourceHealth {
                resource_id,
                health: report.health.to_owned(),
                message: report.message,
            });
            let name = match used.request {
                "" => format!("claim:{entry}"),
                request => format!("claim:{entry}/{request}"),
            };
            let new = ResourceStatus { name, resources: resources.collect() };
            if !new.resources.is_empty() {
                let all = &mut status.allocated_resources_status;
                all.retain(|old| old.name != new.name);
                all.push(new);
                all.sort_by(|a, b| a.name.cmp(&b.name));
            }
        }
    }
}
