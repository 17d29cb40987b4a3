//! `metav1.Status`: how Kubernetes says that a request failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::phrases;
use crate::resource::Resource;

/// A failed request. `code` is the HTTP code that upstream gives the `reason`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    pub api_version: String,
    pub kind: String,
    pub metadata: serde_json::Map<String, serde_json::Value>,
    pub status: String,
    pub message: String,
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<Details>>,
    pub code: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Details {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// The resource's plural, as upstream fills it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    #[serde(skip_serializing_if = "is_zero")]
    pub retry_after_seconds: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cause {
    pub reason: String,
    pub message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub field: String,
}

impl Default for Status {
    fn default() -> Self {
        Self {
            api_version: "v1".into(),
            kind: "Status".into(),
            metadata: serde_json::Map::new(),
            status: "Failure".into(),
            message: String::new(),
            reason: String::new(),
            details: None,
            code: 500,
        }
    }
}

/// Reasons of upstream's `metav1.StatusReason`, with the HTTP code each goes with.
pub mod reason {
    pub const BAD_REQUEST: (&str, u16) = ("BadRequest", 400);
    pub const UNAUTHORIZED: (&str, u16) = ("Unauthorized", 401);
    pub const FORBIDDEN: (&str, u16) = ("Forbidden", 403);
    pub const NOT_FOUND: (&str, u16) = ("NotFound", 404);
    pub const METHOD_NOT_ALLOWED: (&str, u16) = ("MethodNotAllowed", 405);
    pub const ALREADY_EXISTS: (&str, u16) = ("AlreadyExists", 409);
    pub const CONFLICT: (&str, u16) = ("Conflict", 409);
    pub const EXPIRED: (&str, u16) = ("Expired", 410);
    pub const INVALID: (&str, u16) = ("Invalid", 422);
    pub const REQUEST_ENTITY_TOO_LARGE: (&str, u16) = ("RequestEntityTooLarge", 413);
    pub const TOO_MANY_REQUESTS: (&str, u16) = ("TooManyRequests", 429);
    pub const INTERNAL_ERROR: (&str, u16) = ("InternalError", 500);
    pub const SERVICE_UNAVAILABLE: (&str, u16) = ("ServiceUnavailable", 503);
    pub const TIMEOUT: (&str, u16) = ("Timeout", 504);
}

/// Reasons of a [`Cause`].
pub mod cause {
    pub const NAMESPACE_TERMINATING: &str = "NamespaceTerminating";
    /// The request made the API server panic.
    pub const PANIC: &str = "Panic";
}

impl Status {
    pub fn new((reason, code): (&str, u16), message: impl Into<String>) -> Self {
        Self { reason: reason.into(), code, message: message.into(), ..Self::default() }
    }

    /// The error of a request whose handler panicked.
    pub fn panicked(why: impl fmt::Display) -> Self {
        let mut status = Self::internal(why);
        let message = status.message.clone();
        let panic = Cause { reason: cause::PANIC.into(), message, ..Cause::default() };
        status.details.get_or_insert_default().causes.push(panic);
        status
    }

    pub fn has_cause(&self, reason: &str) -> bool {
        let mut causes = self.details.iter().flat_map(|details| &details.causes);
        causes.any(|cause| cause.reason == reason)
    }

    /// Of a path, a kind or a subresource. Clients look into the details even when they are empty.
    pub fn not_served() -> Self {
        let message = "the server could not find the requested resource";
        Self { details: Some(Box::default()), ..Self::new(reason::NOT_FOUND, message) }
    }

    fn about(mut self, resource: &Resource, name: &str) -> Self {
        self.details = Some(Box::new(Details {
            name: name.into(),
            group: resource.group.to_string(),
            kind: resource.plural.to_string(),
            ..Details::default()
        }));
        self
    }

    pub fn not_found(resource: &Resource, name: &str) -> Self {
        let message = format!("{} {name:?} not found", resource.group_resource());
        Self::new(reason::NOT_FOUND, message).about(resource, name)
    }

    pub fn already_exists(resource: &Resource, name: &str) -> Self {
        let message = format!("{} {name:?} already exists", resource.group_resource());
        Self::new(reason::ALREADY_EXISTS, message).about(resource, name)
    }

    pub fn conflict(resource: &Resource, name: &str, why: &str) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {} {name:?}: {why}",
            resource.group_resource()
        );
        Self::new(reason::CONFLICT, message).about(resource, name)
    }

    /// The conflict of a stale resourceVersion, in upstream's words.
    pub fn modified(resource: &Resource, name: &str) -> Self {
        let why = "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(resource, name, why)
    }

    pub fn forbidden(resource: &Resource, name: &str, why: &str) -> Self {
        let message = format!("{} {name:?} is forbidden: {why}", resource.group_resource());
        Self::new(reason::FORBIDDEN, message).about(resource, name)
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(reason::BAD_REQUEST, message)
    }

    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(reason::EXPIRED, message)
    }

    pub fn internal(message: impl fmt::Display) -> Self {
        Self::new(reason::INTERNAL_ERROR, format!("Internal error occurred: {message}"))
    }

    pub fn request_too_large(limit_bytes: usize) -> Self {
        let message = format!("Request entity too large: limit is {limit_bytes}");
        Self::new(reason::REQUEST_ENTITY_TOO_LARGE, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(reason::SERVICE_UNAVAILABLE, message)
    }

    pub fn is(&self, (reason, _): (&str, u16)) -> bool {
        self.reason == reason
    }

    /// Nobody answers, or not yet: whoever keeps the connection tells it, and not everybody who needs it.
    pub fn is_unavailable(&self) -> bool {
        self.is(reason::SERVICE_UNAVAILABLE)
    }

    pub fn is_not_found(&self) -> bool {
        self.is(reason::NOT_FOUND)
    }

    pub fn is_already_exists(&self) -> bool {
        self.is(reason::ALREADY_EXISTS)
    }

    pub fn is_conflict(&self) -> bool {
        self.is(reason::CONFLICT)
    }

    pub fn is_expired(&self) -> bool {
        self.is(reason::EXPIRED) || self.code == 410
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

/// The trailer that carries the Status as JSON beside a gRPC status.
pub const STATUS_TRAILER: &str = "skiff-status-bin";

/// A gRPC error travels in headers and may quote user input of any size. skiff's client accepts 1 MiB
/// of headers, which has to hold the trailer in base64 and the percent-encoded `grpc-message`.
const MAX_TRAILER_BYTES: usize = 512 << 10;
const MAX_GRPC_MESSAGE_BYTES: usize = 16 << 10;

fn truncate_message(message: &mut String) {
    if message.len() > MAX_GRPC_MESSAGE_BYTES {
        let end = (0..=MAX_GRPC_MESSAGE_BYTES).rfind(|at| message.is_char_boundary(*at));
        message.replace_range(end.unwrap_or(0).., "...");
    }
}

impl From<Status> for tonic::Status {
    fn from(mut status: Status) -> Self {
        use tonic::Code;
        let code = match (status.code, status.reason.as_str()) {
            (401, _) => Code::Unauthenticated,
            (403, _) => Code::PermissionDenied,
            (404, _) => Code::NotFound,
            (405, _) => Code::Unimplemented,
            (409, "AlreadyExists") => Code::AlreadyExists,
            (409, _) => Code::Aborted,
            (410, _) => Code::OutOfRange,
            (429, _) => Code::ResourceExhausted,
            (400..500, _) => Code::InvalidArgument,
            // Kubernetes answers a server-side apply that does not fit the schema with a 500.
            (500, "") if status.message.starts_with(phrases::apiserver::INVALID_APPLY) => {
                Code::InvalidArgument
            }
            (503, _) => Code::Unavailable,
            (504, _) => Code::DeadlineExceeded,
            _ => Code::Internal,
        };
        let mut metadata = tonic::metadata::MetadataMap::new();
        let mut json = serde_json::to_vec(&status).unwrap_or_default();
        truncate_message(&mut status.message);
        if json.len() > MAX_TRAILER_BYTES {
            status.details = None;
            json = serde_json::to_vec(&status).unwrap_or_default();
        }
        metadata.insert_bin(STATUS_TRAILER, tonic::metadata::MetadataValue::from_bytes(&json));
        tonic::Status::with_metadata(code, status.message, metadata)
    }
}

impl From<tonic::Status> for Status {
    fn from(wire: tonic::Status) -> Self {
        let sent = wire.metadata().get_bin(STATUS_TRAILER).and_then(|value| value.to_bytes().ok());
        if let Some(status) = sent.and_then(|json| serde_json::from_slice(&json).ok()) {
            return status;
        }
        // No trailer: the transport failed, or the server is not ours.
        let kind = match wire.code() {
            tonic::Code::OutOfRange | tonic::Code::ResourceExhausted
                if phrases::tonic::is_too_large(wire.message()) =>
            {
                reason::REQUEST_ENTITY_TOO_LARGE
            }
            tonic::Code::Internal if phrases::tonic::is_connection_lost(wire.message()) => {
                reason::SERVICE_UNAVAILABLE
            }
            tonic::Code::Unauthenticated => reason::UNAUTHORIZED,
            tonic::Code::PermissionDenied => reason::FORBIDDEN,
            tonic::Code::NotFound => reason::NOT_FOUND,
            tonic::Code::InvalidArgument => reason::BAD_REQUEST,
            tonic::Code::Unavailable | tonic::Code::Cancelled | tonic::Code::Unknown => {
                reason::SERVICE_UNAVAILABLE
            }
            tonic::Code::DeadlineExceeded => reason::TIMEOUT,
            _ => reason::INTERNAL_ERROR,
        };
        Status::new(kind, with_causes(wire.message(), std::error::Error::source(&wire)))
    }
}

/// `text`, then `cause` and all its sources, each said once. A transport's outer errors say little:
/// the TLS alert or the timeout is at the end of the chain.
pub fn with_causes(text: &str, cause: Option<&(dyn std::error::Error + 'static)>) -> String {
    // A gRPC status in the chain has given its message to the outer one.
    let causes = std::iter::successors(cause, |cause| cause.source())
        .filter(|cause| !cause.is::<tonic::Status>())
        .map(ToString::to_string);
    let mut said: Vec<String> = Vec::new();
    for part in std::iter::once(text.to_owned()).chain(causes) {
        if !said.iter().any(|said| said.contains(&part)) {
            said.push(part);
        }
    }
    if said.len() > 1 {
        said.retain(|part| part != phrases::tonic::TRANSPORT_ERROR);
    }
    said.join(": ")
}

fn is_zero(n: &i32) -> bool {
    *n == 0
}
