//! Kinds with a page of few lines.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_kinds::columns::pairs;
use skiff_proto::value::number;

use super::page::{Page, head, list, name, shown};
use super::pod::selector;
use crate::fields::text;

const TOKEN: &str = "kubernetes.io/service-account-token";

pub fn config_map(page: &mut Page, object: &Value) {
    head(page, object);
    page.line(0, "\nData\n====");
    for (key, value) in object["data"].as_object().into_iter().flatten() {
        page.line(0, &format!("{key}:\n----\n{}\n", shown(value)));
    }
    page.line(0, "\nBinaryData\n====");
    for (key, value) in object["binaryData"].as_object().into_iter().flatten() {
        page.line(0, &format!("{key}: {} bytes", decoded(value).len()));
    }
    page.line(0, "");
}

fn decoded(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().unwrap_or_default()).unwrap_or_default()
}

pub fn secret(page: &mut Page, object: &Value) {
    let type_ = text(object, &["type"]);
    head(page, object);
    page.line(0, &format!("\nType:\t{type_}\n\nData\n===="));
    for (key, value) in object["data"].as_object().into_iter().flatten() {
        let value = decoded(value);
        match key == "token" && type_ == TOKEN {
            true => page.field(0, key, String::from_utf8_lossy(&value)),
            false => page.field(0, key, format!("{} bytes", value.len())),
        }
    }
}

pub fn service_account(page: &mut Page, object: &Value) {
    head(page, object);
    let secrets = list(&object["imagePullSecrets"]);
    page.list("Image pull secrets", secrets.map(|secret| text(secret, &["name"]).to_owned()));
}

pub fn budget(page: &mut Page, object: &Value) {
    let (spec, status) = (&object["spec"], &object["status"]);
    name(page, object);
    for (title, key) in [("Min available", "minAvailable"), ("Max unavailable", "maxUnavailable")] {
        if !spec[key].is_null() {
            page.field(0, title, shown(&spec[key]));
        }
    }
    match &spec["selector"] {
        Value::Null => page.field(0, "Selector", "<unset>"),
        chosen => page.field(0, "Selector", selector(chosen)),
    }
    page.section(0, "Status");
    for (title, key) in [
        ("Allowed disruptions", "disruptionsAllowed"),
        ("Current", "currentHealthy"),
        ("Desired", "desiredHealthy"),
        ("Total", "expectedPods"),
    ] {
        page.field(2, title, number(&status[key]).to_string());
    }
}

pub fn priority_class(page: &mut Page, object: &Value) {
    page.field(0, "Name", text(object, &["metadata", "name"]));
    page.field(0, "Value", number(&object["value"]).to_string());
    page.field(0, "GlobalDefault", (object["globalDefault"] == true).to_string());
    page.field(0, "PreemptionPolicy", text(object, &["preemptionPolicy"]));
    page.field(0, "Description", text(object, &["description"]));
    page.field(0, "Annotations", pairs(&object["metadata"]["annotations"]));
}
