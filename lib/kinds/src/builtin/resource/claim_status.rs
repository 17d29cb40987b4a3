//! The status of a ResourceClaim: its allocation, its consumers, and what drivers report.

use std::collections::{BTreeSet, HashSet};

use serde_json::Value;

use super::claim_spec::{DEVICE_TOLERATION, reference, references};
use super::rules::{
    MAX_CONFIGS, OPAQUE_CONFIGURATION, as_text, binding_conditions, by, configuration, driver_name,
    items, label, max_bytes, opaque_object, pool_name, unique_items,
};
use crate::FieldError;
use crate::builtin::shared::conditions;
use crate::builtin::shared::meta::CONDITION;
use crate::builtin::shared::names::parse_cidr;
use crate::builtin::shared::pod_spec::scheduling::{NODE_SELECTOR, node_selector};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::put;
use crate::validation::{Errors, list, text};

const MAX_CONSUMERS: usize = 256;
const MAX_RESULTS: usize = 32;
const MAX_CONDITIONS: usize = 8;
const MAX_IPS: usize = 16;
const MAX_INTERFACE_NAME_BYTES: usize = 256;
const MAX_HARDWARE_ADDRESS_BYTES: usize = 128;

const CONFIG_SOURCES: &[&str] = &["FromClaim", "FromClass"];

tables! {
    /// Whether a claim is allocated and in use.
    pub(super) static RESOURCE_CLAIM_STATUS = "ResourceClaimStatus" {
        /// The allocated devices. It can be set and removed, but not changed.
        1: object("allocation", &ALLOCATION_RESULT),
        /// The objects, usually pods, that may use the claim.
        2: objects("reservedFor", &CONSUMER_REFERENCE).keyed(&["uid"]).merge("uid"),
        /// What drivers report about the allocated devices.
        4: objects("devices", &ALLOCATED_DEVICE_STATUS).keyed(&["driver", "device", "pool", "shareID"]),
    }

    /// An object in the claim's namespace that uses the claim.
    static CONSUMER_REFERENCE = "ResourceClaimConsumerReference" {
        /// API group of the object. Empty for the core group.
        1: string("apiGroup"),
        /// Resource of the object, such as pods.
        3: string("resource").required(),
        /// Name of the object.
        4: string("name").required(),
        /// UID of the object.
        5: text("uid", "UID").required(),
    }

    /// The outcome of allocating a claim.
    static ALLOCATION_RESULT = "AllocationResult" {
        /// The allocated devices and their settings.
        1: object("devices", &DEVICE_ALLOCATION_RESULT).or_empty(),
        /// Nodes that can use the devices. All nodes if unset.
        3: object("nodeSelector", &NODE_SELECTOR),
        /// When the devices were allocated.
        5: time("allocationTimestamp"),
    }

    /// Allocated devices and their settings.
    static DEVICE_ALLOCATION_RESULT = "DeviceAllocationResult" {
        /// One entry for each device.
        1: objects("results", &REQUEST_ALLOCATION_RESULT),
        /// The driver settings of the classes and of the claim.
        2: objects("config", &ALLOCATION_CONFIGURATION),
    }

    /// One device that was allocated for a request.
    static REQUEST_ALLOCATION_RESULT = "DeviceRequestAllocationResult" {
        /// Name of the request, or request/subrequest.
        1: string("request").required(),
        /// Driver of the device.
        2: string("driver").required(),
        /// Pool of the device.
        3: string("pool").required(),
        /// Name of the device in its pool.
        4: string("device").required(),
        /// True if the device was allocated for admin access.
        5: boolean("adminAccess").pointer(),
        /// The request's tolerations at the time of allocation.
        6: objects("tolerations", &DEVICE_TOLERATION),
        /// The device's bindingConditions at the time of allocation.
        7: strings("bindingConditions"),
        /// The device's bindingFailureConditions at the time of allocation.
        8: strings("bindingFailureConditions"),
        /// UUID of this share of a device that allows multiple allocations.
        9: text("shareID", "UID").pointer(),
        /// Capacity that this share takes from the device.
        10: quantities("consumedCapacity"),
    }

    /// Driver settings of an allocation.
    static ALLOCATION_CONFIGURATION = "DeviceAllocationConfiguration" {
        /// Whether the settings came from a class or from the claim.
        1: text("source", "AllocationConfigSource").one_of(&CONFIG_SOURCES).required(),
        /// Requests that the settings apply to. Empty means all.
        2: strings("requests"),
        /// Settings in the driver's own format.
        1: object("opaque", &OPAQUE_CONFIGURATION).inside(3),
    }

    /// A driver's report on one allocated device.
    static ALLOCATED_DEVICE_STATUS = "AllocatedDeviceStatus" {
        /// Driver of the device.
        1: string("driver").required(),
        /// Pool of the device.
        2: string("pool").required(),
        /// Name of the device in its pool.
        3: string("device").required(),
        /// UUID of the allocated share, if the device is shared.
        7: string("shareID").pointer(),
        /// The state of the device, such as Ready.
        4: objects("conditions", &CONDITION).keyed(&["type"]).always(),
        /// A JSON object of at most 10 KiB in the driver's own format.
        5: any("data"),
        /// Details of a network device.
        6: object("networkData", &NETWORK_DEVICE_DATA),
    }

    /// Details of an allocated network device.
    static NETWORK_DEVICE_DATA = "NetworkDeviceData" {
        /// Name of the network interface.
        1: string("interfaceName"),
        /// Addresses of the interface with their prefix lengths, such as 192.0.2.5/24.
        2: strings("ips"),
        /// Hardware address of the interface, such as its MAC address.
        3: string("hardwareAddress"),
    }
}

/// `driver/pool/device`, followed by `/shareID` for a share.
fn device_id(device: &Value) -> String {
    let parts = ["driver", "pool", "device", "shareID"].map(|key| device[key].as_str());
    parts.into_iter().flatten().collect::<Vec<_>>().join("/")
}

fn allocated_devices(status: &Value) -> HashSet<String> {
    list(&status["allocation"]["devices"], "results").iter().map(device_id).collect()
}

/// The drivers whose entries in `status.devices` are added, changed or removed.
pub fn drivers_with_changed_status<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let [new, old] = [new, old]
        .map(|claim| list(&claim["status"], "devices").iter().collect::<HashSet<&Value>>());
    new.symmetric_difference(&old).map(|device| text(device, "driver")).collect()
}

/// Applies defaults, which a write to `status` otherwise skips, and drops the drivers' reports on
/// deallocated devices.
pub fn prepare(new: &mut Value, old: &Value) {
    let Some(status) = new.get_mut("status") else { return };
    if let Some(fields) = status.as_object_mut() {
        crate::defaults::apply(&RESOURCE_CLAIM_STATUS, fields);
    }
    let deallocated = &allocated_devices(&old["status"]) - &allocated_devices(status);
    let Some(devices) = status.get_mut("devices").and_then(Value::as_array_mut) else { return };
    devices.retain(|device| !deallocated.contains(&device_id(device)));
    if devices.is_empty() {
        put(status, "devices", None);
    }
}

pub fn validate(claim: &Value, old: &Value) -> Vec<FieldError> {
    let mut all = Errors::default();
    let errors = &mut all;
    let (path, status, old) = (Path::ROOT.field("status"), &claim["status"], &old["status"]);
    let consumers =
        unique_items(errors, (&path, status), ("reservedFor", MAX_CONSUMERS), by("uid"), consumer);
    let (allocated, id) = (allocated_devices(status), |device: &Value| device_id(device).into());
    unique_items(errors, (&path, status), ("devices", usize::MAX), id, |errors, path, device| {
        device_status(errors, path, device, &allocated);
    });
    let is_deleted = !claim["metadata"]["deletionTimestamp"].is_null();
    if !consumers.is_empty() && status["allocation"].is_null() {
        let why = "may not be specified when `allocated` is not set";
        errors.forbidden(&path.field("reservedFor"), why);
    } else if is_deleted && consumers.iter().any(|new| !list(old, "reservedFor").contains(new)) {
        let why = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.forbidden(&path.field("reservedFor"), why);
    }
    let (path, requests) = (path.field("allocation"), list(&claim["spec"]["devices"], "requests"));
    match (status.get("allocation"), old.get("allocation")) {
        (new @ Some(_), old @ Some(_)) => errors.immutable(&path, new, old),
        (Some(new), None) => allocation(errors, &path, new, requests),
        (None, _) => {}
    }
    all.into_vec()
}

fn consumer(errors: &mut Errors, path: &Path<'_>, consumer: &Value) {
    for key in ["resource", "name", "uid"] {
        if text(consumer, key).is_empty() {
            errors.required(&path.field(key), "");
        }
    }
}

fn allocation(errors: &mut Errors, path: &Path<'_>, allocation: &Value, requests: &[Value]) {
    let devices_path = path.field("devices");
    let devices = (&devices_path, &allocation["devices"]);
    items(errors, devices, ("results", MAX_RESULTS), |errors, path, result| {
        reference(errors, &path.field("request"), text(result, "request"), requests);
        device_reference(errors, path, result);
        binding_conditions(errors, path, result);
    });
    // The settings of the classes and those of the claim.
    items(errors, devices, ("config", 2 * MAX_CONFIGS), |errors, path, config| {
        errors.required_one_of(&path.field("source"), text(config, "source"), CONFIG_SOURCES);
        references(errors, path, config, requests);
        configuration(errors, path, config);
    });
    if let Some(selector) = allocation.get("nodeSelector") {
        node_selector(errors, &path.field("nodeSelector"), selector);
    }
}

fn device_reference(errors: &mut Errors, path: &Path<'_>, device: &Value) {
    driver_name(errors, &path.field("driver"), text(device, "driver"));
    pool_name(errors, &path.field("pool"), text(device, "pool"));
    label(errors, path, device, "device");
    let is_uuid = |id: &str| {
        id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && id.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f' | b'-'))
    };
    if let Some(id) = device["shareID"].as_str().filter(|id| !is_uuid(id)) {
        let why = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters";
        errors.invalid(&path.field("shareID"), id, why);
    }
}

fn device_status(
    errors: &mut Errors,
    path: &Path<'_>,
    device: &Value,
    allocated: &HashSet<String>,
) {
    device_reference(errors, path, device);
    if !allocated.contains(&device_id(device)) {
        errors.invalid(path, device_id(device), "must be an allocated device in the claim");
    }
    let found = items(errors, (path, device), ("conditions", MAX_CONDITIONS), |_, _, _| {});
    conditions::validate(errors, &path.field("conditions"), found);
    if let Some(data) = device.get("data") {
        opaque_object(errors, &path.field("data"), data);
    }
    let (path, network) = (path.field("networkData"), &device["networkData"]);
    for (key, max) in [
        ("interfaceName", MAX_INTERFACE_NAME_BYTES),
        ("hardwareAddress", MAX_HARDWARE_ADDRESS_BYTES),
    ] {
        max_bytes(errors, &path.field(key), text(network, key), max);
    }
    unique_items(errors, (&path, network), ("ips", MAX_IPS), Value::clone, interface_address);
}

fn interface_address(errors: &mut Errors, path: &Path<'_>, address: &Value) {
    let address = as_text(address);
    let why = match parse_cidr(address).map(|parsed| parsed.to_string()) {
        Some(canonical) if canonical == address => return,
        Some(canonical) => format!("must be in canonical form ({canonical:?})"),
        None => "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".into(),
    };
    errors.invalid(path, address, &why);
}
