//! The AdmissionReview that a webhook receives, and the checks of its response.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use skiff_kinds::builtin::admissionregistration::client_config::ReviewVersion;
use skiff_kinds::builtin::admissionregistration::is_qualified_name;
use skiff_kinds::size;
use skiff_kinds::validation::text;
use skiff_proto::Status;

use crate::admission::Phase;
use crate::admission::matching::Versioned;
use crate::context::RequestContext;

const KIND: &str = "AdmissionReview";
/// Of a message, a warning or an audit annotation. Controllers copy messages into conditions.
const MAX_TEXT_BYTES: usize = 16 << 10;
const MAX_WARNINGS: usize = 32;
const MAX_AUDIT_ANNOTATIONS: usize = 32;

/// The operations of a JSON patch, which may be empty, or the denial.
pub type Verdict = Result<Vec<Map<String, Value>>, Status>;

#[derive(Debug, thiserror::Error)]
pub enum InvalidResponse {
    #[error("received invalid webhook response: {0}")]
    Review(String),
    #[error("received undecodable patch in webhook response: {0}")]
    Patch(String),
    #[error("unsupported patch type {0:?}")]
    PatchType(String),
}

fn api_version(version: ReviewVersion) -> &'static str {
    match version {
        ReviewVersion::V1 => "admission.k8s.io/v1",
        ReviewVersion::V1beta1 => "admission.k8s.io/v1beta1",
    }
}

/// The request body. `variable` holds the request's other fields.
pub fn request(
    version: ReviewVersion,
    uid: &str,
    variable: &Value,
    objects: &Versioned<'_>,
) -> Vec<u8> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Review<'a> {
        kind: &'a str,
        api_version: &'a str,
        request: Request<'a>,
    }
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Request<'a> {
        uid: &'a str,
        #[serde(flatten)]
        variable: &'a Value,
        object: &'a Value,
        old_object: &'a Value,
    }
    let request = Request { uid, variable, object: &objects.object, old_object: &objects.old };
    let review = Review { kind: KIND, api_version: api_version(version), request };
    // JSON values always serialize.
    serde_json::to_vec(&review).unwrap_or_default()
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AdmissionReview {
    api_version: Option<String>,
    kind: Option<String>,
    response: Option<Response>,
}

/// Every field may be null, as in Go.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<Value>,
    patch: Option<String>,
    patch_type: Option<String>,
    audit_annotations: Option<BTreeMap<String, String>>,
    warnings: Option<Vec<String>>,
}

impl AdmissionReview {
    /// Checks that this is a response to the request `uid`.
    pub fn response(
        self,
        version: ReviewVersion,
        uid: &str,
        phase: Phase,
    ) -> Result<Response, InvalidResponse> {
        let invalid = |why: &str| Err(InvalidResponse::Review(truncated(why)));
        let Some(mut response) = self.response else {
            return invalid("webhook response was absent");
        };
        response.patch.take_if(|patch| patch.is_empty());
        // v1beta1 did not require any of the following.
        if version == ReviewVersion::V1beta1 {
            response.patch_type = None;
            return Ok(response);
        }
        let found = response.uid.as_deref().unwrap_or("");
        if found != uid {
            return invalid(&format!("expected response.uid={uid:?}, got {found:?}"));
        }
        let expected = api_version(version);
        let (found, kind) = (self.api_version, self.kind.unwrap_or_default());
        let found = found.as_deref().unwrap_or("/");
        if found != expected || kind != KIND {
            return invalid(&format!(
                "expected webhook response of {expected}, Kind={KIND}, got {found}, Kind={kind}"
            ));
        }
        match (phase, response.patch.is_some(), response.patch_type.is_some()) {
            (_, false, false) | (Phase::Mutate, true, true) => Ok(response),
            (Phase::Mutate, true, _) => {
                invalid("webhook returned response.patch but not response.patchType")
            }
            (Phase::Mutate, ..) => {
                invalid("webhook returned response.patchType but not response.patch")
            }
            (_, true, _) => invalid("validating webhook may not return response.patch"),
            _ => invalid("validating webhook may not return response.patchType"),
        }
    }
}

impl Response {
    /// Passes on the warnings and audit annotations, which also apply to a denied request.
    pub fn record(&self, webhook: &str, context: &RequestContext) {
        for warning in self.warnings.iter().flatten().take(MAX_WARNINGS) {
            context.warn(truncated(warning));
        }
        for (key, value) in self.audit_annotations.iter().flatten().take(MAX_AUDIT_ANNOTATIONS) {
            let key = format!("{webhook}/{key}");
            if is_qualified_name(&key) {
                context.annotate(&key, || truncated(value));
            }
        }
    }

    pub fn verdict(self, webhook: &str, phase: Phase) -> Result<Verdict, InvalidResponse> {
        if self.allowed != Some(true) {
            return Ok(Err(denial(webhook, &self.status.unwrap_or_default())));
        }
        let Some(patch) = self.patch.filter(|_| phase == Phase::Mutate) else {
            return Ok(Ok(Vec::new()));
        };
        if let Some(other) = self.patch_type.filter(|patch_type| patch_type != "JSONPatch") {
            return Err(InvalidResponse::PatchType(truncated(&other)));
        }
        let undecodable = |why: String| InvalidResponse::Patch(truncated(&why));
        // Go's decoder skips line breaks, which `base64` on a command line inserts.
        let json = STANDARD.decode(patch.replace(['\r', '\n'], ""));
        let json = json.map_err(|error| undecodable(error.to_string()))?;
        size::check(&json).map_err(|status| undecodable(status.message))?;
        let operations: Option<_> =
            serde_json::from_slice(&json).map_err(|error| undecodable(error.to_string()))?;
        Ok(Ok(operations.unwrap_or_default()))
    }
}

/// The webhook chooses the code, the reason and the details, but the code is always an error's.
fn denial(webhook: &str, status: &Value) -> Status {
    let (message, reason) = (text(status, "message"), truncated(text(status, "reason")));
    let denied = format!("admission webhook {webhook:?} denied the request");
    let message = match (message, reason.as_str()) {
        ("", "") => format!("{denied} without explanation"),
        ("", why) | (why, _) => format!("{denied}: {}", truncated(why)),
    };
    let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);
    let details = Deserialize::deserialize(&status["details"]).unwrap_or_default();
    Status { details, ..Status::new((reason.as_str(), code), message) }
}

fn truncated(text: &str) -> String {
    let end = (0..=text.len().min(MAX_TEXT_BYTES)).rfind(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].to_owned()
}
