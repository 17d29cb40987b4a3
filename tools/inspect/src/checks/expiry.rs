//! Certificates that skiff cannot renew by itself.

use serde_json::Value;
use skiff_proto::expiry::{ANNOTATION, Expiring};

use super::{Cause, Facts, Finding};

pub fn finding(owner: &Value, expiring: &Expiring) -> Finding {
    let summary = if expiring.has_expired {
        "has a certificate that has expired"
    } else {
        "has a certificate that expires soon"
    };
    let finding = Cause::Expiry.at(owner, summary);
    let key = format!("{} {}", finding.key, expiring.subject);
    finding
        .shared(key)
        .evidence([expiring.message()])
        .fix(expiring.fix(&|verb| skiff_command::admin(verb).to_string()))
}

/// Returns the failures that an agent reports, and notes its warnings.
pub fn of_node(facts: Facts<'_>, node: &Value) -> Vec<Finding> {
    let text = node["metadata"]["annotations"][ANNOTATION].as_str().unwrap_or_default();
    let mut failures = Vec::new();
    for expiring in serde_json::from_str::<Vec<Expiring>>(text).unwrap_or_default() {
        if expiring.is_failure() {
            failures.push(finding(node, &expiring));
        } else {
            facts.warn(finding(node, &expiring));
        }
    }
    failures
}
