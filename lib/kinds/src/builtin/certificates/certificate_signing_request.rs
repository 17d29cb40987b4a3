//! CertificateSigningRequests, and what of them each subresource may change. The API server checks
//! that a request is signed by its own key.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skiff_proto::{Timestamp, duration};

use crate::builtin::shared::meta::{NameRule, OBJECT_META, validate_meta, validate_meta_update};
use crate::builtin::shared::names::dns_label;
use crate::columns::{Column, Columns, age, has_condition, name, or};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{Rules, put};
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CERTIFICATE_SIGNING_REQUESTS,
    kind: "CertificateSigningRequest",
    singular: "certificatesigningrequest",
    short_names: &["csr"],
    namespaced: false,
    subresources: &["approval", "status"],
    fields: &CERTIFICATE_SIGNING_REQUEST,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    selectable: &["spec.signerName"],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    name: NameRule::PathSegment,
    has_status: true,
    // What was asked for never changes.
    prepare_update: |new, old| put(new, "spec", old.get("spec").cloned()),
    validate,
    validate_status,
    ..Rules::DEFAULT
};

tables! {
    /// A request for an X.509 certificate. The signer issues it after the request is approved.
    static CERTIFICATE_SIGNING_REQUEST = "CertificateSigningRequest" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// The request. Immutable.
        2: object("spec", &CERTIFICATE_SIGNING_REQUEST_SPEC).required(),
        /// The approval decision and the issued certificate.
        3: object("status", &CERTIFICATE_SIGNING_REQUEST_STATUS).or_empty(),
    }

    /// The requested certificate, and the user who requested it.
    static CERTIFICATE_SIGNING_REQUEST_SPEC = "CertificateSigningRequestSpec" {
        /// PKCS #10 certificate request in PEM format, base64-encoded.
        1: bytes("request").required(),
        /// Signer that should issue the certificate, such as kubernetes.io/kube-apiserver-client
        /// for API clients.
        7: string("signerName").required(),
        /// Requested lifetime in seconds, at least 600. The signer can shorten it.
        8: int32("expirationSeconds").pointer(),
        /// Requested key usages, such as "client auth" and "digital signature".
        5: texts("usages", "KeyUsage"),
        /// Name of the requesting user. Set by the server.
        2: string("username"),
        /// UID of the requesting user. Set by the server.
        3: string("uid"),
        /// Groups of the requesting user. Set by the server.
        4: strings("groups"),
        /// Extra attributes of the requesting user. Set by the server.
        6: any("extra"),
    }

    /// The outcome of a certificate request.
    static CERTIFICATE_SIGNING_REQUEST_STATUS = "CertificateSigningRequestStatus" {
        /// Whether the request was approved or denied, or signing failed.
        1: objects("conditions", &CERTIFICATE_SIGNING_REQUEST_CONDITION).keyed(&["type"]),
        /// Issued certificate in PEM format, base64-encoded. Empty until it is signed.
        2: bytes("certificate"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static CERTIFICATE_SIGNING_REQUEST_CONDITION = "CertificateSigningRequestCondition" {
        /// Approved, Denied or Failed.
        1: text("type", "RequestConditionType").required(),
        /// True, False or Unknown.
        6: text("status", "ConditionStatus").required(),
        /// CamelCase code that explains the status.
        2: string("reason"),
        /// Explanation of the status, for people to read.
        3: string("message"),
        /// When the condition was last written.
        4: time("lastUpdateTime").always(),
        /// When the condition's status last changed.
        5: time("lastTransitionTime").always(),
    }
}

/// As upstream sorts them.
const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
/// What somebody decided, and what cannot be taken back.
const FINAL: &[&str] = &["Approved", "Denied", "Failed"];
const SHORTEST_SECONDS: i64 = 600;

fn validate(request: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&request["spec"], root.field("spec"));
    if pem(text(spec, "request")).is_none() {
        let why = "PEM block type must be CERTIFICATE REQUEST";
        errors.invalid(&path.field("request"), text(spec, "request"), why);
    }
    let usages = list(spec, "usages");
    if usages.is_empty() {
        errors.required(&path.field("usages"), "");
    }
    for (at, usage) in usages.iter().enumerate() {
        let (field, usage) = (path.field("usages"), usage.as_str().unwrap_or_default());
        errors.one_of(&field.index(at), usage, USAGES);
        if usages[..at].iter().any(|before| before == usage) {
            errors.duplicate(&field.index(at), usage);
        }
    }
    signer(&mut errors, &path.field("signerName"), text(spec, "signerName"));
    if let Some(seconds) = number(spec, "expirationSeconds").filter(|n| *n < SHORTEST_SECONDS) {
        let why = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid(&path.field("expirationSeconds"), seconds, why);
    }
    errors.into_vec()
}

/// The text of the request, of which there is one.
fn pem(base64: &str) -> Option<String> {
    let text = String::from_utf8(STANDARD.decode(base64).ok()?).ok()?;
    text.contains("-----BEGIN CERTIFICATE REQUEST-----").then_some(text)
}

fn signer(errors: &mut Errors, path: &Path<'_>, name: &str) {
    const LONGEST: usize = 571;
    if name.is_empty() {
        return errors.required(path, "");
    }
    if name == "kubernetes.io/legacy-unknown" {
        let why = "the legacy signerName is not allowed via this API version";
        return errors.invalid(path, name, why);
    }
    let Some((domain, _)) = name.split_once('/').filter(|(_, rest)| !rest.contains('/')) else {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return errors.invalid(path, name, why);
    };
    for label in domain.split('.') {
        for fault in dns_label(label) {
            errors.invalid(path, domain, &format!("validating label {label:?}: {fault}"));
        }
    }
    if !domain.contains('.') {
        errors.invalid(
            path,
            domain,
            "should be a domain with at least two segments separated by dots",
        );
    }
    if name.len() > LONGEST {
        errors.too_long(path, LONGEST);
    }
}

const DECISIONS: [&str; 2] = ["Approved", "Denied"];

/// Validates a write to the `approval` subresource.
pub fn validate_approval(new: &Value, old: &Value) -> Vec<FieldError> {
    let metadata = [validate_meta_update(new, old), validate_meta(new, false, RULES.name)];
    metadata.into_iter().flatten().chain(validate_change(new, old, &[])).collect()
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    validate_change(new, old, &DECISIONS)
}

/// `reserved` are the types of the conditions that this write may not add.
fn validate_change(new: &Value, old: &Value, reserved: &[&str]) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let status = root.field("status");
    let path = status.field("conditions");
    let (conditions, before) =
        (list(&new["status"], "conditions"), list(&old["status"], "conditions"));
    let has = |conditions: &[Value], kind: &str| conditions.iter().any(|c| c["type"] == kind);
    for kind in FINAL.iter().filter(|kind| has(before, kind) && !has(conditions, kind)) {
        errors.forbidden(&path, &format!("updates may not remove a condition of type {kind:?}"));
    }
    for kind in reserved.iter().filter(|kind| !has(before, kind) && has(conditions, kind)) {
        errors.forbidden(&path, &format!("updates may not add a condition of type {kind:?}"));
    }
    let issued = text(&old["status"], "certificate");
    if !issued.is_empty() && issued != text(&new["status"], "certificate") {
        let why = "updates may not modify existing certificate content";
        errors.forbidden(&status.field("certificate"), why);
    }
    for (at, condition) in conditions.iter().enumerate() {
        let (path, kind) = (path.index(at), text(condition, "type"));
        match text(condition, "status") {
            "" => errors.required(&path.field("status"), ""),
            status if FINAL.contains(&kind) => {
                errors.one_of(&path.field("status"), status, &["True"]);
            }
            status => errors.one_of(&path.field("status"), status, &["False", "True", "Unknown"]),
        }
        if kind.is_empty() {
            errors.required(&path.field("type"), "");
        }
        if conditions[..at].iter().any(|before| before["type"] == kind) {
            errors.duplicate(&path.field("type"), kind);
        }
        let other = if kind == "Approved" { "Denied" } else { "Approved" };
        if matches!(kind, "Approved" | "Denied") && has(&conditions[..at], other) {
            let why = "Approved and Denied conditions are mutually exclusive";
            errors.invalid(&path.field("type"), kind, why);
        }
    }
    errors.into_vec()
}

/// Only `approval` can write the conditions `Approved` and `Denied`, and only `status` the
/// certificate. Both write all other conditions. Conditions get the times that they lack.
pub fn keep_status(new: &mut Value, old: &Value, approves: bool, now: Timestamp) {
    let is_kept = |condition: &&Value| !approves && DECISIONS.contains(&text(condition, "type"));
    let (given, before) = (list(&new["status"], "conditions"), list(&old["status"], "conditions"));
    let mut conditions = given.to_vec();
    for condition in &mut conditions {
        let same = before.iter().find(|old| old["type"] == condition["type"]);
        if let Some(decision) = same.filter(is_kept) {
            condition.clone_from(decision);
        }
        for key in ["lastUpdateTime", "lastTransitionTime"] {
            if condition[key].is_string() {
                continue;
            }
            let kept = same
                .filter(|old| key == "lastTransitionTime" && old["status"] == condition["status"]);
            condition[key] = match kept.map(|old| old[key].clone()) {
                Some(Value::String(time)) => Value::String(time),
                _ => json!(now),
            };
        }
    }
    let certificate = if approves { &old["status"] } else { &new["status"] }["certificate"].clone();
    let mut status = json!({});
    if !conditions.is_empty() {
        status["conditions"] = Value::Array(conditions);
    }
    if !certificate.is_null() {
        status["certificate"] = certificate;
    }
    new["status"] = status;
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::AGE,
        Column::text("SignerName", "Requested signer."),
        Column::text("Requestor", "User who made the request."),
        Column::text("RequestedDuration", "Requested lifetime of the certificate."),
        Column::text("Condition", "Approval and signing state."),
    ],
    cells: |o, now| {
        let spec = &o["spec"];
        let seconds = number(spec, "expirationSeconds").and_then(|n| u64::try_from(n).ok());
        let lifetime = seconds.map(|seconds| duration::human(Duration::from_secs(seconds)));
        vec![
            name(o),
            age(o, now),
            or(text(spec, "signerName"), "<none>").into(),
            text(spec, "username").into(),
            lifetime.unwrap_or_else(|| "<none>".to_owned()).into(),
            condition(o).into(),
        ]
    },
};

/// `Pending`, `Approved,Issued`, `Denied`
pub fn condition(request: &Value) -> String {
    let mut condition =
        match (has_condition(request, "Denied"), has_condition(request, "Approved")) {
            (true, _) => "Denied",
            (false, true) => "Approved",
            (false, false) => "Pending",
        }
        .to_owned();
    if has_condition(request, "Failed") {
        condition.push_str(",Failed");
    }
    if !text(&request["status"], "certificate").is_empty() {
        condition.push_str(",Issued");
    }
    condition
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(change: impl FnOnce(&mut Value)) -> Vec<String> {
        let pem = STANDARD.encode("-----BEGIN CERTIFICATE REQUEST-----");
        let mut request = json!({"spec": {"request": pem, "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client"}});
        change(&mut request["spec"]);
        validate(&request).into_iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
    }

    #[test]
    fn what_may_be_asked_for() {
        assert_eq!(request(|_| {}), [""; 0]);
        assert_eq!(request(|spec| spec["usages"] = json!([])), ["spec.usages: Required value"]);
        assert_eq!(
            request(|spec| spec["signerName"] = json!("mine")),
            [
                "spec.signerName: Invalid value: \"mine\": must be a fully qualified domain and path of the form 'example.com/signer-name'"
            ]
        );
        assert_eq!(
            request(|spec| spec["expirationSeconds"] = json!(599)),
            [
                "spec.expirationSeconds: Invalid value: 599: may not specify a duration less than 600 seconds (10 minutes)"
            ]
        );
        assert!(
            request(|spec| spec["usages"] = json!(["fly"]))[0]
                .contains("Unsupported value: \"fly\"")
        );
        assert!(request(|spec| spec["request"] = json!("eA=="))[0].contains("PEM block type"));
    }

    #[test]
    fn each_subresource_writes_its_own() {
        let now = Timestamp::from_unix(0).expect("a time");
        let approved = json!({"type": "Approved", "status": "True", "lastUpdateTime": now, "lastTransitionTime": now});
        let old = json!({"status": {}});
        let mut new = json!({"status": {"certificate": "eA==",
            "conditions": [{"type": "Approved", "status": "True"}]}});
        keep_status(&mut new, &old, true, now);
        assert_eq!(new["status"], json!({"conditions": [approved]}));

        let mut signed = json!({"status": {"certificate": "eA==",
            "conditions": [{"type": "Approved", "status": "True", "reason": "Changed"}]}});
        keep_status(&mut signed, &new, false, now);
        assert_eq!(signed["status"], json!({"conditions": [approved], "certificate": "eA=="}));

        let denied = json!({"status": {"conditions": [{"type": "Denied", "status": "True"}]}});
        let errors = validate_status(&denied, &new);
        assert_eq!(
            errors[0].message,
            "Forbidden: updates may not remove a condition of type \"Approved\""
        );
    }
}
