//! The kubelet's PodResources API, by which exporters and CNI plugins find a pod's devices.

use std::future::ready;
use std::sync::Arc;

use tonic::Status;

use super::api;
use crate::device::Devices;
use crate::device_claims::{DeviceClaims, Record};
use crate::host::rpc_server::{Call, Reply, unary};
use crate::pod::plan::is_sidecar;
use crate::worker::Workers;

pub struct PodResources {
    pub workers: Arc<Workers>,
    pub devices: Arc<Devices>,
    pub device_claims: Arc<DeviceClaims>,
}

impl PodResources {
    pub async fn route(self: Arc<Self>, call: Call) -> Reply {
        match call.uri().clone().path().trim_start_matches("/v1.PodResourcesLister/") {
            "List" => unary(call, |()| ready(self.pod_resources(None))).await,
            "Get" => unary(call, |pod| ready(self.pod_resources(Some(pod)))).await,
            "GetAllocatableResources" => {
                let devices = || self.devices.healthy().into_iter().map(device).collect();
                unary(call, |()| {
                    ready(Ok(api::AllocatableResourcesResponse { devices: devices() }))
                })
                .await
            }
            method => Status::unimplemented(format!("unknown method {method}")).into_http(),
        }
    }

    fn pod_resources(
        &self,
        only: Option<api::PodName>,
    ) -> Result<api::ListPodResourcesResponse, Status> {
        let mut pod_resources = Vec::new();
        for (_, worker) in self.workers.by_priority() {
            let pod = worker.desired.borrow().pod.clone();
            let (name, namespace) = (pod.metadata.name.clone(), pod.metadata.namespace.clone());
            if worker.in_api.borrow().status.has_ended()
                || only.as_ref().is_some_and(|only| {
                    only.name != name
                        || only.namespace != namespace
                        || worker.desired.borrow().removed
                })
            {
                continue;
            }
            let sidecars = pod.spec.init_containers.iter().filter(|init| is_sidecar(init));
            let containers = sidecars.chain(&pod.spec.containers).map(|container| {
                let devices = self.devices.allocated(&pod.metadata.uid, &container.name);
                api::ContainerDevices {
                    name: container.name.clone(),
                    devices: devices.into_iter().map(device).collect(),
                    claims: self
                        .device_claims
                        .of_container(&pod, container)
                        .iter()
                        .map(claim)
                        .collect(),
                }
            });
            pod_resources.push(api::PodResources {
                name,
                namespace,
                containers: containers.collect(),
            });
        }
        match only.filter(|_| pod_resources.is_empty()) {
            Some(api::PodName { name, namespace }) => {
                Err(Status::not_found(format!("pod {name} in namespace {namespace} not found")))
            }
            None => Ok(api::ListPodResourcesResponse { pod_resources }),
        }
    }
}

fn device((resource_name, ids): (String, impl IntoIterator<Item = String>)) -> api::Devices {
    api::Devices { resource_name, device_ids: Vec::from_iter(ids) }
}

fn claim(record: &Record) -> api::Claim {
    let devices = record.devices("").map(|(driver, device)| api::ClaimDevice {
        cdi_devices: device
            .cdi_devices
            .iter()
            .map(|name| api::CdiDevice { name: name.clone() })
            .collect(),
        driver_name: driver.to_owned(),
        pool_name: device.pool.clone(),
        device_name: device.name.clone(),
        share_id: Some(device.share_id.clone()).filter(|id| !id.is_empty()),
    });
    api::Claim {
        claim_name: record.name.clone(),
        claim_namespace: record.namespace.clone(),
        devices: devices.collect(),
    }
}
