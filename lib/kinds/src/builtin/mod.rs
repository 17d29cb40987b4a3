//! The kinds that are compiled in: a folder a group, a file a kind. The file has the kind's names,
//! its fields with their help and protobuf numbers, its defaults, its rules, its columns, and which
//! default roles get it. A large kind is a folder. `coordination/lease.rs` is a small one to copy.
//!
//! A new kind is declared here as a module, and gets one line in `KINDS`. All else learns of it from
//! that list or from discovery. `skiff/tests/new_kind.rs` shows so with a kind of its own, and the
//! test `no_kind_lacks_a_part` names what a file still lacks.
//!
//! `proto/src/resource.rs` has constants for the resources that other crates ask for by name; a
//! kind that none asks for names its resource itself.

pub mod shared;

pub mod admissionregistration;
pub mod apiextensions {
    pub mod custom_resource_definition;
}
pub mod apiregistration {
    pub mod api_service;
}
pub mod apps {
    pub mod controller_revision;
    pub mod daemon_set;
    pub mod deployment;
    pub mod replica_set;
    pub mod stateful_set;
}
pub mod autoscaling {
    pub mod horizontal_pod_autoscaler;
    pub mod horizontal_pod_autoscaler_v1;
    pub mod vertical_pod_autoscaler;
    pub mod vertical_pod_autoscaler_checkpoint;
}
pub mod batch {
    pub mod cron_job;
    pub mod job;
}
pub mod certificates {
    pub mod certificate_signing_request;
}
pub mod coordination {
    pub mod lease;
}
pub mod core {
    pub mod config_map;
    pub mod endpoints;
    pub mod event;
    pub mod limit_range;
    pub mod namespace;
    pub mod node;
    pub mod persistent_volume;
    pub mod persistent_volume_claim;
    pub mod pod;
    pub mod pod_template;
    pub mod replication_controller;
    pub mod resource_quota;
    pub mod secret;
    pub mod service;
    pub mod service_account;
}
pub mod discovery {
    pub mod endpoint_slice;
}
pub mod events {
    pub mod event;
}
pub mod flowcontrol;
pub mod networking {
    pub mod ingress;
    pub mod ingress_class;
    pub mod ip_address;
    pub mod network_policy;
    pub mod service_cidr;
}
pub mod node {
    pub mod runtime_class;
}
pub mod policy {
    pub mod pod_disruption_budget;
}
pub mod rbac {
    pub mod cluster_role;
    pub mod cluster_role_binding;
    pub mod role;
    pub mod role_binding;
}
pub mod resource;
pub mod scheduling {
    pub mod priority_class;
}
pub mod storage {
    pub mod csi_driver;
    pub mod csi_node;
    pub mod csi_storage_capacity;
    pub mod storage_class;
    pub mod volume_attachment;
    pub mod volume_attributes_class;
}

use std::borrow::Cow;

use serde_json::Value;

use super::{Kind, lookup};

/// In discovery order.
pub(super) static KINDS: &[&Kind] = &[
    &core::namespace::KIND,
    &core::node::KIND,
    &core::pod::KIND,
    &core::service::KIND,
    &core::endpoints::KIND,
    &discovery::endpoint_slice::KIND,
    &core::config_map::KIND,
    &core::secret::KIND,
    &core::service_account::KIND,
    &core::persistent_volume::KIND,
    &core::persistent_volume_claim::KIND,
    &storage::storage_class::KIND,
    &storage::volume_attachment::KIND,
    &storage::volume_attributes_class::KIND,
    &storage::csi_driver::KIND,
    &storage::csi_node::KIND,
    &storage::csi_storage_capacity::KIND,
    &core::event::KIND,
    &events::event::KIND,
    &coordination::lease::KIND,
    &apps::deployment::KIND,
    &apps::replica_set::KIND,
    &batch::job::KIND,
    &batch::cron_job::KIND,
    &policy::pod_disruption_budget::KIND,
    &apps::stateful_set::KIND,
    &apps::daemon_set::KIND,
    &apps::controller_revision::KIND,
    &core::replication_controller::KIND,
    &core::pod_template::KIND,
    &networking::ingress::KIND,
    &networking::ingress_class::KIND,
    &networking::network_policy::KIND,
    &networking::ip_address::KIND,
    &networking::service_cidr::KIND,
    &rbac::role::KIND,
    &rbac::role_binding::KIND,
    &rbac::cluster_role::KIND,
    &rbac::cluster_role_binding::KIND,
    &certificates::certificate_signing_request::KIND,
    &core::resource_quota::KIND,
    &core::limit_range::KIND,
    &autoscaling::horizontal_pod_autoscaler::KIND,
    &autoscaling::horizontal_pod_autoscaler_v1::KIND,
    &autoscaling::vertical_pod_autoscaler::KIND,
    &autoscaling::vertical_pod_autoscaler_checkpoint::KIND,
    &scheduling::priority_class::KIND,
    &node::runtime_class::KIND,
    &flowcontrol::flow_schema::KIND,
    &flowcontrol::priority_level_configuration::KIND,
    &resource::device_class::KIND,
    &resource::resource_claim::KIND,
    &resource::resource_claim_template::KIND,
    &resource::resource_slice::KIND,
    &apiextensions::custom_resource_definition::KIND,
    &apiregistration::api_service::KIND,
    &admissionregistration::webhook::MUTATING,
    &admissionregistration::webhook::VALIDATING,
    &admissionregistration::policy::MUTATING,
    &admissionregistration::policy::MUTATING_BINDING,
    &admissionregistration::policy::VALIDATING,
    &admissionregistration::policy::VALIDATING_BINDING,
];

/// The text of a field that objects may be selected by. Upstream compares the zero value's
/// text where the field is absent.
pub(super) fn field_text<'a>(object: &'a Value, path: &str) -> Cow<'a, str> {
    // The name that a Job's counter goes by in selectors alone.
    let path = if path == "status.successful" { "status.succeeded" } else { path };
    match lookup(object, path) {
        Some(Value::String(text)) => Cow::Borrowed(text),
        Some(Value::Bool(on)) => Cow::Borrowed(if *on { "true" } else { "false" }),
        Some(Value::Number(number)) => Cow::Owned(number.to_string()),
        // An Event's source is selected by its component, or by who reported it.
        Some(Value::Object(source)) if path == "source" => {
            let component = source.get("component").and_then(Value::as_str);
            let reporter = || object.get("reportingComponent").and_then(Value::as_str);
            Cow::Borrowed(component.or_else(reporter).unwrap_or(""))
        }
        _ => Cow::Borrowed(match path {
            "spec.unschedulable" | "spec.hostNetwork" => "false",
            "status.replicas" | "status.succeeded" => "0",
            _ => "",
        }),
    }
}
