//! Ingresses and their classes.

use serde_json::Value;
use skiff_proto::value::{number, texts};

use super::Related;
use super::page::{Page, dress, list, or};
use super::service::addresses;
use crate::fields::text;

pub fn ingress(page: &mut Page, object: &Value, related: &Related) {
    let spec = &object["spec"];
    page.field(0, "Name", text(object, &["metadata", "name"]));
    page.pairs("Labels", &object["metadata"]["labels"]);
    page.field(0, "Namespace", text(object, &["metadata", "namespace"]));
    let told = |one: &Value| or(text(one, &["ip"]), text(one, &["hostname"])).to_owned();
    let mut outside: Vec<String> =
        list(&object["status"]["loadBalancer"]["ingress"]).map(told).collect();
    outside.sort();
    outside.dedup();
    page.field(0, "Address", outside.join(","));
    page.field_or_none(0, "Ingress Class", text(spec, &["ingressClassName"]));
    let default = match &spec["defaultBackend"] {
        Value::Null => "<default>".to_owned(),
        backend => self::backend(backend, related),
    };
    page.field(0, "Default backend", &default);
    if list(&spec["tls"]).next().is_some() {
        page.section(0, "TLS");
    }
    for tls in list(&spec["tls"]) {
        let hosts = texts(&tls["hosts"]).join(",");
        match text(tls, &["secretName"]) {
            "" => page.line(1, &format!("SNI routes {hosts}")),
            secret => page.line(1, &format!("{secret} terminates {hosts}")),
        }
    }
    page.section(0, "Rules");
    page.table(1, &["Host", "Path", "Backends"], &[]);
    let rules: Vec<&Value> = list(&spec["rules"]).filter(|rule| rule["http"].is_object()).collect();
    if rules.is_empty() {
        page.line(1, &format!("*\t*\t{default}"));
    }
    for rule in rules {
        page.line(1, &format!("{}\t", or(text(rule, &["host"]), "*")));
        for path in list(&rule["http"]["paths"]) {
            let backend = backend(&path["backend"], related);
            page.line(2, &format!("\t{} \t{backend}", text(path, &["path"])));
        }
    }
    page.annotations("Annotations", &object["metadata"]["annotations"]);
}

fn backend(backend: &Value, related: &Related) -> String {
    let (service, resource) = (&backend["service"], &backend["resource"]);
    if !service.is_object() {
        let group = resource["apiGroup"].as_str().unwrap_or("<none>");
        let (kind, name) = (text(resource, &["kind"]), text(resource, &["name"]));
        return format!("APIGroup: {group}, Kind: {kind}, Name: {name}");
    }
    let (name, port) = (text(service, &["name"]), &service["port"]);
    let shown = match number(&port["number"]) {
        0 => text(port, &["name"]).to_owned(),
        number => number.to_string(),
    };
    if let Some(why) = &related.refused {
        return format!("{name}:{shown} (<error: {why}>)");
    }
    let found = related.services.iter().find(|one| text(one, &["metadata", "name"]) == name);
    let Some(found) = found else {
        return format!("{name}:{shown} (<error: services {name:?} not found>)");
    };
    let is_port = |one: &&Value| match number(&port["number"]) {
        0 => one["name"] == port["name"],
        number => one["port"] == number,
    };
    let port_name = list(&found["spec"]["ports"]).find(is_port).map(|one| text(one, &["name"]));
    let of_service =
        |slice: &&Value| text(slice, &["metadata", "labels", "kubernetes.io/service-name"]) == name;
    let slices: Vec<Value> = related.slices.iter().filter(of_service).cloned().collect();
    format!("{name}:{shown} ({})", addresses(&slices, port_name.unwrap_or_default()))
}

pub fn class(page: &mut Page, object: &Value) {
    page.field(0, "Name", text(object, &["metadata", "name"]));
    dress(page, object);
    page.field(0, "Controller", text(object, &["spec", "controller"]));
    let parameters = &object["spec"]["parameters"];
    if parameters.is_object() {
        page.section(0, "Parameters");
        if let Some(group) = parameters["apiGroup"].as_str() {
            page.field(1, "APIGroup", group);
        }
        page.field(1, "Kind", text(parameters, &["kind"]));
        page.field(1, "Name", text(parameters, &["name"]));
    }
}
