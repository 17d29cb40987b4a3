//! The `scale` subresource of a custom object, read and written through the paths that its
//! definition names.

use serde_json::{Map, Value, json};
use skiff_proto::Status;

use super::errors::Errors;
use crate::FieldError;
use crate::validation::text;

/// `subresources.scale` of a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scale {
    pub spec_replicas: Box<str>,
    pub status_replicas: Box<str>,
    /// Empty: the objects have no selector.
    pub label_selector: Box<str>,
}

impl Scale {
    pub(super) fn of_version(version: &Value) -> Option<Self> {
        let scale = version.get("subresources")?.get("scale")?;
        Some(Self {
            spec_replicas: text(scale, "specReplicasPath").into(),
            status_replicas: text(scale, "statusReplicasPath").into(),
            label_selector: text(scale, "labelSelectorPath").into(),
        })
    }

    /// The `Scale` of an object.
    pub fn read(&self, object: &Value) -> Result<Value, Status> {
        let scale = self.read_to_patch(object)?;
        if scale.pointer("/spec/replicas").is_none() {
            let path = &self.spec_replicas;
            let why = format!("the spec replicas field {path:?} does not exist");
            return Err(Status::internal(why));
        }
        Ok(scale)
    }

    /// The same, but of an object without replicas it has an empty `spec`.
    pub fn read_to_patch(&self, object: &Value) -> Result<Value, Status> {
        let internal = |why: String| Status::internal(why);
        let spec = match integer(object, &self.spec_replicas).map_err(internal)? {
            Some(replicas) => json!({"replicas": replicas}),
            None => json!({}),
        };
        let current = integer(object, &self.status_replicas).map_err(internal)?.unwrap_or(0);
        let mut status = json!({"replicas": current});
        if !self.label_selector.is_empty()
            && let Some(selector) = string(object, &self.label_selector).map_err(internal)?
            && !selector.is_empty()
        {
            status["selector"] = selector.into();
        }
        let mut metadata = json!({});
        for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
            if let Some(value) = object.get("metadata").and_then(|metadata| metadata.get(key)) {
                metadata[key] = value.clone();
            }
        }
        Ok(json!({
            "apiVersion": "autoscaling/v1",
            "kind": "Scale",
            "metadata": metadata,
            "spec": spec,
            "status": status,
        }))
    }

    /// Sets the replicas of `object` to those of `scale`, which must name them.
    pub fn write(&self, object: &mut Value, scale: &Value) -> Result<(), Status> {
        let replicas = scale.get("spec").and_then(|spec| spec.get("replicas"));
        let Some(replicas) = replicas.and_then(Value::as_i64) else {
            let path = &self.spec_replicas;
            let why = format!("the spec replicas field {path:?} cannot be empty");
            return Err(Status::bad_request(why));
        };
        set(object, &self.spec_replicas, replicas.into()).map_err(Status::internal)
    }

    pub(super) fn validate_spec(&self, errors: &mut Errors, object: &Value) {
        count(errors, object, &self.spec_replicas);
    }

    pub(super) fn validate_status(&self, errors: &mut Errors, object: &Value) {
        count(errors, object, &self.status_replicas);
        if !self.label_selector.is_empty()
            && let Err(why) = string(object, &self.label_selector)
        {
            errors.invalid_text(&self.label_selector, "", &why);
        }
    }

    /// Both, for an object that is written whole.
    pub fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        self.validate_spec(&mut errors, object);
        self.validate_status(&mut errors, object);
        errors.into_vec()
    }
}

fn count(errors: &mut Errors, object: &Value, path: &str) {
    const MAX: i64 = i32::MAX as i64;
    let number = match integer(object, path) {
        Ok(number) => number.unwrap_or(0),
        Err(why) => return errors.invalid(path, &0.into(), &why),
    };
    if number < 0 {
        errors.invalid(path, &number.into(), "should be a non-negative integer");
    } else if number > MAX {
        errors.invalid(path, &number.into(), &format!("should be less than or equal to {MAX}"));
    }
}

fn steps(path: &str) -> impl Iterator<Item = &str> {
    path.strip_prefix('.').unwrap_or(path).split('.')
}

/// What stands at a path of fields, `None` if nothing does.
fn find<'a>(object: &'a Value, path: &str) -> Result<Option<&'a Value>, String> {
    let mut value = object;
    for step in steps(path) {
        let Value::Object(fields) = value else {
            return Err(accessor_error(path, value, "map[string]interface {}"));
        };
        match fields.get(step) {
            Some(inner) => value = inner,
            None => return Ok(None),
        }
    }
    Ok(Some(value))
}

fn accessor_error(path: &str, value: &Value, expected: &str) -> String {
    let found = crate::gojson::type_name(value);
    let shown = super::errors::shown(value);
    format!("{path} accessor error: {shown} is of the type {found}, expected {expected}")
}

fn integer(object: &Value, path: &str) -> Result<Option<i64>, String> {
    let Some(value) = find(object, path)? else { return Ok(None) };
    value.as_i64().map(Some).ok_or_else(|| accessor_error(path, value, "int64"))
}

fn string<'a>(object: &'a Value, path: &str) -> Result<Option<&'a str>, String> {
    let Some(value) = find(object, path)? else { return Ok(None) };
    value.as_str().map(Some).ok_or_else(|| accessor_error(path, value, "string"))
}

/// Sets what stands at a path, objects on the way made where there are none.
fn set(object: &mut Value, path: &str, new: Value) -> Result<(), String> {
    let mut value = object;
    for step in steps(path) {
        let Value::Object(fields) = value else {
            return Err(format!(
                "value cannot be set because {path} is not a map[string]interface{{}}"
            ));
        };
        value = fields.entry(step).or_insert_with(|| Value::Object(Map::new()));
    }
    *value = new;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scale() -> Scale {
        Scale {
            spec_replicas: ".spec.size".into(),
            status_replicas: ".status.size".into(),
            label_selector: ".status.selector".into(),
        }
    }

    #[test]
    fn reads_and_writes_through_the_paths() {
        let mut object = json!({"metadata": {"name": "a", "labels": {}, "uid": "u"},
            "spec": {"size": 2}, "status": {"size": 1, "selector": "a=b"}});
        let read = scale().read(&object).expect("reads");
        assert_eq!(
            read,
            json!({"apiVersion": "autoscaling/v1", "kind": "Scale",
                "metadata": {"name": "a", "uid": "u"}, "spec": {"replicas": 2},
                "status": {"replicas": 1, "selector": "a=b"}})
        );
        scale().write(&mut object, &json!({"spec": {"replicas": 5}})).expect("writes");
        assert_eq!(object["spec"]["size"], 5);
        let mut bare = json!({});
        scale().write(&mut bare, &json!({"spec": {"replicas": 1}})).expect("writes");
        assert_eq!(bare, json!({"spec": {"size": 1}}));
    }

    #[test]
    fn tells_what_is_missing_or_of_another_type() {
        let read = |object: Value| scale().read(&object).expect_err("no scale").message;
        assert!(read(json!({})).ends_with("the spec replicas field \".spec.size\" does not exist"));
        assert!(
            read(json!({"spec": {"size": "2"}})).ends_with(
                ".spec.size accessor error: \"2\" is of the type string, expected int64"
            )
        );
        let error = scale().write(&mut json!({}), &json!({"spec": {}})).expect_err("empty");
        assert_eq!(error.message, "the spec replicas field \".spec.size\" cannot be empty");
        assert!(scale().write(&mut json!({"spec": 1}), &json!({"spec": {"replicas": 1}})).is_err());
    }

    #[test]
    fn counts_are_checked() {
        let object =
            json!({"spec": {"size": -1}, "status": {"size": 3_000_000_000u64, "selector": 1}});
        let told: Vec<String> = scale()
            .validate(&object)
            .iter()
            .map(|e| format!("{}: {}", e.field, e.message))
            .collect();
        assert_eq!(
            told,
            [
                ".spec.size: Invalid value: -1: should be a non-negative integer",
                ".status.size: Invalid value: 3000000000: should be less than or equal to 2147483647",
                ".status.selector: Invalid value: \"\": .status.selector accessor error: 1 is of the type int64, expected string",
            ]
        );
    }
}
