//! Turns an edited YAML text into an update or a new object. Pure.

use serde_json::Value;
use skiff_client::{ResourceInfo, Target};
use skiff_inspect::fields::Reference;
use skiff_inspect::goyaml;
use skiff_kinds::tree;
use skiff_proto::Status;
use skiff_proto::status::reason;

/// The object without the fields that change while it is being edited.
pub fn editable(object: &Value) -> String {
    let mut object = object.clone();
    for (parent, key) in
        [("", "status"), ("/metadata", "resourceVersion"), ("/metadata", "generation")]
    {
        object.pointer_mut(parent).and_then(Value::as_object_mut).map(|map| map.remove(key));
    }
    goyaml::text(&object)
}

fn parse(yaml: &str) -> Result<Value, Status> {
    let invalid = |error: String| Status::bad_request(format!("invalid YAML: {error}"));
    let (object, duplicates) = tree::from_yaml_of_request(yaml).map_err(invalid)?;
    if duplicates.is_empty() { Ok(object) } else { Err(invalid(duplicates.join(", "))) }
}

/// A new object, and where to create it.
pub fn creation(
    kinds: &[ResourceInfo],
    default_namespace: &str,
    yaml: &str,
) -> Result<(Target, Value), Status> {
    let object = parse(yaml)?;
    let Reference { api_version, kind, namespace, .. } = Reference::to(&object);
    if api_version.is_empty() || kind.is_empty() {
        return Err(Status::bad_request("an object needs an apiVersion and a kind"));
    }
    let is_kind =
        |info: &&ResourceInfo| info.kind == kind && info.resource.api_version() == api_version;
    let info = kinds.iter().find(is_kind).ok_or_else(|| {
        Status::bad_request(format!("the server has no kind {kind:?} in version {api_version:?}"))
    })?;
    let namespace = match &*namespace {
        _ if !info.namespaced => "",
        "" => default_namespace,
        own => own,
    };
    Ok((Target::all(&info.resource, namespace), object))
}

/// `original` is the text that the editor started with. A change of the status since then is not a
/// conflict, and any other change is.
pub fn update(current: &Value, original: &str, edited: &str) -> Result<Value, Status> {
    let mut object = parse(edited)?;
    if Reference::to(&object) != Reference::to(current) {
        return Err(Status::bad_request(
            "apiVersion, kind, metadata.name and metadata.namespace cannot be changed",
        ));
    }
    if editable(current) != original {
        let message = "the object was changed while you were editing it. Copy your changes, and open the editor again";
        return Err(Status::new(reason::CONFLICT, message));
    }
    if object.get("status").is_some() {
        return Err(Status::bad_request("status cannot be edited here"));
    }
    object["metadata"]["resourceVersion"] = current["metadata"]["resourceVersion"].clone();
    if let Some(status) = current.get("status") {
        object["status"] = status.clone();
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn widget(version: &str, size: u32, phase: &str) -> Value {
        json!({"apiVersion": "a.test/v1", "kind": "Widget", "metadata": {"name": "w", "resourceVersion": version},
            "spec": {"size": size}, "status": {"phase": phase}})
    }

    #[test]
    fn a_newer_status_is_kept_and_a_newer_spec_is_a_conflict() {
        let original = editable(&widget("1", 1, "New"));
        let edited = original.replace("size: 1", "size: 5");
        assert_eq!(update(&widget("2", 1, "Done"), &original, &edited), Ok(widget("2", 5, "Done")));
        assert!(
            update(&widget("2", 2, "New"), &original, &edited)
                .is_err_and(|status| status.is_conflict())
        );
    }

    #[test]
    fn text_that_is_not_this_object_is_rejected() {
        let current = widget("1", 1, "New");
        let original = editable(&current);
        let renamed = original.replace("name: w", "name: other");
        let with_status = format!("{original}status: {{}}\n");
        for edited in ["", "[1]", "a: [", "metadata: 1", &renamed, &with_status] {
            assert!(
                update(&current, &original, edited).is_err_and(|status| status.code == 400),
                "{edited}"
            );
        }
    }
}
