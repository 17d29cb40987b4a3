//! The ConversionReview that a CRD's conversion webhook receives, and the checks of its response.

use serde::Deserialize;
use serde_json::{Value, json};

use super::errors::cut;
use crate::builtin::admissionregistration::client_config::{ClientConfig, ReviewVersion};
use crate::builtin::shared::meta;
use crate::path::Path;
use crate::rules::put;
use crate::validation::{Errors, list, text};

const KIND: &str = "ConversionReview";

/// `spec.conversion.webhook` of a CRD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConversionWebhook {
    pub client: ClientConfig,
    version: ReviewVersion,
}

/// Why a response is rejected. Each message continues "conversion webhook for KIND".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConversionError {
    #[error("failed: {0}")]
    Failed(String),
    #[error("returned {returned} objects, expected {expected}")]
    Count { returned: usize, expected: usize },
    #[error("returned invalid converted object at index {0}: {1}")]
    Object(usize, String),
    #[error("returned invalid metadata in object at index {0}: {1}")]
    Metadata(usize, String),
}

/// The document that a conversion webhook responds with.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConversionReview {
    api_version: Option<String>,
    kind: Option<String>,
    response: Option<Response>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    result: Option<Outcome>,
    converted_objects: Option<Vec<Value>>,
}

#[derive(Default, Deserialize)]
struct Outcome {
    status: Option<String>,
    message: Option<String>,
}

impl ConversionWebhook {
    /// Returns `None` unless the strategy of `spec.conversion` is `Webhook`.
    pub(super) fn of(conversion: &Value) -> Option<Self> {
        let webhook = &conversion["webhook"];
        (text(conversion, "strategy") == "Webhook").then(|| Self {
            // Every call with the default fails, which is right for a damaged CRD.
            client: ClientConfig::deserialize(&webhook["clientConfig"]).unwrap_or_default(),
            version: ReviewVersion::preferred(list(webhook, "conversionReviewVersions")),
        })
    }

    fn api_version(&self) -> String {
        format!("apiextensions.k8s.io/{}", self.version.name())
    }

    /// The request body.
    pub fn request(&self, uid: &str, to_api_version: &str, objects: &[Value]) -> String {
        let mut review = json!({"kind": KIND, "apiVersion": self.api_version(),
            "request": {"uid": uid, "desiredAPIVersion": to_api_version}});
        review["request"]["objects"] = objects.into();
        review.to_string()
    }

    /// Checks a response, and returns the converted objects in the order of `originals`.
    pub fn converted(
        &self,
        review: ConversionReview,
        uid: &str,
        to_api_version: &str,
        originals: &[Value],
    ) -> Result<Vec<Value>, ConversionError> {
        let mut objects =
            self.objects_of(review, uid).map_err(|why| ConversionError::Failed(cut(why)))?;
        if objects.len() != originals.len() {
            let (returned, expected) = (objects.len(), originals.len());
            return Err(ConversionError::Count { returned, expected });
        }
        for (at, (object, original)) in objects.iter_mut().zip(originals).enumerate() {
            check_identity(object, original, to_api_version)
                .map_err(|why| ConversionError::Object(at, cut(why)))?;
            restore_metadata(object, original)
                .map_err(|why| ConversionError::Metadata(at, cut(why)))?;
        }
        Ok(objects)
    }

    fn objects_of(&self, review: ConversionReview, uid: &str) -> Result<Vec<Value>, String> {
        // v1beta1 did not require a webhook to return the type and the uid.
        let is_strict = self.version == ReviewVersion::V1;
        let expected = format!("{}, Kind={KIND}", self.api_version());
        let (api_version, kind) = (review.api_version, review.kind.unwrap_or_default());
        let found = format!("{}, Kind={kind}", api_version.as_deref().unwrap_or("/"));
        if is_strict && found != expected {
            return Err(format!("expected webhook response of {expected}, got {found}"));
        }
        let response = review.response.ok_or("no response provided")?;
        let found = response.uid.unwrap_or_default();
        if is_strict && found != uid {
            return Err(format!("expected response.uid={uid:?}, got {found:?}"));
        }
        let Outcome { status, message } = response.result.unwrap_or_default();
        match (&*status.unwrap_or_default(), message.filter(|message| !message.is_empty())) {
            ("Success", _) => Ok(response.converted_objects.unwrap_or_default()),
            (_, Some(message)) => Err(message),
            (other, None) => Err(format!("response.result.status was '{other}', not 'Success'")),
        }
    }
}

fn check_identity(object: &Value, original: &Value, api_version: &str) -> Result<(), String> {
    for (what, expected, received) in [
        ("groupVersion", api_version, text(object, "apiVersion")),
        ("kind", text(original, "kind"), text(object, "kind")),
    ] {
        if expected != received {
            return Err(format!("invalid {what} (expected {expected}, received {received})"));
        }
    }
    for (what, key) in [("name", "name"), ("namespace", "namespace"), ("UID", "uid")] {
        let (before, after) = (text(&original["metadata"], key), text(&object["metadata"], key));
        if before != after {
            return Err(format!("must have the same {what}: {before} != {after}"));
        }
    }
    Ok(())
}

/// Undoes all changes to `metadata`, except valid ones to labels and annotations.
fn restore_metadata(object: &mut Value, original: &Value) -> Result<(), String> {
    let Some(Value::Object(mut returned)) = object.get_mut("metadata").map(Value::take) else {
        return Err("missing metadata in converted object".into());
    };
    let mut metadata = original.get("metadata").cloned().unwrap_or_else(|| json!({}));
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("metadata");
    for key in ["labels", "annotations"] {
        let map = returned.remove(key).filter(|map| !map.is_null() && *map != json!({}));
        if let Some(map) = map.as_ref().filter(|map| **map != metadata[key]) {
            let Some(map) = map.as_object().filter(|map| map.values().all(Value::is_string)) else {
                return Err(format!("metadata.{key} must be a map of strings in converted object"));
            };
            let validate = if key == "labels" { meta::labels } else { meta::annotations };
            validate(&mut errors, &path.field(key), Some(map));
        }
        put(&mut metadata, key, map);
    }
    put(object, "metadata", Some(metadata));
    let error = errors.into_vec().into_iter().next();
    error.map_or(Ok(()), |error| Err(format!("{}: {}", error.field, error.message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn original(name: &str) -> Value {
        json!({"apiVersion": "x.test/v1", "kind": "Box", "size": 1,
            "metadata": {"name": name, "uid": name, "labels": {"a": "b"}, "finalizers": ["f"]}})
    }

    /// Converts two objects, with `change` applied to a correct response.
    fn convert(version: &str, change: impl Fn(&mut Value)) -> Result<Vec<Value>, String> {
        let spec =
            json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": [version]}});
        let webhook = ConversionWebhook::of(&spec).expect("a webhook");
        let originals = [original("a"), original("b")];
        let objects = originals.clone().map(|mut object| {
            object["apiVersion"] = "x.test/v2".into();
            object
        });
        let mut review = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": KIND,
            "response": {"uid": "1", "result": {"status": "Success"}, "convertedObjects": objects}});
        change(&mut review);
        let review = ConversionReview::deserialize(review).expect("a review");
        let converted = webhook.converted(review, "1", "x.test/v2", &originals);
        converted.map_err(|error| error.to_string())
    }

    #[test]
    fn only_labels_and_annotations_of_the_metadata_change() {
        let converted = convert("v1", |review| {
            review["response"]["convertedObjects"][0]["metadata"] =
                json!({"name": "a", "uid": "a", "annotations": {"c": "d"}, "generation": 9});
        });
        let expected =
            json!({"name": "a", "uid": "a", "annotations": {"c": "d"}, "finalizers": ["f"]});
        assert_eq!(converted.expect("objects")[0]["metadata"], expected);
    }

    #[test]
    fn a_wrong_response_is_rejected() {
        const FIRST: &str = "/response/convertedObjects/0";
        for (pointer, value, expected) in [
            ("/kind".into(), json!("Other"), "failed: expected webhook response of"),
            ("/response".into(), json!(null), "failed: no response provided"),
            ("/response/uid".into(), json!("2"), r#"expected response.uid="1", got "2""#),
            ("/response/result".into(), json!({"message": "no"}), "failed: no"),
            ("/response/result".into(), json!({}), "status was '', not 'Success'"),
            ("/response/convertedObjects".into(), json!([]), "returned 0 objects, expected 2"),
            (FIRST.to_owned(), json!(7), "index 0: invalid groupVersion"),
            (format!("{FIRST}/kind"), json!("Bag"), "invalid kind (expected Box, received Bag)"),
            (format!("{FIRST}/metadata/name"), json!("b"), "must have the same name: a != b"),
            (format!("{FIRST}/metadata/uid"), json!("z"), "must have the same UID: a != z"),
            (format!("{FIRST}/metadata/labels"), json!({"a": 1}), "must be a map of strings"),
            (format!("{FIRST}/metadata/labels"), json!({"a": "?"}), "metadata.labels: Invalid"),
        ] {
            let change = |review: &mut Value| {
                *review.pointer_mut(&pointer).expect("a field") = value.clone()
            };
            let error = convert("v1", change).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn v1beta1_needs_neither_type_nor_uid() {
        let converted = convert("v1beta1", |review| {
            (review["kind"], review["response"]["uid"]) = (Value::Null, Value::Null);
        });
        assert_eq!(converted.expect("objects").len(), 2);
    }
}
