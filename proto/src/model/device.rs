//! The kinds of dynamic resource allocation.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{NodeSelector, Taint, Toleration};
use crate::meta::{Condition, ObjectMeta};
use crate::quantity::Quantity;
use crate::timestamp::Timestamp;

model! {
    DeviceClass { metadata: ObjectMeta, spec: DeviceClassSpec }
    DeviceClassSpec {
        selectors: Vec<DeviceSelector>,
        config: Vec<DeviceConfiguration>,
        extended_resource_name: String,
    }
    DeviceSelector [cel: CelSelector] {}
    CelSelector [expression: String] {}
    /// Parameters for a driver. Only an allocation has a `source`, and a class has no `requests`.
    DeviceConfiguration { source: String, requests: Vec<String>, opaque: Value }

    ResourceClaim { metadata: ObjectMeta, spec: ResourceClaimSpec, status: ResourceClaimStatus }
    ResourceClaimSpec { devices: DeviceClaim }
    DeviceClaim {
        requests: Vec<DeviceRequest>,
        constraints: Vec<DeviceConstraint>,
        config: Vec<DeviceConfiguration>,
    }
    /// Has either `exactly` or `first_available`.
    DeviceRequest [name: String] { exactly: Option<DeviceOption>, first_available: Vec<DeviceOption> }
    /// One way to satisfy a request. Only an entry of `first_available` has a name.
    DeviceOption {
        name: String,
        device_class_name: String,
        selectors: Vec<DeviceSelector>,
        /// `ExactCount` or `All`.
        allocation_mode: String,
        count: i64,
        admin_access: bool,
        tolerations: Vec<Toleration>,
        capacity: CapacityRequirements,
    }
    CapacityRequirements { requests: BTreeMap<String, Quantity> }
    /// Without `requests`, it applies to all.
    DeviceConstraint { requests: Vec<String>, match_attribute: String, distinct_attribute: String }

    ResourceClaimStatus {
        allocation: Option<Allocation>,
        reserved_for: Vec<ClaimConsumer>,
        devices: Vec<AllocatedDeviceStatus>,
    }
    Allocation {
        devices: AllocatedDevices,
        /// The nodes that can use the devices. `None` stands for all.
        node_selector: Option<NodeSelector>,
        allocation_timestamp: Option<Timestamp>,
    }
    AllocatedDevices { results: Vec<AllocatedDevice>, config: Vec<DeviceConfiguration> }
    AllocatedDevice [request: String, driver: String, pool: String, device: String] {
        admin_access: bool,
        tolerations: Vec<Toleration>,
        binding_conditions: Vec<String>,
        binding_failure_conditions: Vec<String>,
        /// Set if the device allows several allocations.
        #[serde(rename = "shareID")] share_id: String,
        consumed_capacity: BTreeMap<String, Quantity>,
    }
    ClaimConsumer [resource: String, name: String, uid: String] { api_group: String }
    AllocatedDeviceStatus [driver: String, pool: String, device: String] {
        #[serde(rename = "shareID")] share_id: String,
        conditions: Vec<Condition>,
    }

    ResourceSlice { metadata: ObjectMeta, spec: ResourceSliceSpec }
    /// Without a node's name, a selector or `all_nodes`, each device says where it is available.
    ResourceSliceSpec [driver: String, pool: ResourcePool] {
        node_name: String,
        node_selector: Option<NodeSelector>,
        all_nodes: bool,
        devices: Vec<Device>,
        shared_counters: Vec<CounterSet>,
    }
    ResourcePool [name: String, generation: i64, resource_slice_count: i64] {}
    CounterSet [name: String] { counters: BTreeMap<String, Counter> }
    Counter [value: Quantity] {}
    Device [name: String] {
        attributes: BTreeMap<String, DeviceAttribute>,
        capacity: BTreeMap<String, DeviceCapacity>,
        consumes_counters: Vec<CounterConsumption>,
        node_name: String,
        node_selector: Option<NodeSelector>,
        all_nodes: bool,
        taints: Vec<Taint>,
        binds_to_node: bool,
        binding_conditions: Vec<String>,
        binding_failure_conditions: Vec<String>,
        allow_multiple_allocations: bool,
    }
    /// Exactly one field is set.
    DeviceAttribute { int: Option<i64>, bool: Option<bool>, string: Option<String>, version: Option<String> }
    DeviceCapacity [value: Quantity] { request_policy: Option<CapacityPolicy> }
    CapacityPolicy { default: Option<Quantity>, valid_values: Vec<Quantity>, valid_range: Option<CapacityRange> }
    CapacityRange [min: Quantity] { max: Option<Quantity>, step: Option<Quantity> }
    CounterConsumption [counter_set: String] { counters: BTreeMap<String, Counter> }
}

impl DeviceRequest {
    /// The ways to satisfy the request, the most wanted first.
    pub fn options(&self) -> impl Iterator<Item = &DeviceOption> {
        self.exactly.iter().chain(&self.first_available)
    }

    /// How allocations, constraints and configurations refer to one of its options.
    pub fn name_of(&self, option: &DeviceOption) -> String {
        if option.name.is_empty() {
            self.name.clone()
        } else {
            format!("{}/{}", self.name, option.name)
        }
    }
}

impl ResourceClaim {
    pub fn is_reserved_for(&self, pod_uid: &str) -> bool {
        self.status.reserved_for.iter().any(|consumer| consumer.uid == pod_uid)
    }

    /// True if the claim was created for this pod.
    pub fn belongs_to(&self, pod_uid: &str) -> bool {
        self.metadata.controller().is_some_and(|owner| owner.uid == pod_uid)
    }

    /// Empty while the claim has no allocation.
    pub fn devices(&self) -> &[AllocatedDevice] {
        self.status.allocation.as_ref().map_or(&[], |allocation| &allocation.devices.results)
    }
}

impl ClaimConsumer {
    pub fn pod(name: &str, uid: &str) -> Self {
        Self {
            resource: "pods".into(),
            name: name.into(),
            uid: uid.into(),
            api_group: String::new(),
        }
    }

    pub fn is_pod(&self) -> bool {
        self.api_group.is_empty() && self.resource == "pods"
    }
}
