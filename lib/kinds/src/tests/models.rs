//! The typed models against the field tables: what upstream writes also at its zero, the models
//! write as well, or a reader sees nothing where there is a 0.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skiff_proto::model;

use crate::builtin::shared::pod_spec::POD_SPEC;
use crate::field_table::{Field, FieldTable, Presence, Scalar, Shape};
use crate::kinds;

use super::kind;

/// A value of every field, none of them a zero.
pub(super) fn filled(table: &FieldTable) -> Value {
    let fields = table.fields.iter().map(|field| (field.name.to_owned(), filled_field(field)));
    Value::Object(fields.collect())
}

fn filled_field(field: &Field) -> Value {
    match field.shape {
        // Any JSON to its table, a map of numbers to its model.
        Shape::One(Scalar::Any) if field.name == "bucketWeights" => json!({"1": 1}),
        Shape::One(scalar) => filled_scalar(scalar),
        Shape::Object(table) => filled(table),
        Shape::Scalars(scalar) => json!([filled_scalar(scalar)]),
        Shape::Objects(table) => json!([filled(table)]),
        Shape::ObjectMap(table) => json!({"k": filled(table)}),
        Shape::Map(scalar) => json!({"k": filled_scalar(scalar)}),
    }
}

fn filled_scalar(scalar: Scalar) -> Value {
    match scalar {
        Scalar::String => json!("x"),
        Scalar::Int32 | Scalar::Int64 | Scalar::IntOrString | Scalar::Any => json!(1),
        Scalar::Bool => json!(true),
        Scalar::Bytes => json!("eA=="),
        Scalar::Quantity => json!("1"),
        Scalar::Time | Scalar::MicroTime => json!("2024-05-01T12:00:00Z"),
    }
}

/// The zero of a required field. `None`: a time has none but null.
fn zero(field: &Field) -> Option<Value> {
    Some(match field.shape {
        Shape::One(Scalar::String | Scalar::Bytes) => json!(""),
        Shape::One(Scalar::Int32 | Scalar::Int64 | Scalar::IntOrString) => json!(0),
        Shape::One(Scalar::Bool) => json!(false),
        Shape::One(_) => return None,
        Shape::Object(_) | Shape::Map(_) | Shape::ObjectMap(_) => json!({}),
        Shape::Scalars(_) | Shape::Objects(_) => json!([]),
    })
}

/// The pointers of all required fields, with their zeros.
fn required(table: &FieldTable, above: &str, found: &mut Vec<(String, Value)>) {
    for field in table.fields {
        let here = format!("{above}/{}", field.name);
        if field.presence == Presence::Required
            && let Some(zero) = zero(field)
        {
            found.push((here.clone(), zero));
        }
        match field.shape {
            Shape::Object(below) => required(below, &here, found),
            Shape::Objects(below) => required(below, &format!("{here}/0"), found),
            _ => {}
        }
    }
}

/// What the model keeps of a document.
fn through<T: Serialize + DeserializeOwned>(document: &Value) -> Value {
    let model: T = serde_json::from_value(document.clone()).expect("the model reads its table");
    serde_json::to_value(model).expect("a model is JSON")
}

fn check<T: Serialize + DeserializeOwned>(table: &FieldTable, faults: &mut Vec<String>) -> usize {
    let whole = filled(table);
    let known = through::<T>(&whole);
    let mut fields = Vec::new();
    required(table, "", &mut fields);
    fields.retain(|(path, _)| known.pointer(path).is_some());
    for (path, zero) in &fields {
        let mut document = whole.clone();
        *document.pointer_mut(path).expect("it was filled") = zero.clone();
        if through::<T>(&document).pointer(path).is_none() && !excused(table.name, path) {
            faults.push(format!("{}{path} is not written at {zero}", table.name));
        }
    }
    fields.len()
}

/// Where one model serves two types of upstream's that differ.
fn excused(table: &str, path: &str) -> bool {
    let conditions = matches!(table, "Service" | "PodDisruptionBudget")
        && path.starts_with("/status/conditions");
    let ports = table == "Endpoints" && path.ends_with("/ports/0/port");
    let containers =
        table == "HorizontalPodAutoscaler" && path.ends_with("/containerResource/container");
    // Users and drivers write these parts. skiff's own claims and configurations have no zeros.
    let devices = matches!(table, "DeviceClass" | "ResourceClaim" | "ResourceSlice")
        && (path.starts_with("/spec")
            || path.starts_with("/status/devices/0/conditions")
            || path.ends_with("/config/0/source"));
    conditions || ports || containers || devices
}

type Check = fn(&FieldTable, &mut Vec<String>) -> usize;

/// Kinds, with the check of their model.
const MODELS: &[(&str, Check)] = &[
    ("Pod", check::<model::Pod>),
    ("Deployment", check::<model::Deployment>),
    ("ReplicaSet", check::<model::ReplicaSet>),
    ("Job", check::<model::Job>),
    ("CronJob", check::<model::CronJob>),
    ("PodDisruptionBudget", check::<model::PodDisruptionBudget>),
    ("StatefulSet", check::<model::StatefulSet>),
    ("DaemonSet", check::<model::DaemonSet>),
    ("ControllerRevision", check::<model::ControllerRevision>),
    ("Service", check::<model::Service>),
    ("Endpoints", check::<model::Endpoints>),
    ("EndpointSlice", check::<model::EndpointSlice>),
    ("Ingress", check::<model::Ingress>),
    ("IngressClass", check::<model::IngressClass>),
    ("NetworkPolicy", check::<model::NetworkPolicy>),
    ("Node", check::<model::Node>),
    ("Namespace", check::<model::Namespace>),
    ("PersistentVolume", check::<model::PersistentVolume>),
    ("PersistentVolumeClaim", check::<model::PersistentVolumeClaim>),
    ("StorageClass", check::<model::StorageClass>),
    ("CSIDriver", check::<model::CsiDriver>),
    ("Event", check::<model::Event>),
    ("Lease", check::<model::Lease>),
    ("ResourceQuota", check::<model::ResourceQuota>),
    ("DeviceClass", check::<model::device::DeviceClass>),
    ("ResourceClaim", check::<model::device::ResourceClaim>),
    ("ResourceSlice", check::<model::device::ResourceSlice>),
    ("LimitRange", check::<model::LimitRange>),
    ("PriorityClass", check::<model::PriorityClass>),
    ("RuntimeClass", check::<model::RuntimeClass>),
    ("APIService", check::<model::ApiService>),
    ("HorizontalPodAutoscaler", check::<model::HorizontalPodAutoscaler>),
    ("ConfigMap", check::<model::ConfigMap>),
    ("Secret", check::<model::Secret>),
    ("ServiceAccount", check::<model::ServiceAccount>),
    ("CSINode", check::<model::CsiNode>),
    ("CSIStorageCapacity", check::<model::CsiStorageCapacity>),
    ("VolumeAttachment", check::<model::VolumeAttachment>),
    ("VolumeAttributesClass", check::<model::VolumeAttributesClass>),
    ("Role", check::<model::Role>),
    ("ClusterRole", check::<model::Role>),
    ("RoleBinding", check::<model::RoleBinding>),
    ("ClusterRoleBinding", check::<model::RoleBinding>),
    ("VerticalPodAutoscaler", check::<model::VerticalPodAutoscaler>),
    ("VerticalPodAutoscalerCheckpoint", check::<model::VerticalPodAutoscalerCheckpoint>),
];

#[test]
fn what_is_required_is_written_at_its_zero() {
    let mut faults = Vec::new();
    for (name, check) in MODELS {
        check(kind(name).fields, &mut faults);
    }
    let checked = check::<model::PodSpec>(&POD_SPEC, &mut faults);
    assert_eq!(faults, Vec::<String>::new());
    assert!(checked > 30, "the walk goes down into a pod, but found {checked} fields");
}

/// Reads the sources of the models, which begin with their name: `CsiNode {` or `CsiNode [`.
#[test]
fn every_model_of_a_kind_is_checked() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/src/model");
    let files = std::fs::read_dir(folder).expect("the folder of the models");
    let read = |file: std::io::Result<std::fs::DirEntry>| std::fs::read_to_string(file?.path());
    let sources: String = files.map(|file| read(file).expect("a source file")).collect();
    let sources = sources.to_lowercase();
    let has_model = |name: &str| {
        ["{", "["].iter().any(|open| sources.contains(&format!("\n    {name} {open}")))
    };
    let modelled: Vec<_> = kinds().iter().filter(|kind| has_model(kind.singular)).collect();
    assert!(modelled.len() > 30, "the models are no longer found in {folder}");
    for kind in modelled {
        assert!(MODELS.iter().any(|(name, _)| *name == kind.kind), "add {} to MODELS", kind.kind);
    }
}

/// The server completes what a client leaves out, as upstream's types do when they are printed.
#[test]
fn the_server_writes_required_zeros_that_a_client_left_out() {
    let pod = super::prepared(
        kind("Pod"),
        &json!({"metadata": {"name": "a"}, "spec": {"containers": []}, "status": {
            "initContainerStatuses": [{"name": "i", "state": {"terminated": {"reason": "Completed"}}}],
        }}),
    );
    let status = &pod["status"]["initContainerStatuses"][0];
    assert_eq!(status["state"]["terminated"], json!({"reason": "Completed", "exitCode": 0}));
    assert_eq!(status["restartCount"], 0);
    assert_eq!(status["ready"], false);
    assert_eq!(status["imageID"], "");
}
