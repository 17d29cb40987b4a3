//! The spec of a ResourceClaim, which templates also hold.

use serde_json::Value;

use super::rules::{
    MAX_CONFIGS, OPAQUE_CONFIGURATION, TAINT_EFFECTS, as_text, attribute_name, by, configuration,
    items, label, unique_items,
};
use super::selector::{self, DEVICE_SELECTOR};
use crate::FieldError;
use crate::builtin::shared::names::{dns_label, label_value, qualified_name, subdomain};
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

const MAX_REQUESTS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
const MAX_CONSTRAINTS: usize = 32;

const ALLOCATION_MODES: &[&str] = &["All", "ExactCount"];
const OPERATORS: &[&str] = &["Equal", "Exists"];

tables! {
    /// What a claim requests.
    pub(super) static RESOURCE_CLAIM_SPEC = "ResourceClaimSpec" {
        /// The requested devices.
        1: object("devices", &DEVICE_CLAIM).or_empty(),
    }

    /// Requests for devices, with their constraints and settings.
    static DEVICE_CLAIM = "DeviceClaim" {
        /// The requests, all of which must be satisfied.
        1: objects("requests", &DEVICE_REQUEST).always(),
        /// Conditions on the set of allocated devices.
        2: objects("constraints", &DEVICE_CONSTRAINT),
        /// Driver settings for the allocated devices.
        3: objects("config", &DEVICE_CLAIM_CONFIGURATION),
    }

    /// One request. It sets either exactly or firstAvailable.
    static DEVICE_REQUEST = "DeviceRequest" {
        /// Name that containers, constraints and settings refer to.
        1: string("name").required(),
        /// The devices to allocate.
        2: object("exactly", &EXACT_DEVICE_REQUEST),
        /// Alternatives, in order of preference.
        3: objects("firstAvailable", &DEVICE_SUBREQUEST),
    }

    /// A request for devices of one class.
    static EXACT_DEVICE_REQUEST = "ExactDeviceRequest" {
        /// DeviceClass of the devices.
        1: string("deviceClassName").required(),
        /// Conditions that each device must meet, in addition to those of the class.
        2: objects("selectors", &DEVICE_SELECTOR),
        /// ExactCount for a number of devices, or All for every matching device.
        3: text("allocationMode", "DeviceAllocationMode").one_of(&ALLOCATION_MODES).or("ExactCount"),
        /// Number of devices for ExactCount. Defaults to 1.
        4: int64("count"),
        /// Requests access to devices that are in use. The namespace must have the label
        /// resource.kubernetes.io/admin-access=true.
        5: boolean("adminAccess").pointer(),
        /// Device taints that the request tolerates.
        6: objects("tolerations", &DEVICE_TOLERATION),
        /// Capacity that each device must provide.
        7: object("capacity", &CAPACITY_REQUIREMENTS),
    }

    /// One alternative of a request.
    static DEVICE_SUBREQUEST = "DeviceSubRequest" {
        /// Name of the alternative. References to it have the form request/name.
        1: string("name").required(),
        /// DeviceClass of the devices.
        2: string("deviceClassName").required(),
        /// Conditions that each device must meet, in addition to those of the class.
        3: objects("selectors", &DEVICE_SELECTOR),
        /// ExactCount for a number of devices, or All for every matching device.
        4: text("allocationMode", "DeviceAllocationMode").one_of(&ALLOCATION_MODES).or("ExactCount"),
        /// Number of devices for ExactCount. Defaults to 1.
        5: int64("count"),
        /// Device taints that the alternative tolerates.
        6: objects("tolerations", &DEVICE_TOLERATION),
        /// Capacity that each device must provide.
        7: object("capacity", &CAPACITY_REQUIREMENTS),
    }

    /// Capacity that a request needs from each device.
    static CAPACITY_REQUIREMENTS = "CapacityRequirements" {
        /// Amounts by the name of the capacity.
        1: quantities("requests"),
    }

    /// Allows the use of devices that have a matching taint.
    pub(super) static DEVICE_TOLERATION = "DeviceToleration" {
        /// Key of the taint. Empty matches all keys.
        1: string("key"),
        /// Equal compares the value, and Exists matches any value.
        2: text("operator", "DeviceTolerationOperator").one_of(&OPERATORS).or("Equal"),
        /// Value of the taint.
        3: string("value"),
        /// Effect of the taint. Empty matches all effects.
        4: text("effect", "DeviceTaintEffect").one_of(&TAINT_EFFECTS),
        /// How long a NoExecute taint is tolerated. Unlimited if unset.
        5: int64("tolerationSeconds").pointer(),
    }

    /// A condition on one attribute across several devices.
    static DEVICE_CONSTRAINT = "DeviceConstraint" {
        /// Requests that the constraint covers. Empty means all.
        1: strings("requests"),
        /// Attribute, with its domain, that must be equal on all the devices.
        2: text("matchAttribute", "FullyQualifiedName").pointer(),
        /// Attribute, with its domain, that must differ on all the devices.
        3: text("distinctAttribute", "FullyQualifiedName").pointer(),
    }

    /// Driver settings of a claim.
    static DEVICE_CLAIM_CONFIGURATION = "DeviceClaimConfiguration" {
        /// Requests that the settings apply to. Empty means all.
        1: strings("requests"),
        /// Settings in the driver's own format.
        1: object("opaque", &OPAQUE_CONFIGURATION).inside(2),
    }
}

fn list_mut<'a>(parent: Option<&'a mut Value>, pointer: &str) -> &'a mut [Value] {
    let list = parent.and_then(|parent| parent.pointer_mut(pointer)?.as_array_mut());
    list.map(Vec::as_mut_slice).unwrap_or_default()
}

/// A request for an exact count is for one device by default.
pub fn default_counts(spec: Option<&mut Value>) {
    let default_count = |request: &mut Value| {
        if request["allocationMode"] == "ExactCount" && request["count"].is_null() {
            request["count"] = 1.into();
        }
    };
    for request in list_mut(spec, "/devices/requests") {
        request.get_mut("exactly").into_iter().for_each(default_count);
        list_mut(Some(request), "/firstAvailable").iter_mut().for_each(default_count);
    }
}

pub fn validate_immutable(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    errors.immutable(&Path::ROOT.field("spec"), new.get("spec"), old.get("spec"));
    errors.into_vec()
}

pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let path = path.field("devices");
    let devices = (&path, &spec["devices"]);
    let requests = unique_items(errors, devices, ("requests", MAX_REQUESTS), by("name"), request);
    // Looking up references in a list that is too long would take quadratic time.
    if requests.len() < list(&spec["devices"], "requests").len() {
        return;
    }
    items(errors, devices, ("constraints", MAX_CONSTRAINTS), |errors, path, constraint| {
        references(errors, path, constraint, requests);
        constrained_attribute(errors, path, constraint);
    });
    items(errors, devices, ("config", MAX_CONFIGS), |errors, path, config| {
        references(errors, path, config, requests);
        configuration(errors, path, config);
    });
}

fn request(errors: &mut Errors, path: &Path<'_>, request: &Value) {
    const ONE_OF: &str = "exactly one of `exactly` or `firstAvailable` is required";
    label(errors, path, request, "name");
    match (request.get("exactly"), request.get("firstAvailable")) {
        (None, None) => errors.required(path, ONE_OF),
        (Some(_), Some(_)) => {
            errors.invalid(path, Value::Null, &format!("{ONE_OF}, but multiple fields are set"));
        }
        (Some(exactly), None) => class_request(errors, &path.field("exactly"), exactly),
        (None, Some(_)) => {
            let limit = ("firstAvailable", MAX_SUBREQUESTS);
            unique_items(errors, (path, request), limit, by("name"), |errors, path, subrequest| {
                label(errors, path, subrequest, "name");
                class_request(errors, path, subrequest);
            });
        }
    }
}

/// The fields that an exact request and a subrequest share.
fn class_request(errors: &mut Errors, path: &Path<'_>, request: &Value) {
    match text(request, "deviceClassName") {
        "" => errors.required(&path.field("deviceClassName"), ""),
        class => errors.faults(&path.field("deviceClassName"), class, subdomain(class)),
    }
    selector::validate(errors, path, request);
    let count = number(request, "count").unwrap_or(0);
    match text(request, "allocationMode") {
        "All" if count != 0 => {
            let why = "must not be specified when allocationMode is 'All'";
            errors.invalid(&path.field("count"), count, why);
        }
        "ExactCount" if count <= 0 => {
            errors.invalid(&path.field("count"), count, "must be greater than zero");
        }
        mode => errors.one_of(&path.field("allocationMode"), mode, ALLOCATION_MODES),
    }
    items(errors, (path, request), ("tolerations", usize::MAX), toleration);
}

fn toleration(errors: &mut Errors, path: &Path<'_>, toleration: &Value) {
    if let Some(key) = toleration["key"].as_str() {
        errors.faults(&path.field("key"), key, qualified_name(key));
    }
    let value = text(toleration, "value");
    match text(toleration, "operator") {
        "Exists" if !value.is_empty() => {
            errors.invalid(&path.field("value"), value, "must be empty for operator `Exists`");
        }
        "Equal" => errors.faults(&path.field("value"), value, label_value(value)),
        operator => errors.one_of(&path.field("operator"), operator, OPERATORS),
    }
    errors.one_of_if_said(path, toleration, "effect", TAINT_EFFECTS);
}

fn constrained_attribute(errors: &mut Errors, path: &Path<'_>, constraint: &Value) {
    let keys = ["matchAttribute", "distinctAttribute"];
    let Some(key) = keys.into_iter().find(|key| constraint.get(key).is_some()) else {
        // Kubernetes has this message for none of the two, despite its end.
        let why = r#"exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set"#;
        return errors.required(path, why);
    };
    let (path, name) = (path.field(key), text(constraint, key));
    attribute_name(errors, &path, name);
    if !name.contains('/') {
        let why = "a fully qualified name must be a domain and a name separated by a slash";
        errors.invalid(&path, name, why);
    }
}

/// The list `requests` of `parent` must name requests of the claim, each once.
pub fn references(errors: &mut Errors, path: &Path<'_>, parent: &Value, requests: &[Value]) {
    let limit = ("requests", MAX_REQUESTS);
    unique_items(errors, (path, parent), limit, Value::clone, |errors, path, name| {
        reference(errors, path, as_text(name), requests);
    });
}

/// `name` must be `request` or `request/subrequest`.
pub fn reference(errors: &mut Errors, path: &Path<'_>, name: &str, requests: &[Value]) {
    let segments: Vec<&str> = name.splitn(3, '/').collect();
    if segments.len() <= 2 {
        segments.iter().for_each(|segment| errors.faults(path, segment, dns_label(segment)));
    }
    let exists = requests.iter().any(|request| match segments[..] {
        [first] => request["name"] == first,
        [first, second] => {
            let mut subrequests = list(request, "firstAvailable").iter().take(MAX_SUBREQUESTS);
            request["name"] == first && subrequests.any(|subrequest| subrequest["name"] == second)
        }
        _ => false,
    });
    if !exists {
        let why = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        errors.invalid(path, name, why);
    }
}
