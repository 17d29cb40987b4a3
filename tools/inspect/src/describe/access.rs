//! Roles and their bindings.

use serde_json::Value;

use super::page::{Page, dress, list};
use crate::fields::text;
use crate::rules;

pub fn role(page: &mut Page, object: &Value) {
    page.field(0, "Name", text(object, &["metadata", "name"]));
    dress(page, object);
    page.section(0, "PolicyRule");
    page.table(1, &rules::HEADER, &rules::rows(&object["rules"]));
}

pub fn binding(page: &mut Page, object: &Value) {
    let role = &object["roleRef"];
    page.field(0, "Name", text(object, &["metadata", "name"]));
    dress(page, object);
    page.section(0, "Role");
    page.field(1, "Kind", text(role, &["kind"]));
    page.field(1, "Name", text(role, &["name"]));
    let row = |subject: &Value| {
        ["kind", "name", "namespace"].map(|key| text(subject, &[key]).to_owned()).to_vec()
    };
    let rows: Vec<_> = list(&object["subjects"]).map(row).collect();
    page.section(0, "Subjects");
    page.table(1, &["Kind", "Name", "Namespace"], &rows);
}
